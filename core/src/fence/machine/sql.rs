//! The dialects, and the statements of the protocol. Those for several rows are in `batch`.
//!
//! All values are bound as text, because drivers disagree about numbers and bytes. No text contains
//! a value, apart from PostgreSQL's `commit`, so a driver prepares each statement once.
//!
//! No write relies on the table's `CHECK` to reject a lower token, because a generated migration
//! can lack that constraint. Earlier builds still need it.

use std::borrow::Cow;
use std::str::FromStr;

use super::{Attempt, Start};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

/// The kind of database that holds your data and the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL 12 or later.
    Postgresql,
    /// MySQL 8.0.16 or later. This dialect also works on MariaDB.
    Mysql,
    /// MariaDB 10.3 or later. It needs two statements fewer than [`Mysql`](Dialect::Mysql) to limit
    /// the wait at the row.
    Mariadb,
    /// SQLite 3.24 or later.
    Sqlite,
    /// H2 2.1 or later, also in its compatibility modes.
    H2,
    /// A replica set of MongoDB 4.4 or later. Its statements are commands in JSON.
    ///
    /// The server doesn't report whether a command ran in a transaction, so check that your session
    /// is in the same transaction before the fence and before the commit.
    Mongodb,
}

impl FromStr for Dialect {
    type Err = Error;

    /// Parses `postgresql`, `postgres`, `mysql`, `mariadb`, `sqlite`, `h2` or `mongodb`. Any other
    /// name is `Unsupported`.
    fn from_str(name: &str) -> Result<Self> {
        match name {
            "postgresql" | "postgres" => Ok(Dialect::Postgresql),
            "mysql" => Ok(Dialect::Mysql),
            "mariadb" => Ok(Dialect::Mariadb),
            "sqlite" => Ok(Dialect::Sqlite),
            "h2" => Ok(Dialect::H2),
            "mongodb" => Ok(Dialect::Mongodb),
            _ => {
                let expected = "postgresql, mysql, mariadb, sqlite, h2 or mongodb";
                let text = format!("the database is {name:?}; expected {expected}");
                Err(Error::new(ErrorKind::Unsupported, text))
            }
        }
    }
}

impl Dialect {
    /// Returns the statement that creates the fence table. Add it to your migrations.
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
            // accents. MySQL can't look up a transaction, so the row records its last writer.
            //
            // MySQL 5.7 silently ignores CHECK constraints, so ENFORCED is added to make it reject
            // the table. The versioned comment hides that keyword from MariaDB, which doesn't
            // support it.
            Dialect::Mysql | Dialect::Mariadb => {
                "CREATE TABLE fencelock_fence (
  name varbinary(1024) PRIMARY KEY,
  token bigint NOT NULL,
  transaction_id varchar(64),
  CONSTRAINT fencelock_lock_lost CHECK (token > 0) /*!50700 ENFORCED */
) ENGINE=InnoDB"
            }
            // With the setting IGNORECASE, a plain `varchar` would give two locks one row.
            Dialect::H2 => {
                "CREATE TABLE fencelock_fence (
  name varchar_casesensitive(1024) PRIMARY KEY,
  token bigint NOT NULL,
  CONSTRAINT fencelock_lock_lost CHECK (token > 0)
)"
            }
            Dialect::Mongodb => "db.createCollection(\"fencelock_fence\")",
        }
    }
}

/// The column in which a query returns its result.
pub(super) const COLUMN: Option<&str> = Some("fencelock");

/// A statement with its values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub(super) dialect: Dialect,
    sql: Cow<'static, str>,
    values: Vec<String>,
    column: Option<&'static str>,
    joins_next: bool,
}

impl Statement {
    /// Returns the SQL, with `?` for each value. It contains no other `?`, and no `%` or `:`.
    ///
    /// For MongoDB, returns a command in plain JSON, which has no values.
    pub fn sql(&self) -> &str {
        &self.sql
    }

    /// Returns the SQL with PostgreSQL's placeholders: `$1`, `$2` and so on.
    pub fn numbered_sql(&self) -> String {
        let parts = self.sql.split('?').enumerate();
        parts.map(|(n, part)| if n == 0 { part.into() } else { format!("${n}{part}") }).collect()
    }

