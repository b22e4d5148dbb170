//! The meaning of each database's error codes, and the errors that users get.

use super::sql::postgresql;
use super::{Action, Dialect, Entry};
use crate::diagnostics::describe::HumanDuration;
use crate::error::{Error, ErrorKind, Result};

/// The name of the constraint that rejects a stale holder if you fence by hand.
///
/// Match on this name in the error message, because error codes differ between database drivers.
pub const CONSTRAINT_NAME: &str = "fencelock_lock_lost";

/// The description of an error from a database driver. Fill in as much as the driver provides.
#[derive(Clone, Debug, Default)]
pub struct DatabaseError {
    /// The five-character SQLSTATE, which is required for PostgreSQL.
    pub sqlstate: Option<String>,
    /// The vendor error code, which is required for MySQL, MariaDB, H2 and MongoDB.
    pub code: Option<i64>,
    /// The message, including those of its causes, which is required for SQLite.
    pub message: String,
}

/// The meaning of a failed statement for the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A newer holder has written the fence.
    Rejected,
    /// Another transaction still holds the row.
    Busy,
    /// The row has changed since the transaction's snapshot (MySQL and H2).
    StaleSnapshot,
    /// A deadlock or a serialization failure. Another transaction can succeed.
    Transient,
    TableMissing,
    ReadOnly,
    /// An earlier statement failed, and the database accepts no more in this transaction.
    Aborted,
    /// The check before PostgreSQL's `COMMIT` ran in another transaction than the fence.
    Ended,
    /// The statement needs a transaction or a savepoint that isn't there.
    NoTransaction,
    /// The statement isn't allowed inside a transaction.
    InTransaction,
    /// The user may not end another session.
    NotPermitted,
    NoSuchSession,
    /// The driver has prepared a statement that MySQL can't prepare.
    NotPreparable,
    /// The MongoDB server doesn't support transactions.
    Standalone,
    /// The statement succeeded, but the adapter didn't report its value.
    NoResult,
    Other,
}

impl Cause {
    pub(super) fn of(error: &DatabaseError, dialect: Option<Dialect>) -> Self {
        let says = |text| error.message.contains(text);
        // MySQL's codes come before the SQLSTATE, because Connector/J gives 1205 the state 40001.
        match (dialect, error.code, error.sqlstate.as_deref()) {
            _ if says(CONSTRAINT_NAME) => Cause::Rejected,
            (Some(Dialect::Mysql | Dialect::Mariadb), Some(code), _) => match code {
                1242 | 3819 | 4025 => Cause::Rejected,
                1205 | 1969 | 3024 | 3572 => Cause::Busy,
                1690 => Cause::StaleSnapshot,
                1020 | 1213 => Cause::Transient,
                1054 | 1146 => Cause::TableMissing,
                1290 | 1792 | 1836 => Cause::ReadOnly,
                1295 => Cause::NotPreparable,
                1305 => Cause::NoTransaction,
                1568 => Cause::InTransaction,
                1095 => Cause::NotPermitted,
                1094 => Cause::NoSuchSession,
                _ => Cause::Other,
            },
            (Some(Dialect::H2), Some(code), _) => match code {
                50200 => Cause::Busy,
                23505 => Cause::StaleSnapshot,
                40001 | 90131 | 90143 => Cause::Transient,
                42102..=42104 => Cause::TableMissing,
                90097 => Cause::ReadOnly,
                _ => Cause::Other,
            },
            (Some(Dialect::Mongodb), Some(code), _) => match code {
                24 | 112 => Cause::Busy,
                246 | 11000 => Cause::Transient,
                263 => Cause::TableMissing,
                251 => Cause::Aborted,
                20 => Cause::Standalone,
                _ => Cause::Other,
            },
            (_, _, Some("22012" | "23514")) => Cause::Rejected,
            // 57014 is a `statement_timeout` that is shorter than the wait at the row.
            (_, _, Some("55P03" | "57014")) => Cause::Busy,
            (_, _, Some("40001" | "40P01")) => Cause::Transient,
            (_, _, Some("42P01")) => Cause::TableMissing,
            (_, _, Some("25006")) => Cause::ReadOnly,
            (_, _, Some("25P02")) => Cause::Aborted,
            (_, _, Some("42704")) if says(postgresql::ENDED) => Cause::Ended,
            (_, _, Some("25P01" | "3B001")) => Cause::NoTransaction,
            (_, _, Some("42501")) => Cause::NotPermitted,
            // SQLite has one code for most errors, and never translates its messages.
            (Some(Dialect::Sqlite), ..) if says("integer overflow") => Cause::Rejected,
            _ if says("database is locked") || says("table is locked") => Cause::Busy,
            _ if says("no such table") => Cause::TableMissing,
            _ if says("readonly database") => Cause::ReadOnly,
            _ if says("no such savepoint") => Cause::NoTransaction,
            _ if says("transaction within a transaction") => Cause::InTransaction,
            _ => Cause::Other,
        }
    }
}

