//! The checks of a transaction that fencelock didn't watch: before a join, and before the commit.

use super::errors::Cause;
use super::sql::{self, mongodb, mysql, postgresql};
use super::{Action, Attempt, Dialect, Entry, Failure, Port, Receipt, h2};
use crate::error::{ErrorKind, Result};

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
        Dialect::Mysql if !mysql::is_in_transaction(port).await? => return Ok(true),
        Dialect::Mysql => port.query(mysql::ISOLATION).await?,
        Dialect::H2 => port.query(h2::ISOLATION).await?,
        Dialect::Sqlite | Dialect::Mongodb => return Ok(false),
    };
    // This also accepts READ UNCOMMITTED.
    Ok(level.to_ascii_lowercase().ends_with("committed"))
}

/// Succeeds if a commit of the open transaction would certainly store nothing.
pub(super) async fn check_no_writes(
    entry: &Entry,
    port: &Port,
    dialect: Dialect,
) -> Result<Action> {
    let may_have_written = match dialect {
        Dialect::Postgresql => port.query(postgresql::HAS_WRITTEN).await.map(|has| has != "false"),
        Dialect::Mysql => mysql::is_in_transaction(port).await,
        Dialect::Sqlite | Dialect::H2 | Dialect::Mongodb => Ok(true),
    };
    match may_have_written {
        Ok(false) => Ok(Action::Done),
        Ok(true) => Err(entry.fail(
            ErrorKind::InvalidArgument,
            "a transaction is open, and the block would commit its earlier writes too soon. \
             Commit or roll back before you take the lock, also after a read",
        )),
        Err(cause) => entry.give_up(cause, dialect),
    }
}

/// Marks a transaction that writes no row, so that [`verify`] recognises it.
pub(super) async fn watch(entry: &mut Entry, port: &Port, attempt: Attempt) -> Result<Action> {
    let marked = match attempt.dialect {
        Dialect::Postgresql => port.query(postgresql::mark(attempt.id)).await,
        Dialect::Mysql | Dialect::Sqlite => port
            .execute(sql::savepoint(attempt.dialect, attempt.depth))
            .await
            .map(|_| String::new()),
        Dialect::H2 => h2::mark(port, attempt.id).await,
        Dialect::Mongodb => {
            let text = "MongoDB can't verify a transaction that has no fence of its own";
            return Err(entry.fail(ErrorKind::Unsupported, text));
        }
    };
    match marked {
        Ok(transaction_id) => {
            entry.raised = Some((attempt, Receipt { transaction_id, ..Receipt::default() }));
            Ok(Action::Done)
        }
        Err(cause) => entry.give_up(cause, attempt.dialect),
    }
}

/// Succeeds if the fenced transaction is still open, or if it was committed and no harm can follow.
pub(super) async fn verify(entry: &Entry, port: &Port, is_idle: bool) -> Result<Action> {
    let Some((attempt, receipt)) = &entry.raised else {
        let text = "the block continued after an error of its fence. Let that error end the block";
        return Err(entry.fail(ErrorKind::Unfenced, text));
    };
    match is_safe(port, attempt, receipt, is_idle).await {
        Ok(true) => Ok(Action::Done),
        Ok(false) | Err(Cause::Busy | Cause::Transient) => Err(entry.error(Failure::Ended)),
        // PostgreSQL would answer the COMMIT with a silent ROLLBACK.
        Err(Cause::Aborted) => {
            let cure = match attempt.dialect {
                Dialect::Mongodb => "Let that error end the block",
                _ => "Put a savepoint around a statement that may fail",
            };
            let text = format!(
                "a statement failed and the block continued, so the transaction can't commit. \
                 Writes that the block committed earlier stay stored. {cure}"
            );
            Err(entry.fail(ErrorKind::Unfenced, text))
        }
        Err(cause) => entry.give_up(cause, attempt.dialect),
    }
}

async fn is_safe(
    port: &Port,
    attempt: &Attempt,
    receipt: &Receipt,
    is_idle: bool,
) -> Result<bool, Cause> {
    let may_be_committed = match attempt.dialect {
        Dialect::Postgresql => {
            match &*port.query(postgresql::status(attempt.id, &receipt.transaction_id)).await? {
                postgresql::OPEN => return Ok(true),
                status => is_idle && status == postgresql::COMMITTED,
            }
        }
        // The savepoint ends with its transaction.
        Dialect::Mysql | Dialect::Sqlite => {
            match port.execute(sql::release(attempt.dialect, attempt.depth)).await {
                Ok(_) => return Ok(true),
                Err(Cause::NoTransaction) if attempt.dialect == Dialect::Sqlite => {
                    is_idle && receipt.changed_token
                }
                Err(Cause::NoTransaction) => is_idle || mysql::is_idle(port).await?,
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
            return Ok(port.query(mongodb::raise(name, *token)).await? == token.to_string());
        }
    };
    // Without a row, a commit looks the same as a rollback.
    Ok(may_be_committed && !attempt.rows.is_empty() && was_last_writer(port, attempt).await?)
}

/// Returns true if the rows still show this attempt, and no other holder is at them.
///
/// The work may have committed again since the fenced transaction, which no driver can tell. That
/// did no harm if no other holder has come in the meantime.
async fn was_last_writer(port: &Port, attempt: &Attempt) -> Result<bool, Cause> {
    for (name, token) in &attempt.rows {
        let expected = match attempt.dialect {
            Dialect::Mysql => format!("{token} {}", attempt.id),
            _ => token.to_string(),
        };
        if port.execute(sql::last_writer(attempt.dialect, name)).await? != Some(expected) {
            return Ok(false);
        }
    }
    Ok(true)
}