    /// Returns one value for each placeholder. Bind them all as text.
    ///
    /// On MySQL, don't prepare a statement without values, because that server can't prepare a
    /// savepoint.
    pub fn values(&self) -> &[String] {
        &self.values
    }

    /// Returns the name of the first column, or `None` if the statement returns no rows.
    ///
    /// For MongoDB, it names a field of the reply's `value`.
    pub fn column(&self) -> Option<&'static str> {
        self.column
    }

    /// Returns true if a binding may report success at once, and send this statement together with
    /// the next one. A failure of either then counts as that of the next one.
    #[doc(hidden)]
    pub fn joins_next(&self) -> bool {
        self.joins_next
    }

    const fn new(dialect: Dialect, sql: Cow<'static, str>, column: Option<&'static str>) -> Self {
        Statement { dialect, sql, values: Vec::new(), column, joins_next: false }
    }

    pub(super) const fn command(dialect: Dialect, sql: &'static str) -> Self {
        Statement::new(dialect, Cow::Borrowed(sql), None)
    }

    pub(super) const fn query(dialect: Dialect, sql: &'static str) -> Self {
        Statement::new(dialect, Cow::Borrowed(sql), COLUMN)
    }

    pub(super) fn formatted(dialect: Dialect, sql: String, column: Option<&'static str>) -> Self {
        Statement::new(dialect, sql.into(), column)
    }

    pub(super) fn with(self, values: impl IntoIterator<Item = String>) -> Self {
        Statement { values: values.into_iter().collect(), ..self }
    }
}

/// Returns the value for a name. MySQL gets hexadecimal digits, which no character set can change.
pub(super) fn key(dialect: Dialect, name: &Name) -> String {
    match dialect {
        Dialect::Mysql | Dialect::Mariadb => {
            name.as_str().bytes().map(|byte| format!("{byte:02x}")).collect()
        }
        _ => name.as_str().to_owned(),
    }
}

pub(super) fn savepoint(attempt: &Attempt) -> Statement {
    on_savepoint("SAVEPOINT", attempt)
}

pub(super) fn rollback_to(attempt: &Attempt) -> Statement {
    on_savepoint("ROLLBACK TO SAVEPOINT", attempt)
}

pub(super) fn release(attempt: &Attempt) -> Statement {
    on_savepoint("RELEASE SAVEPOINT", attempt)
}

/// A nested block needs another name, because MySQL would replace the outer block's savepoint.
fn on_savepoint(command: &str, attempt: &Attempt) -> Statement {
    let name = if attempt.start == Start::Joined { "fencelock_joined" } else { "fencelock_new" };
    Statement::formatted(attempt.dialect, format!("{command} {name}"), None)
}

/// Reads the token of a row.
pub(super) fn token(dialect: Dialect, name: &Name) -> Statement {
    let sql = match dialect {
        Dialect::Mysql | Dialect::Mariadb => {
            "SELECT CAST(token AS char) AS fencelock FROM fencelock_fence WHERE name = UNHEX(?)"
        }
        _ => "SELECT CAST(token AS text) AS fencelock FROM fencelock_fence WHERE name = ?",
    };
    Statement::query(dialect, sql).with([key(dialect, name)])
}

/// Reads the token of a row, or on MySQL the attempt's id. Locks the row, or fails at once.
pub(super) fn last_writer(dialect: Dialect, name: &Name) -> Statement {
    let sql = match dialect {
        Dialect::Postgresql => {
            "SELECT CAST(token AS text) AS fencelock FROM fencelock_fence WHERE name = ? \
             FOR UPDATE NOWAIT"
        }
        Dialect::Mysql | Dialect::Mariadb => {
            "SELECT SUBSTRING_INDEX(transaction_id, ' ', -1) AS fencelock \
             FROM fencelock_fence WHERE name = UNHEX(?) FOR UPDATE NOWAIT"
        }
        // SQLite has one writer at a time, so an open transaction began after the last write.
        _ => return token(dialect, name),
    };
    Statement::query(dialect, sql).with([key(dialect, name)])
}

pub(super) mod postgresql {
    use std::time::Duration;

