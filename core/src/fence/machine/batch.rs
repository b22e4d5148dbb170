//! The statements for several rows at once.
//!
//! A write takes its rows in the order of the attempt, and never in that of a collation, so it
//! can't deadlock with a holder that writes them one by one. A single row gets the statement of
//! [`sql`], which the database plans faster.

use std::iter::repeat;
use std::ops::Range;
use std::time::Duration;

use super::Dialect::{self, H2, Mariadb, Mongodb, Mysql, Postgresql, Sqlite};
use super::sql::{self, COLUMN, Statement, key, mysql, postgresql};
use super::{Attempt, Row};
use crate::protocol::owner::OwnerId;
use crate::token::Token;

/// PostgreSQL's table for the values of [`arrays`].
const UNNEST: &str = "unnest(CAST(CAST(? AS text) AS text[]), CAST(CAST(? AS text) AS bigint[])) \
    WITH ORDINALITY AS lease (name, token, n)";

/// Divides the rows of `attempt` among statements, with at most `limit` rows in each.
pub(super) fn split(
    attempt: &Attempt,
    limit: Option<usize>,
) -> impl Iterator<Item = Range<usize>> + use<> {
    // With the longest names, a statement has about 4 MB on PostgreSQL, and 1 MB on MySQL.
    let size = limit.unwrap_or(match attempt.dialect {
        Postgresql => 4096,
        Mysql | Mariadb => 512,
        // SQLite before 3.32 takes 999 values.
        Sqlite => 256,
        H2 | Mongodb => 1,
    });
    let count = attempt.rows.len();
    (0..count).step_by(size).map(move |start| start..count.min(start + size))
}

/// Returns the names and the tokens in PostgreSQL's notation for arrays.
fn arrays(rows: &[Row]) -> [String; 2] {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let (names, tokens): (Vec<_>, Vec<_>) =
        rows.iter().map(|(name, token)| (quote(name.as_str()), token.to_string())).unzip();
    [names, tokens].map(|items| format!("{{{}}}", items.join(",")))
}

/// Repeats the last row up to a power of two, so that a driver has few texts to prepare.
fn padded(rows: &[Row]) -> impl Iterator<Item = &Row> {
    rows.iter().chain(repeat(&rows[rows.len() - 1])).take(rows.len().next_power_of_two())
}

/// Returns a `VALUES` list that has `tuple` for each name and token, and its values.
fn list(dialect: Dialect, tuple: &str, rows: &[Row]) -> (String, Vec<String>) {
    let values = padded(rows).flat_map(|(name, token)| [key(dialect, name), token.to_string()]);
    (padded(rows).map(|_| tuple).collect::<Vec<_>>().join(", "), values.collect())
}

/// Returns a table for MySQL with each row's position `n`, its `new_name` and further `columns`.
fn union(rows: &[Row], columns: &str) -> String {
    let select = |(n, _)| format!("SELECT {n} AS n, UNHEX(?) AS new_name{columns}");
    let selects: Vec<_> = padded(rows).enumerate().map(select).collect();
    format!("({}) AS lease", selects.join(" UNION ALL "))
}

fn hex_names(rows: &[Row]) -> impl Iterator<Item = String> {
    padded(rows).map(|(name, _)| key(Mysql, name))
}

/// Works like [`postgresql::write`]. The waits at all rows share `limit`.
pub(super) fn write_postgresql(
    rows: &[Row],
    highest: Token,
    id: OwnerId,
    limit: Duration,
    saved_in: &str,
) -> Statement {
    if let [(name, token)] = rows {
        return postgresql::write(name, *token, highest, id, limit, saved_in);
    }
    let (upsert, finish) = (postgresql::UPSERT, postgresql::FINISH);
    let sql = format!(
        "WITH written AS (INSERT INTO fencelock_fence AS f (name, token) \
           SELECT name, token FROM (SELECT name, token, CASE n WHEN 1 THEN \
               set_config('fencelock.was', current_setting('lock_timeout'), true) END, \
             set_config('lock_timeout', CAST(greatest(10, CAST(CAST(? AS text) AS int) - floor( \
               1000 * date_part('epoch', clock_timestamp() - statement_timestamp()))) AS text), true) \
             FROM {UNNEST} ORDER BY n) AS wait {upsert}) \
         SELECT min(fencelock) AS fencelock, {finish} FROM written"
    );
    let ([names, tokens], limit) = (arrays(rows), limit.as_millis().to_string());
    let (highest, saved_in) = (highest.to_string(), saved_in.to_owned());
    let values = [limit, names, tokens, highest.clone(), highest, id.to_string(), saved_in];
    Statement::formatted(Postgresql, sql, COLUMN).with(values)
}

