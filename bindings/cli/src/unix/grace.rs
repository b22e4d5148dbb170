//! Ends a job after a signal or a loss: its processes get the grace period, and then KILL.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::child::{Child, Signalled};
use super::forward_received;
use super::signals::Signals;
use crate::exit::CliError;
use crate::output;

/// The time between two checks for remaining processes. The system does not report their end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time to wait after KILL. A process left after that belongs to another user, or is stuck in
/// the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits for the processes that the command has left behind, unless the command ended normally.
/// After a normal end they continue, because a script may start a daemon. Cancel-safe.
pub(super) async fn wind_down(
    child: &mut Child,
    status: ExitStatus,
    signals: &mut Signals,
    grace: Duration,
) -> Result<(), CliError> {
    match child.signalled {
        Signalled::None if status.signal().is_none() => return Ok(()),
        Signalled::None => child.send_signal_to_all(Signal::TERM),
        Signalled::Command(signal) => child.send_signal_to_all(signal),
        Signalled::All => {}
    }
    if wait_or_kill(child, signals, grace).await? {
        output::report("sent KILL to the processes that were still running after --grace");
        report_survivors(child)?;
    }
    Ok(())
}

/// Stops the command and all processes that it started, with TERM and then KILL. Cancel-safe.
pub(crate) async fn stop(
    child: &mut Child,
    signals: &mut Signals,
    grace: Duration,
) -> Result<(), CliError> {
    for signal in [Signal::TERM, Signal::CONT] {
        child.send_signal_to_all(signal);
    }
    if wait_or_kill(child, signals, grace).await? {
        report_survivors(child)?;
    }
    Ok(())
}

/// Reports the processes that a KILL hasn't ended, because they continue without the lock.
fn report_survivors(child: &mut Child) -> Result<(), CliError> {
    if child.try_wait()?.is_none() || child.has_live_descendants() {
        let pids: Vec<_> = child.live_pids().iter().map(|id| format!("; pid {id}")).collect();
        let what =
            "the job is still running and outlives the lock, because fencelock cannot stop it";
        output::report(&format!("{what}{}", pids.concat()));
    }
    Ok(())
}

/// Forwards signals until all processes have ended. Returns true if they needed a KILL.
async fn wait_or_kill(
    child: &mut Child,
    signals: &mut Signals,
    grace: Duration,
) -> Result<bool, CliError> {
    let kill_at = child.grace_start.get_or_insert_with(Instant::now).checked_add(grace);
    let mut killed: Option<Instant> = None;
    let is_over = |killed: Option<Instant>| killed.is_some_and(|at| at.elapsed() > KILL_TIMEOUT);
    while !is_over(killed) && (child.try_wait()?.is_none() || child.has_live_descendants()) {
        let kill = async {
            match kill_at {
                Some(at) if killed.is_none() => sleep_until(at).await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = kill => killed = Some(Instant::now()),
            received = signals.next() => {
                forward_received(child, received)?;
            }
            () = sleep(POLL_INTERVAL) => {}
        }
        // Repeat this in each iteration, because the last one may have missed a process that was
        // just starting.
        if killed.is_some() {
            child.send_signal_to_all(Signal::KILL);
        }
    }
    Ok(killed.is_some())
}
