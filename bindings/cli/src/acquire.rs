//! Waiting for the lock, with the options of flock(1).

use fencelock::{CallTimeout, Client, ErrorKind, Lease, LockOptions};
use rustix::process::Signal;
use tokio::sync::oneshot;

use crate::exit::Failure;
use crate::options::Patience;
use crate::place;
use crate::signals::Signals;

/// The result of waiting for the lock.
pub(crate) enum Outcome {
    Held(Lease),
    /// Another program holds the lock.
    Busy,
    /// A signal ended the wait. Nothing is left behind.
    Interrupted(Signal),
}

/// Connects, unless a signal arrives first.
pub(crate) async fn connect(
    url: &str,
    signals: &mut Signals,
) -> Result<Result<Client, Signal>, Failure> {
    tokio::select! {
        biased;
        signal = signals.next_end() => Ok(Err(signal)),
        client = place::connect(url) => client.map(Ok),
    }
}

pub(crate) async fn acquire(
    client: &Client,
    name: &str,
    options: LockOptions,
    patience: &Patience,
    signals: &mut Signals,
) -> Result<Outcome, Failure> {
    let lock = client.lock_with(name, options.timeout(patience.limit()))?;
    let (told, mut interrupted) = oneshot::channel();
    let interruption = async {
        let _ = told.send(signals.next_end().await);
    };
    let acquired = lock.acquire_unless(CallTimeout::NotGiven, interruption).await;
    // A signal at the last moment counts too, so that the command doesn't start in vain.
    if let Ok(signal) = interrupted.try_recv() {
        if let Ok(lease) = acquired {
            lease.skip_min_hold();
            let _ = lease.release().await;
        }
        return Ok(Outcome::Interrupted(signal));
    }
    match acquired {
        Ok(lease) => Ok(Outcome::Held(lease)),
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(Outcome::Busy),
        Err(error) => Err(error.into()),
    }
}