    use super::Dialect::Postgresql;
    use super::{COLUMN, Name, Statement};
    use crate::protocol::owner::OwnerId;
    use crate::token::Token;

    pub(crate) const TOP_LEVEL: &str = "top";
    pub(crate) const OPEN: &str = "open";
    pub(crate) const COMMITTED: &str = "committed";

    pub(crate) const ISOLATION: Statement = Statement::query(
        Postgresql,
        "SELECT current_setting('transaction_isolation') AS fencelock",
    );

    /// Sets `lock_timeout` until the transaction ends, and saves its previous value.
    ///
    /// [`write()`] can't limit its own wait for a lock on the table, because the server takes that
    /// lock before it runs any part of the statement. Both can still share a message, because the
    /// server only looks up a statement's tables after the previous statement has run.
    pub(crate) fn limit_wait(limit: Duration) -> Statement {
        let sql = "SELECT \
            set_config('fencelock.saved', current_setting('lock_timeout'), true) AS fencelock, \
            set_config('lock_timeout', CAST(? AS text), true) AS lock_timeout";
        let statement = Statement::query(Postgresql, sql).with([limit.as_millis().to_string()]);
        Statement { joins_next: true, ..statement }
    }

    /// Returns the setting from which a write restores `lock_timeout`.
    pub(crate) fn saved_in(follows_limit: bool) -> &'static str {
        if follows_limit { "fencelock.saved" } else { "fencelock.was" }
    }

    /// The end of an `INSERT` for [`write()`], which runs for each row. It takes `highest` twice.
    pub(crate) const UPSERT: &str = "ON CONFLICT (name) DO UPDATE SET token = \
          CASE WHEN f.token <= excluded.token THEN excluded.token ELSE -excluded.token END \
        RETURNING concat(txid_current(), CASE CAST(xmin AS text) \
            WHEN CAST(mod(txid_current(), 4294967296) AS text) THEN ' top' ELSE ' savepoint' \
          END) AS fencelock, \
          1 / CAST(token > 0 AS int) AS is_newest, \
          CASE greatest(16, CAST(set_config('fencelock.rows', CAST(1 + \
              CAST(concat('0', current_setting('fencelock.rows', true)) AS int) AS text), true) AS int)) \
          WHEN 16 THEN \
            pg_try_advisory_xact_lock_shared(hashtext(concat(tableoid, ' high ', name)), \
              CAST(CAST(token >> 32 AS bit(32)) AS int)) AND \
            pg_try_advisory_xact_lock_shared(hashtext(concat(tableoid, ' low ', name)), \
              CAST(CAST(token AS bit(32)) AS int)) \
          WHEN 17 THEN \
            pg_try_advisory_xact_lock_shared(hashtext(concat(tableoid, ' large')), 0) AND \
            pg_try_advisory_xact_lock_shared(hashtext(concat(tableoid, ' high ~fl', xmin)), \
              CAST(CAST(CAST(CAST(? AS text) AS bigint) >> 32 AS bit(32)) AS int)) AND \
            pg_try_advisory_xact_lock_shared(hashtext(concat(tableoid, ' low ~fl', xmin)), \
              CAST(CAST(CAST(CAST(? AS text) AS bigint) AS bit(32)) AS int)) \
          END AS is_labelled";

    /// The columns of [`write()`] that run after the last row. They take `id` and `saved_in`.
    pub(crate) const FINISH: &str = "set_config('fencelock.ids', \
          concat(current_setting('fencelock.ids', true), CAST(? AS text)), true) AS ids, \
        set_config('lock_timeout', coalesce(nullif(current_setting(CAST(? AS text), true), ''), \
          current_setting('fencelock.was')), true) AS lock_timeout";

    /// Writes a row. Returns the transaction's id, and `top` unless a savepoint is open.
    ///
    /// A lower token is negated, which violates the constraint, or else causes a division by zero.
    /// The statement also does three things that last until the transaction ends, so they work
    /// behind PgBouncer:
    ///
    /// - It waits `limit` at most, and then restores `lock_timeout` from the setting that
    ///   [`saved_in`] names.
    /// - It adds `id` to a setting, by which [`status`] recognises the transaction.
    /// - It publishes both halves of the token as shared advisory locks, with the name as their
    ///   label. They exclude no one, and only serve [`blocker`].
    ///
    /// All sessions share a lock table with room for 64 locks each, so only the first 16 rows of a
    /// transaction get a label. The 17th marks the transaction as large, and publishes the
    /// attempt's `highest` token for all its rows. That label is `~fl` and the id of the
    /// transaction or savepoint, which no name can equal.
    pub(crate) fn write(
        name: &Name,
        token: Token,
        highest: Token,
        id: OwnerId,
        limit: Duration,
        saved_in: &str,
    ) -> Statement {
        let sql = format!(
            "INSERT INTO fencelock_fence AS f (name, token) \
             SELECT CAST(? AS text), CAST(CAST(? AS text) AS bigint) FROM (SELECT \
               set_config('fencelock.was', current_setting('lock_timeout'), true), \
               set_config('lock_timeout', CAST(? AS text), true)) AS wait {UPSERT}, {FINISH}"
        );
        let limit = limit.as_millis().to_string();
        let values = [
            name.as_str().into(),
            token.to_string(),
            limit,
            highest.to_string(),
            highest.to_string(),
            id.to_string(),
            saved_in.into(),
        ];
        Statement::formatted(Postgresql, sql, COLUMN).with(values)
    }

    /// Returns `open` inside the transaction that wrote the fence, and else that one's outcome.
    pub(crate) fn status(id: OwnerId, transaction_id: &str) -> Statement {
        let sql = "SELECT CASE \
            WHEN strpos(current_setting('fencelock.ids', true), CAST(? AS text)) > 0 THEN 'open' \
            ELSE txid_status(CAST(CAST(? AS text) AS bigint)) END AS fencelock";
        Statement::query(Postgresql, sql).with([id.to_string(), transaction_id.into()])
    }

    /// A setting that can't exist, because its name has no dot.
    pub(crate) const ENDED: &str = "fencelock_transaction_ended";

    /// Commits the transaction that wrote the fence. In any other transaction, the query fails on
    /// [`ENDED`], so the server skips the `COMMIT`.
    ///
    /// The text contains the id, because a message with two statements can't have parameters.
    pub(crate) fn commit(id: OwnerId) -> Statement {
        let sql = format!(
            "SELECT current_setting(CASE \
               WHEN strpos(current_setting('fencelock.ids', true), '{id}') > 0 \
               THEN 'fencelock.ids' ELSE '{ENDED}' END); COMMIT"
        );
        Statement::formatted(Postgresql, sql, None)
    }

    /// A table of the advisory locks by which other transactions have published their tokens.
    pub(crate) const LABEL: &str = "label AS MATERIALIZED ( \
        SELECT pid, classid, CAST(objid AS bigint) AS half \
        FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 \
        AND mode = 'ShareLock' AND pid <> pg_backend_pid() AND database = \
          (SELECT oid FROM pg_database WHERE datname = current_database()))";

    /// Returns a row if another open transaction has rows without a label of their own.
    pub(crate) fn any_large() -> Statement {
        let sql = format!(
            "WITH {LABEL} SELECT 'large' AS fencelock FROM label WHERE classid = CAST(hashtext( \
               concat(CAST(CAST('fencelock_fence' AS regclass) AS oid), ' large')) AS oid) LIMIT 1"
        );
        Statement::formatted(Postgresql, sql, COLUMN)
    }

    /// Prefixes a query with `holder`: the `pid` and `token` of other transactions with a label.
    fn with_holder(query: &str) -> Statement {
        let sql = format!(
            "WITH fence AS (SELECT CAST(CAST('fencelock_fence' AS regclass) AS oid) AS id, \
               CAST(? AS text) AS name), {LABEL}, \
             holder AS (SELECT pid, max((high.half << 32) | low.half) AS token \
               FROM fence, label AS high JOIN label AS low USING (pid) \
               WHERE high.classid = CAST(hashtext(concat(id, ' high ', name)) AS oid) \
               AND low.classid = CAST(hashtext(concat(id, ' low ', name)) AS oid) \
               GROUP BY pid) {query}"
        );
        Statement::formatted(Postgresql, sql, COLUMN)
    }

    /// Returns the token and the session of the transaction that has published `label`.
    pub(crate) fn blocker(label: &str) -> Statement {
        with_holder("SELECT concat(token, ' ', pid) AS fencelock FROM holder").with([label.into()])
    }

    /// Ends the session that has published `label` with a lower token. It repeats the lookup, so
    /// that the session has the least time to move on.
    pub(crate) fn evict(label: &str, token: Token) -> Statement {
        with_holder(
            "SELECT CAST(pg_terminate_backend(pid) AS text) AS fencelock FROM holder \
             WHERE token < CAST(CAST(? AS text) AS bigint)",
        )
        .with([label.into(), token.to_string()])
    }
}