/// Returns the index of the first row whose name is the label of another session.
pub(super) fn first_held_postgresql(rows: &[Row]) -> Statement {
    first_labelled(rows, "CAST(n - 1 AS text)", "", "name")
}

/// Returns the index of the first row that a large transaction holds, and that transaction's label.
///
/// The committed version of a row has the id of its open writer, so this query misses a new row.
pub(super) fn first_held_by_large_postgresql(rows: &[Row]) -> Statement {
    let (join, label) = ("JOIN fencelock_fence AS f USING (name)", "concat('~fl', f.xmax)");
    first_labelled(rows, &format!("concat(n - 1, ' ', {label})"), join, label)
}

fn first_labelled(rows: &[Row], result: &str, join: &str, label: &str) -> Statement {
    // `IS TRUE` makes the planner hash the labels, whose number it underestimates in a join.
    let sql = format!(
        "WITH {} SELECT {result} AS fencelock FROM {UNNEST} {join} \
         WHERE (CAST(hashtext(concat(CAST(CAST('fencelock_fence' AS regclass) AS oid), \
           ' high ', {label})) AS oid) IN (SELECT classid FROM label)) IS TRUE ORDER BY n LIMIT 1",
        postgresql::LABEL
    );
    Statement::formatted(Postgresql, sql, COLUMN).with(arrays(rows))
}

/// Locks rows and leaves them unchanged, so that [`writers_mysql`] still reads the snapshot.
pub(super) fn lock_mysql(rows: &[Row]) -> Statement {
    let (list, values) = list(Mysql, "(UNHEX(?), CAST(? AS signed))", rows);
    let sql = format!(
        "INSERT INTO fencelock_fence (name, token) VALUES {list} \
         ON DUPLICATE KEY UPDATE token = token"
    );
    Statement::formatted(Mysql, sql, None).with(values)
}

/// Works like [`mysql::write`]. `seen` is the result of [`writers_mysql`].
pub(super) fn write_mysql(rows: &[Row], id: OwnerId, seen: Option<String>) -> Statement {
    if let [(name, token)] = rows {
        return mysql::write(name, *token, id, seen);
    }
    // MySQL warns about `VALUES(token)`, and MariaDB lacks its successor. A table works on both.
    let lease = union(rows, ", CAST(? AS signed) AS new_token, CAST(? AS binary) AS seen");
    let sql = format!(
        "INSERT INTO fencelock_fence (name, token, transaction_id) \
         SELECT new_name, new_token, CONCAT(CONNECTION_ID(), ' ', ?) FROM {lease} \
         WHERE n < CAST(? AS signed) ORDER BY n \
         ON DUPLICATE KEY UPDATE token = CASE \
           WHEN token > new_token THEN (SELECT 1 UNION ALL SELECT 2) \
           WHEN seen IN ('any', CONCAT_WS(' ', token, transaction_id)) THEN new_token \
           ELSE token + 9223372036854775807 END, \
         transaction_id = CONCAT(CONNECTION_ID(), ' ', ?)"
    );
    let mut seen = seen.as_deref().map(|seen| seen.split(','));
    let mut values = vec![id.to_string()];
    for (name, token) in padded(rows) {
        let seen = seen.as_mut().map_or("any", |seen| seen.next().unwrap_or_default());
        values.extend([key(Mysql, name), token.to_string(), seen.to_owned()]);
    }
    values.extend([rows.len().to_string(), id.to_string()]);
    Statement::formatted(Mysql, sql, None).with(values)
}

