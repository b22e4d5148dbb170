//! The checks of a transaction that fencelock didn't watch: before a join, and before the commit.

use super::errors::Cause;
use super::sql::{self, mongodb, mysql, postgresql};
use super::{Action, Attempt, Dialect, Entry, Failure, Port, Receipt, Start, batch, h2};
use crate::error::{Error, ErrorKind, Result};

/// Succeeds if an open transaction will see all commits that happen before its fence.
pub(super) async fn check_join(entry: &Entry, port: &Port, dialect: Dialect) -> Result<Action> {
    match can_join(port, dialect).await {
        Ok(true) => Ok(Action::Done),
        Ok(false) => Err(entry.error(Failure::Snapshot)),
        Err(cause) => entry.give_up(cause, dialect),
    }
}

async fn can_join(port: &Port, dialect: Dialect) -> Result<bool, Cause> {
    let level = match dialect {
        Dialect::Postgresql => port.query(postgresql::ISOLATION).await?,
        Dialect::Mysql | Dialect::Mariadb if !mysql::is_in_transaction(port).await? => {
            return Ok(true);
        }
        Dialect::Mysql | Dialect::Mariadb => port.query(mysql::ISOLATION).await?,
        Dialect::H2 => port.query(h2::ISOLATION).await?,
        Dialect::Sqlite | Dialect::Mongodb => return Ok(false),
    };
    // This also accepts READ UNCOMMITTED.
    Ok(level.to_ascii_lowercase().ends_with("committed"))
}

/// Succeeds if the fenced transaction is still open, or if it was committed and no harm can follow.
pub(super) async fn verify(entry: &Entry, port: &Port, is_idle: bool) -> Result<Action> {
    let (attempt, receipt) = written(entry)?;
    match is_safe(port, attempt, receipt, is_idle).await {
        Ok(true) => Ok(Action::Done),
        Ok(false) | Err(Cause::Busy | Cause::Transient) => Err(entry.error(Failure::Ended)),
        // PostgreSQL would answer the COMMIT with a silent ROLLBACK.
        Err(Cause::Aborted) => Err(aborted(entry, attempt.dialect)),
        Err(cause) => entry.give_up(cause, attempt.dialect),
    }
}

/// Verifies and commits in one round trip, on PostgreSQL.
pub(super) async fn commit(entry: &Entry, port: &Port) -> Result<Action> {
    let (attempt, _) = written(entry)?;
    match port.execute(postgresql::commit(attempt.id)).await {
        Ok(_) => Ok(Action::Done),
        Err(Cause::Ended) => Err(entry.error(Failure::Ended)),
        Err(Cause::Aborted) => Err(aborted(entry, attempt.dialect)),
        // Any other error may be the commit's own, whose outcome can be unknown.
        Err(_) => Ok(Action::Rethrow),
    }
}

fn written(entry: &Entry) -> Result<&(Attempt, Receipt)> {
    let text = "the block continued after a fence error. Let that error end the block";
    entry.written.as_ref().ok_or_else(|| entry.fail(ErrorKind::Unfenced, text))
}

fn aborted(entry: &Entry, dialect: Dialect) -> Error {
    let cure = match dialect {
        Dialect::Mongodb => "Let that error end the block",
        _ => "Put a savepoint around a statement that may fail",
    };
    let text = format!(
        "a statement failed and the block continued, so the transaction can't commit. \
         Writes that the block committed earlier are not rolled back. {cure}"
    );
    entry.fail(ErrorKind::Unfenced, text)
}

async fn is_safe(
    port: &Port,
    attempt: &Attempt,
    receipt: &Receipt,
    is_idle: bool,
) -> Result<bool, Cause> {
    let may_be_safe = match attempt.dialect {
        Dialect::Postgresql => {
            match &*port.query(postgresql::status(attempt.id, &receipt.transaction_id)).await? {
                postgresql::OPEN => return Ok(true),
                status => is_idle && status == postgresql::COMMITTED,
            }
        }
        // The row alone shows a rollback, and a later holder. That spares the write a savepoint.
        Dialect::Mysql | Dialect::Mariadb if attempt.start != Start::Unverified => true,
        // The savepoint ends with its transaction.
        Dialect::Mysql | Dialect::Mariadb | Dialect::Sqlite => {
            match port.execute(sql::release(attempt)).await {
                Ok(_) => return Ok(true),
                Err(Cause::NoTransaction) if attempt.dialect == Dialect::Sqlite => {
                    is_idle && receipt.changed_token
                }
                Err(Cause::NoTransaction) => is_idle,
                Err(cause) => return Err(cause),
            }
        }
        // H2 can't tell how an earlier transaction has ended. A rollback to a savepoint keeps the id,
        // but restores the rows.
        Dialect::H2 => {
            let current = port.execute(h2::TRANSACTION_ID).await?;
            return Ok(current.as_ref() == Some(&receipt.transaction_id)
                && was_last_writer(port, attempt).await?);
        }
        Dialect::Mongodb => {
            let (name, token) = &attempt.rows[0];
            return Ok(port.query(mongodb::write(name, *token)).await? == token.to_string());
        }
    };
    Ok(may_be_safe && was_last_writer(port, attempt).await?)
}

/// Returns true if the rows still show this attempt, and no other holder is at them.
///
/// The work may have committed again since the fenced transaction, which no driver can tell. That
/// did no harm if no other holder has come in the meantime.
async fn was_last_writer(port: &Port, attempt: &Attempt) -> Result<bool, Cause> {
    for rows in batch::split(attempt, None) {
        let (query, expected) = batch::last_writer(attempt, &attempt.rows[rows]);
        if port.execute(query).await? != Some(expected) {
            return Ok(false);
        }
    }
    Ok(true)
}