pub(super) mod mysql {
    use super::super::{Cause, Port};
    use super::Dialect::Mysql;
    use super::{Dialect, Name, Statement, key};
    use crate::protocol::owner::OwnerId;
    use crate::token::Token;

    pub(crate) const ROLLBACK: Statement = Statement::command(Mysql, "ROLLBACK");
    pub(crate) const READ_UNCOMMITTED: Statement =
        Statement::command(Mysql, "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED");
    pub(crate) const READ_COMMITTED: Statement =
        Statement::command(Mysql, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED");
    /// MariaDB only reads the first comment, and MySQL only the second.
    pub(crate) const ISOLATION: Statement = Statement::query(
        Mysql,
        "SELECT /*M! @@tx_isolation */ /*!80000 @@transaction_isolation */ AS fencelock",
    );

    /// Returns a statement that limits the session's waits for a row, and optionally for a table,
    /// to a second. The second statement restores the session's own limits.
    pub(crate) fn shorten_wait(covers_table: bool) -> [Statement; 2] {
        let texts = match covers_table {
            false => [
                "SET @fencelock_wait = @@innodb_lock_wait_timeout, \
                 SESSION innodb_lock_wait_timeout = 1",
                "SET SESSION innodb_lock_wait_timeout = @fencelock_wait",
            ],
            true => [
                "SET @fencelock_wait = @@innodb_lock_wait_timeout, \
                 @fencelock_table_wait = @@lock_wait_timeout, \
                 SESSION innodb_lock_wait_timeout = 1, SESSION lock_wait_timeout = 1",
                "SET SESSION innodb_lock_wait_timeout = @fencelock_wait, \
                 SESSION lock_wait_timeout = @fencelock_table_wait",
            ],
        };
        texts.map(|sql| Statement::command(Mysql, sql))
    }

    /// Works like [`shorten_wait`] for one statement, which only MariaDB can do.
    pub(crate) fn limit_wait(
        dialect: Dialect,
        covers_table: bool,
        mut statement: Statement,
    ) -> Statement {
        if dialect == Dialect::Mariadb {
            let table = if covers_table { ", lock_wait_timeout = 1" } else { "" };
            let prefix = format!("SET STATEMENT innodb_lock_wait_timeout = 1{table} FOR ");
            statement.sql.to_mut().insert_str(0, &prefix);
        }
        statement
    }

    /// Writes a row, and records the session and `id` in it.
    ///
    /// A lower token runs a subquery with too many rows, which is an error in every `sql_mode`.
    ///
    /// `seen` is the result of [`writer`] in this transaction. If the row has changed since, the
    /// snapshot is too old. The sum then overflows, which is another such error.
    pub(crate) fn write(name: &Name, token: Token, id: OwnerId, seen: Option<String>) -> Statement {
        let sql = "INSERT INTO fencelock_fence (name, token, transaction_id) \
            VALUES (UNHEX(?), CAST(? AS signed), CONCAT(CONNECTION_ID(), ' ', ?)) \
            ON DUPLICATE KEY UPDATE token = CASE \
              WHEN token > CAST(? AS signed) THEN (SELECT 1 UNION ALL SELECT 2) \
              WHEN CAST(? AS binary) IN ('any', CONCAT_WS(' ', token, transaction_id)) \
                THEN CAST(? AS signed) \
              ELSE token + 9223372036854775807 END, \
            transaction_id = CONCAT(CONNECTION_ID(), ' ', ?)";
        let (token, id) = (|| token.to_string(), || id.to_string());
        let seen = seen.unwrap_or_else(|| "any".into());
        Statement::command(Mysql, sql).with([
            key(Mysql, name),
            token(),
            id(),
            token(),
            seen,
            token(),
            id(),
        ])
    }

    /// Returns the token of a row, and the session and id of the attempt that wrote it.
    pub(crate) fn writer(name: &Name) -> Statement {
        let sql = "SELECT CONCAT_WS(' ', token, transaction_id) AS fencelock \
            FROM fencelock_fence WHERE name = UNHEX(?)";
        Statement::query(Mysql, sql).with([key(Mysql, name)])
    }

    /// Works like [`writer`], but fails within 250 ms if the table is locked. MariaDB needs the
    /// first comment for that, and MySQL the second.
    pub(crate) fn blocker(name: &Name) -> Statement {
        let sql = "/*M! SET STATEMENT lock_wait_timeout = 0 FOR */ \
            SELECT /*+ MAX_EXECUTION_TIME(250) */ CONCAT_WS(' ', token, transaction_id) AS fencelock \
            FROM fencelock_fence WHERE name = UNHEX(?)";
        Statement::query(Mysql, sql).with([key(Mysql, name)])
    }

    pub(crate) fn kill(session: u64) -> Statement {
        Statement::command(Mysql, "KILL CONNECTION CAST(? AS unsigned)").with([session.to_string()])
    }

    /// Returns true after a `BEGIN`, or after a statement that used a table with autocommit off.
    ///
    /// MySQL has no variable for this. But inside a transaction, it rejects a change of the next
    /// transaction's access mode. The statement sets that mode to the session's own.
    pub(in super::super) async fn is_in_transaction(port: &Port) -> Result<bool, Cause> {
        let sql = "SET /*M! @@tx_read_only = @@tx_read_only */ \
            /*!80000 @@transaction_read_only = @@transaction_read_only */";
        match port.execute(Statement::command(Mysql, sql)).await {
            Ok(_) => Ok(false),
            Err(Cause::InTransaction) => Ok(true),
            Err(cause) => Err(cause),
        }
    }
}

pub(super) mod sqlite {
    use std::borrow::Cow;

