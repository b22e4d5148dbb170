//! `fencelock wait NAME`: waits in the queue, and releases the lock at once.
//!
//! Watching the lock instead might never end, because other programs may hold it without a
//! gap. The result would also be out of date on arrival. "All earlier waiters on the server are
//! done" stays true.

use std::time::Instant;

use fencelock::{Client, LockOptions};
use fencelock_shared::model::to_millis;
use serde::Serialize;

use crate::acquire::{AcquireOutcome, acquire};
use crate::connect::connect_lazily;
use crate::exit::{CliError, Exit, SUCCESS};
use crate::options::Wait;
use crate::output;
use crate::system::Signals;

#[derive(Serialize)]
struct WaitReport<'a> {
    name: &'a str,
    /// "free", or "held" after a timeout.
    state: &'static str,
    waited_ms: i64,
}

pub(crate) async fn wait(url: &str, options: &Wait) -> Result<Exit, CliError> {
    let signals = Signals::listen().map_err(|e| CliError::system("signals", e))?;
    let client = connect_lazily(url).await?;
    let end = acquire_and_release(&client, options, signals).await;
    client.close_at_exit().await;
    end
}

async fn acquire_and_release(
    client: &Client,
    options: &Wait,
    mut signals: Signals,
) -> Result<Exit, CliError> {
    let (name, wait_options) = (&options.name, &options.wait_options);
    let started = Instant::now();
    let (state, code) =
        match acquire(client, name, LockOptions::new(), wait_options, &mut signals).await? {
            AcquireOutcome::Held(lease) => {
                lease.release_after_block().await?;
                ("free", SUCCESS)
            }
            AcquireOutcome::Busy(_) => ("held", wait_options.conflict_exit_code),
            AcquireOutcome::Interrupted(signal) => return Ok(Exit::Signal(signal)),
        };
    if options.format.json {
        output::json(&WaitReport { name, state, waited_ms: to_millis(started.elapsed()) })?;
    }
    Ok(Exit::Code(code))
}
