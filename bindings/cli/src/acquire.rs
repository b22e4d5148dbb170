//! Waiting for the lock, with the options of flock(1).

use fencelock::{CallTimeout, Client, Error, ErrorKind, Lease, LockOptions};
use tokio::sync::oneshot;

use crate::exit::CliError;
use crate::options::WaitOptions;
use crate::system::{Signal, Signals};

/// The result of waiting for the lock.
pub(crate) enum AcquireOutcome {
    Held(Lease),
    /// Another program holds the lock. The error names that program.
    Busy(Error),
    /// A signal ended the wait. Nothing is left behind.
    Interrupted(Signal),
}

pub(crate) async fn acquire(
    client: &Client,
    name: &str,
    options: LockOptions,
    wait_options: &WaitOptions,
    signals: &mut Signals,
) -> Result<AcquireOutcome, CliError> {
    let lock = client.lock_with(name, options.timeout(wait_options.timeout()))?;
    let (sender, mut interrupted) = oneshot::channel();
    let interruption = async {
        let _ = sender.send(signals.next_fatal().await);
    };
    let acquired = lock.acquire_unless(CallTimeout::NotGiven, interruption).await;
    // A signal at the last moment counts too, so that the command doesn't start in vain.
    if let Ok(signal) = interrupted.try_recv() {
        if let Ok(lease) = acquired {
            lease.skip_min_hold();
            let _ = lease.release_after_block().await;
        }
        return Ok(AcquireOutcome::Interrupted(signal));
    }
    match acquired {
        Ok(lease) => Ok(AcquireOutcome::Held(lease)),
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(AcquireOutcome::Busy(error)),
        Err(error) => Err(error.into()),
    }
}