    use super::Dialect::Sqlite;
    use super::Statement;

    /// The longest wait for another writer. It is short, because it blocks the caller's thread.
    pub(crate) const SLICE_MILLIS: u32 = 100;

    pub(crate) const BEGIN: Statement = Statement::command(Sqlite, "BEGIN");
    pub(crate) const ROLLBACK: Statement = Statement::command(Sqlite, "ROLLBACK");
    pub(crate) const CHANGES: Statement =
        Statement::query(Sqlite, "SELECT CAST(changes() AS text) AS fencelock");
    pub(crate) const BUSY_TIMEOUT: Statement =
        Statement::new(Sqlite, Cow::Borrowed("PRAGMA busy_timeout"), Some("timeout"));

    /// A pragma takes no parameters, but each connection only needs two values.
    pub(crate) fn set_busy_timeout(millis: u32) -> Statement {
        Statement::formatted(Sqlite, format!("PRAGMA busy_timeout = {millis}"), Some("timeout"))
    }
}

pub(super) mod mongodb {
    use super::Dialect::Mongodb;
    use super::{Name, Statement};
    use crate::token::Token;

    /// Writes a document, and returns the highest token.
    ///
    /// The counter makes each call a write, so that concurrent transactions always conflict.
    pub(crate) fn write(name: &Name, token: Token) -> Statement {
        // JSON allows an escape for every character.
        let name: String =
            name.as_str().encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
        let command = format!(
            r#"{{"findAndModify": "fencelock_fence", "query": {{"_id": "{name}"}},
            "update": [{{"$set": {{"token": {{"$max": ["$token", {{"$toLong": "{token}"}}]}},
              "writes": {{"$add": [{{"$ifNull": ["$writes", 0]}}, 1]}}}}}}],
            "upsert": true, "new": true, "fields": {{"fencelock": {{"$toString": "$token"}}}}}}"#
        );
        Statement::formatted(Mongodb, command, Some("fencelock"))
    }
}