/// A failure that a binding can detect without the database; see
/// [`Fence::error`](crate::fence::Fence::error).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The pool didn't provide a connection in time: `Timeout`.
    PoolTimeout,
    /// The connection is in autocommit mode: `InvalidArgument`.
    Autocommit,
    /// An open transaction reads from a snapshot that is older than the lock: `InvalidArgument`.
    Snapshot,
    /// The fenced transaction ended before the work did: `Unfenced`.
    Ended,
    /// The connection is to a replica, or its transaction is read-only: `Unfenced`.
    ReadOnly,
}

impl std::str::FromStr for Failure {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self, Error> {
        match word {
            "pool_timeout" => Ok(Failure::PoolTimeout),
            "autocommit" => Ok(Failure::Autocommit),
            "snapshot" => Ok(Failure::Snapshot),
            "ended" => Ok(Failure::Ended),
            _ => Err(Error::new(ErrorKind::Internal, format!("unknown failure {word:?}"))),
        }
    }
}

impl Entry {
    pub(super) fn fail(&self, kind: ErrorKind, text: impl Into<String>) -> Error {
        Error::new(kind, text).for_lock(&self.name)
    }

    pub(super) fn error(&self, failure: Failure) -> Error {
        match failure {
            Failure::PoolTimeout => self.timeout(
                "no connection was available in the pool. Don't hold one while you wait for a lock",
            ),
            Failure::Autocommit => self.fail(
                ErrorKind::InvalidArgument,
                "the connection is in autocommit mode, so there is no transaction to fence. Turn \
                 autocommit off",
            ),
            Failure::Snapshot => self.fail(
                ErrorKind::InvalidArgument,
                "a transaction is open, and its snapshot may be older than the lock. End the \
                 transaction before you take the lock, or use READ COMMITTED",
            ),
            Failure::Ended => self.fail(
                ErrorKind::Unfenced,
                "a commit, a rollback, a close or a deadlock ended the fenced transaction inside \
                 the block. Earlier writes may have been committed, so check before you retry. \
                 Leave the commit and the rollback to the block",
            ),
            Failure::ReadOnly => self.fail(
                ErrorKind::Unfenced,
                "a replica or a read-only transaction can't be fenced, and its data may be older \
                 than the lock. Use a writable connection to the primary",
            ),
        }
    }

    pub(super) fn timeout(&self, reason: &str) -> Error {
        let text = match self.options.timeout.filter(|timeout| !timeout.is_zero()) {
            Some(timeout) => format!("not acquired within {}; {reason}", HumanDuration(timeout)),
            None => format!("not acquired; {reason}"),
        };
        self.fail(ErrorKind::Timeout, text)
    }

    pub(super) fn overtaken(&self) -> Error {
        self.fail(
            ErrorKind::Lost,
            "another holder has written the fence since this lease began, so this transaction \
             can't run. Earlier transactions under the lease stay committed",
        )
    }

    /// Ends a procedure after a failure that no retry can fix.
    pub(super) fn give_up(&self, cause: Cause, dialect: Dialect) -> Result<Action> {
        Err(match cause {
            Cause::TableMissing => {
                let create: Vec<_> = dialect.create_table().split_whitespace().collect();
                let text = "its database has no table for the fence. Create it";
                self.fail(ErrorKind::Unsupported, format!("{text}: {}", create.join(" ")))
            }
            Cause::NotPreparable => self.fail(
                ErrorKind::Unsupported,
                "MySQL can't prepare a savepoint. Let the adapter send statements without values \
                 as text; in Prisma, set `useTextProtocol`",
            ),
            Cause::Standalone => self.fail(
                ErrorKind::Unsupported,
                "a standalone MongoDB server has no transactions. Use a replica set",
            ),
            Cause::NoResult => self.fail(
                ErrorKind::InvalidArgument,
                "the adapter didn't return the row of a statement. Return the driver's result \
                 from `execute`",
            ),
            Cause::ReadOnly => self.error(Failure::ReadOnly),
            Cause::NoTransaction => self.error(Failure::Autocommit),
            Cause::StaleSnapshot => self.error(Failure::Snapshot),
            _ => return Ok(Action::Rethrow),
        })
    }
}