/// Returns the results of [`mysql::writer`], or with `fails_fast` those of [`mysql::blocker`],
/// separated by commas.
pub(super) fn writers_mysql(rows: &[Row], fails_fast: bool) -> Statement {
    let (setting, hint) = match (rows, fails_fast) {
        ([(name, _)], false) => return mysql::writer(name),
        ([(name, _)], true) => return mysql::blocker(name),
        (_, false) => ("", ""),
        (_, true) => (", lock_wait_timeout = 0", " MAX_EXECUTION_TIME(250)"),
    };
    let sql = format!(
        "/*M! SET STATEMENT group_concat_max_len = 65535{setting} FOR */ \
         SELECT /*+ SET_VAR(group_concat_max_len = 65535){hint} */ \
           GROUP_CONCAT(CONCAT_WS(' ', token, transaction_id) ORDER BY n) AS fencelock \
         FROM {} LEFT JOIN fencelock_fence FORCE INDEX (PRIMARY) ON name = new_name",
        union(rows, "")
    );
    Statement::formatted(Mysql, sql, COLUMN).with(hex_names(rows))
}

/// Writes rows, and locks the whole database. A lower token makes `abs` overflow.
pub(super) fn write_sqlite(rows: &[Row]) -> Statement {
    let (list, values) = list(Sqlite, "(?, CAST(? AS integer))", rows);
    let sql = format!(
        "INSERT INTO fencelock_fence AS f (name, token) VALUES {list} \
         ON CONFLICT (name) DO UPDATE SET token = \
           CASE WHEN f.token <= excluded.token THEN excluded.token \
           ELSE abs(-9223372036854775807 - (f.token > excluded.token)) END \
         WHERE f.token <> excluded.token"
    );
    Statement::formatted(Sqlite, sql, None).with(values)
}

/// Returns a query like [`sql::last_writer`], and its result if `attempt` has written `rows` last.
pub(super) fn last_writer(attempt: &Attempt, rows: &[Row]) -> (Statement, String) {
    let Attempt { dialect, id, .. } = *attempt;
    match (dialect, rows) {
        (Mysql | Mariadb, [(name, _)]) => (sql::last_writer(dialect, name), id.to_string()),
        (_, [(name, token)]) => (sql::last_writer(dialect, name), token.to_string()),
        (Postgresql, _) => {
            let sql = format!(
                "SELECT CAST(count(*) AS text) AS fencelock FROM (SELECT 1 FROM {UNNEST} \
                 JOIN fencelock_fence AS f USING (name, token) FOR UPDATE OF f NOWAIT) AS own"
            );
            (Statement::formatted(dialect, sql, COLUMN).with(arrays(rows)), rows.len().to_string())
        }
        // The hints rule out a scan, which would lock the rows of other names.
        (Mysql | Mariadb, _) => {
            let sql = format!(
                "SELECT CAST(count(*) AS char) AS fencelock FROM {} \
                 STRAIGHT_JOIN fencelock_fence FORCE INDEX (PRIMARY) ON name = new_name \
                 WHERE SUBSTRING_INDEX(transaction_id, ' ', -1) = ? FOR UPDATE NOWAIT",
                union(rows, "")
            );
            let values = hex_names(rows).chain([id.to_string()]);
            (
                Statement::formatted(dialect, sql, COLUMN).with(values),
                padded(rows).count().to_string(),
            )
        }
        _ => {
            let (list, values) = list(dialect, "(?, CAST(? AS integer))", rows);
            let sql = format!(
                "SELECT CAST(count(*) AS text) AS fencelock FROM (VALUES {list}) \
                 CROSS JOIN fencelock_fence ON name = column1 AND token = column2"
            );
            (
                Statement::formatted(dialect, sql, COLUMN).with(values),
                padded(rows).count().to_string(),
            )
        }
    }
}
