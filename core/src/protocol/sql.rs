//! SQL statements that make your database serialize the transactions of a lock's holders.
//!
//! They protect your data even if a lease expires while its holder is still working.
//!
//! Create the table once. Then run the fence statement first in each transaction under a lock,
//! before any read:
//!
//! ```
//! use fencelock::fence::Dialect;
//!
//! let statement = Dialect::Postgresql.fence_sql(None);
//! // Bind `:name` and `:token`: the lock's name and the lease's token.
//! # assert!(statement.contains(":name") && statement.contains(":token"));
//! ```
//!
//! The statement keeps the lock's row locked until the commit, so a newer holder waits.
//!
//! The statement fails if a newer holder has already run it. The error message then contains
//! [`CONSTRAINT_NAME`]. Roll back, release the lock and start again: your transaction has done
//! nothing yet.
//!
//! The bindings do all of that with one call.
//!
//! You need an exclusive lock. The tokens of readers, or of a semaphore's holders, don't tell which
//! holder is newer.

use std::str::FromStr;
use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

/// The name of the constraint that rejects a stale holder.
///
/// Match on this name in the error message, because error codes differ between database drivers.
pub const CONSTRAINT_NAME: &str = "fencelock_lock_lost";

/// The SQL dialect of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL.
    Postgresql,
    /// MySQL 8.0.16 or later and MariaDB 10.3 or later.
    Mysql,
    /// SQLite 3.24 or later.
    Sqlite,
}

impl FromStr for Dialect {
    type Err = Error;

    /// Parses `postgresql`, `mysql`, `mariadb` or `sqlite`. Any other name is `Unsupported`.
    fn from_str(name: &str) -> Result<Self> {
        match name {
            "postgresql" => Ok(Dialect::Postgresql),
            "mysql" | "mariadb" => Ok(Dialect::Mysql),
            "sqlite" => Ok(Dialect::Sqlite),
            _ => {
                let expected = "postgresql, mysql (also for MariaDB) or sqlite";
                let text = format!("the database is {name:?}; expected {expected}");
                Err(Error::new(ErrorKind::Unsupported, text))
            }
        }
    }
}

impl Dialect {
    /// Returns the `CREATE TABLE` statement for the fence table. Add it to your migrations.
    pub const fn create_table(self) -> &'static str {
        match self {
            Dialect::Postgresql | Dialect::Sqlite => {
                "CREATE TABLE fencelock_fence (
  name text PRIMARY KEY,
  token bigint NOT NULL,
  CONSTRAINT fencelock_lock_lost CHECK (token > 0)
)"
            }
            // The name is `varbinary`, because a text column would ignore differences in case and
            // accents.
            //
            // MySQL 5.7 silently ignores CHECK constraints, so ENFORCED is added to make it reject
            // the table. The versioned comment hides that keyword from MariaDB, which doesn't
            // support it.
            Dialect::Mysql => {
                "CREATE TABLE fencelock_fence (
  name varbinary(1024) PRIMARY KEY,
  token bigint NOT NULL,
  CONSTRAINT fencelock_lock_lost CHECK (token > 0) /*!50700 ENFORCED */
) ENGINE=InnoDB"
            }
        }
    }

    /// Returns the SQL statement that you must run first in each transaction that a lock protects.
    ///
    /// Its parameters are `:name` and `:token`. On MySQL and MariaDB, pass the name as bytes.
    ///
    /// The statement waits up to `limit` for a previous holder's transaction to finish. Without a
    /// limit, the connection's lock timeout applies. MySQL and SQLite ignore `limit`.
    pub fn fence_sql(self, limit: Option<Duration>) -> String {
        let table = "INSERT INTO fencelock_fence";
        let on_conflict = "ON CONFLICT (name) DO UPDATE SET token = \
                      CASE WHEN f.token <= excluded.token THEN excluded.token ELSE -excluded.token END";
        match (self, limit) {
            (Dialect::Postgresql, Some(limit)) => format!(
                "{table} AS f (name, token) SELECT CAST(:name AS text), CAST(:token AS bigint) FROM \
                 (SELECT set_config('fencelock.was', current_setting('lock_timeout'), true), \
                 set_config('lock_timeout', '{}', true)) AS wait {on_conflict} \
                 RETURNING set_config('lock_timeout', current_setting('fencelock.was'), true)",
                // Use at least 1 ms, because PostgreSQL treats 0 as no timeout.
                limit.as_millis().clamp(1, i32::MAX as u128)
            ),
            (Dialect::Postgresql | Dialect::Sqlite, _) => {
                format!("{table} AS f (name, token) VALUES (:name, :token) {on_conflict}")
            }
            (Dialect::Mysql, limit) => {
                let seconds = limit.map(|limit| limit.as_secs_f64().ceil());
                // Only MariaDB executes `/*M! … */`. MySQL treats it as a comment.
                let wait = seconds.map_or_else(String::new, |seconds| {
                    format!("/*M! SET STATEMENT innodb_lock_wait_timeout={seconds} FOR */ ")
                });
                format!(
                    "{wait}{table} (name, token) VALUES (:name, :token) \
                     ON DUPLICATE KEY UPDATE token = IF(token <= :token, :token, -:token)"
                )
            }
        }
    }
}

/// Checks that a lock can protect a transaction.
///
/// The lock must be exclusive and have one name. The database accepts only the highest token, so
/// with concurrent holders it would reject all but one.
pub(crate) fn check_transaction(names: &[Name], limit: u32) -> Result<()> {
    match names {
        [_] if limit == 1 => Ok(()),
        [name, ..] => Err(Error::invalid(
            "a transaction needs an exclusive lock of one name; this lock is shared, has a limit above 1, or has several names",
        )
        .for_lock(name)),
        [] => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dialect_is_parsed_from_its_name_and_other_names_are_rejected() {
        assert_eq!(Dialect::from_str("mariadb").unwrap(), Dialect::Mysql);
        let error = Dialect::from_str("oracle").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("postgresql, mysql"), "{error}");
    }

    #[test]
    fn the_docs_show_the_current_table_definition() {
        let page = include_str!("../../docs/transactions.md");
        assert!(page.contains(Dialect::Postgresql.create_table()));
    }

    #[test]
    fn a_lock_timeout_is_never_rounded_down_to_zero() {
        let moment = Some(Duration::from_micros(1));
        assert!(Dialect::Postgresql.fence_sql(moment).contains("'lock_timeout', '1'"));
        assert!(Dialect::Mysql.fence_sql(moment).contains("timeout=1 "));
        let years = Some(Duration::from_secs(10 * 365 * 24 * 3600));
        assert!(Dialect::Postgresql.fence_sql(years).contains("'2147483647'"));
    }
}
