//! The statements for H2, and their order.
//!
//! They also work on the tables for PostgreSQL and MySQL, because tests run the migrations of those
//! databases in H2's compatibility modes.

use std::time::Duration;

use super::Dialect::H2;
use super::errors::Cause;
use super::sql::{self, Statement};
use super::{Attempt, Port};
use crate::name::Name;
use crate::token::Token;

pub(super) const ISOLATION: Statement = Statement::query(
    H2,
    "SELECT ISOLATION_LEVEL AS fencelock FROM INFORMATION_SCHEMA.SESSIONS \
     WHERE SESSION_ID = SESSION_ID()",
);

/// Returns null until the transaction has written.
pub(super) const TRANSACTION_ID: Statement =
    Statement::query(H2, "SELECT TRANSACTION_ID() AS fencelock");

/// Returns null in autocommit.
const LOCK_TIMEOUT: Statement =
    Statement::query(H2, "SELECT CASE WHEN NOT AUTOCOMMIT() THEN LOCK_TIMEOUT() END AS fencelock");

fn set_lock_timeout(millis: String) -> Statement {
    Statement::command(H2, "SET LOCK_TIMEOUT ?").with([millis])
}

fn insert(name: &str, token: u64) -> Statement {
    Statement::command(H2, "INSERT INTO fencelock_fence (name, token) VALUES (?, ?)")
        .with([name.into(), token.to_string()])
}

fn delete(name: &str, up_to_token: u64) -> Statement {
    Statement::command(H2, "DELETE FROM fencelock_fence WHERE name = ? AND token <= ?")
        .with([name.into(), up_to_token.to_string()])
}

/// Writes one row, waits `limit` at most, and returns the id of the transaction.
pub(super) async fn write(
    port: &Port,
    attempt: &Attempt,
    row: usize,
    limit: Duration,
) -> Result<String, Cause> {
    let (name, token) = &attempt.rows[row];
    let previous = port.execute(LOCK_TIMEOUT).await?.ok_or(Cause::NoTransaction)?;
    port.execute(set_lock_timeout(limit.as_millis().to_string())).await?;
    let result = replace_row(port, name, *token).await;
    port.execute(set_lock_timeout(previous)).await?;
    result?;
    port.query(TRANSACTION_ID).await
}

/// Deletes the row and inserts it again. An update to the same token wouldn't conflict with an older
/// snapshot, because H2 compares the values.
async fn replace_row(port: &Port, name: &Name, token: Token) -> Result<(), Cause> {
    port.execute(delete(name.as_str(), token.get())).await?;
    match port.execute(insert(name.as_str(), token.get())).await {
        // The row has a higher token, or was written after the DELETE had looked for it.
        Err(Cause::StaleSnapshot) => {
            let highest = port.execute(sql::token(H2, name)).await?;
            match highest.and_then(|text| text.parse::<u64>().ok()) {
                Some(highest) if highest > token.get() => Err(Cause::Rejected),
                _ => Err(Cause::StaleSnapshot),
            }
        }
        result => result.map(drop),
    }
}
