//! `fencelock run NAME -- CMD…`.

use std::ffi::OsString;
use std::io;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use fencelock::{Client, ErrorKind, Lease};
use tokio::time::{Instant, timeout, timeout_at};

use crate::acquire::{AcquireOutcome, acquire};
use crate::connect::connect_lazily;
use crate::exit::{self, CliError, Exit};
use crate::options::Run;
use crate::system::{Child, Signals, exit_for, stop, watch};
use crate::{output, time};

/// The time before the lease's deadline at which the job gets KILL, because timers fire late.
const KILL_LEAD: Duration = Duration::from_millis(20);

pub(crate) async fn run(url: &str, options: Run) -> Result<Exit, CliError> {
    options.argv()?;
    options.check_max_hold()?;
    let signals = Signals::listen().map_err(|e| CliError::system("signals", e))?;
    let client = connect_lazily(url).await?;
    let end = acquire_and_run(&client, &options, signals).await;
    client.close_at_exit().await;
    end
}

async fn acquire_and_run(
    client: &Client,
    options: &Run,
    mut signals: Signals,
) -> Result<Exit, CliError> {
    let (lock, wait_options) = (options.lock_options(), &options.wait_options);
    let lease = match acquire(client, &options.name, lock, wait_options, &mut signals).await? {
        AcquireOutcome::Held(lease) => lease,
        // A skipped run is silent, as in flock(1), but a timeout would look like a failed command.
        AcquireOutcome::Busy(error) => {
            let code = wait_options.conflict_exit_code;
            return match wait_options.timeout() {
                Some(Duration::ZERO) => Ok(Exit::Code(code)),
                _ => Err(CliError::new(code, error.to_string())),
            };
        }
        AcquireOutcome::Interrupted(signal) => return Ok(Exit::Signal(signal)),
    };
    let max_hold_end = options.max_hold.and_then(|max_hold| Instant::now().checked_add(max_hold));
    // A signal may have arrived with the grant, and there is no command yet that could get it.
    if let Some(signal) = signals.arrived_fatal().await {
        lease.skip_min_hold();
        let _ = lease.release_after_block().await;
        return Ok(Exit::Signal(signal));
    }
    // This process may have been stopped between the grant and now.
    lease.check()?;
    let mut child = match command(options.argv()?, &lease).and_then(Child::start) {
        Ok(child) => child,
        Err(error) => {
            lease.skip_min_hold();
            let _ = lease.release_after_block().await;
            return Err(error);
        }
    };
    let term_lead = term_lead(options);
    let must_stop = async || match max_hold_end {
        Some(end) => drop(timeout_at(end, expires_within(&lease, term_lead)).await),
        None => drop(expires_within(&lease, term_lead).await),
    };
    match watch(&mut child, must_stop, &mut signals, options.grace).await? {
        ChildOutcome::Exited(status) => release(&lease, exit_for(&child, status)).await,
        ChildOutcome::MustStop => {
            let (loss, name) = (lease.check().err(), &options.name);
            let reason = match &loss {
                Some(error) => error.to_string(),
                None if max_hold_end.is_some_and(|end| end <= Instant::now()) => format!(
                    "lock {name:?}: the lease has reached its --max-hold of {}",
                    time::format(options.max_hold.unwrap_or_default())
                ),
                None => format!("lock {name:?}: renewals fail, so the lease is about to expire"),
            };
            let report = output::report_in_background(&format!("{reason}; stopping the command"));
            // After a sudden loss, a KILL comes too late to prevent an overlap.
            let is_expiring = async { loss.is_none() && expires_within(&lease, KILL_LEAD).await };
            tokio::select! {
                stopped = stop(&mut child, &mut signals, options.grace) => stopped?,
                true = is_expiring => stop(&mut child, &mut signals, Duration::ZERO).await?,
            }
            report.wait();
            let end = Exit::Code(exit::LOST);
            if loss.is_none() { release(&lease, end).await } else { Ok(end) }
        }
    }
}

/// Returns the time before the deadline at which the job gets TERM, which Windows lacks.
fn term_lead(options: &Run) -> Duration {
    let grace = if cfg!(windows) { Duration::ZERO } else { options.grace };
    grace.max(KILL_LEAD).min(options.ttl / 6)
}

/// Waits until the lease has at most `lead` left. Returns false if the lease is lost earlier.
async fn expires_within(lease: &Lease, lead: Duration) -> bool {
    let (mut longest, mut was_due) = (Duration::ZERO, false);
    loop {
        // A session of ZooKeeper can be much shorter than the ttl, and the time left shows that.
        let (started, left) = (Instant::now(), lease.remaining());
        longest = longest.max(left);
        let lead = lead.min(longest / 4);
        let is_due = left <= lead;
        if is_due && (was_due || left.is_zero()) {
            return true;
        }
        // If this process is late, as after a pause, so is its renewal, which gets as long again.
        let wait = if is_due { (lead - left).min(left / 4) } else { left - lead };
        if timeout(wait, lease.lost()).await.is_ok() {
            return is_due || started.elapsed() >= wait;
        }
        was_due = is_due;
    }
}

pub(crate) enum ChildOutcome {
    Exited(ExitStatus),
    /// The lease is lost, is about to expire, or has reached `--max-hold`.
    MustStop,
}

fn command(argv: &[OsString], lease: &Lease) -> Result<Command, CliError> {
    let Some((program, arguments)) = argv.split_first() else {
        return Err(CliError::new(exit::NOT_FOUND, "no command was given"));
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("FENCELOCK_NAME", lease.name())
        .env("FENCELOCK_TOKEN", lease.token().to_string());
    Ok(command)
}

/// Starts a process. An error has the exit code that a shell would give it.
pub(crate) fn spawn(command: &mut Command) -> Result<std::process::Child, CliError> {
    command.spawn().map_err(|error| {
        let code = match error.kind() {
            io::ErrorKind::NotFound => exit::NOT_FOUND,
            io::ErrorKind::OutOfMemory | io::ErrorKind::WouldBlock => exit::SYSTEM,
            _ => exit::NOT_EXECUTABLE,
        };
        let is_script = cfg!(windows) && code == exit::NOT_FOUND;
        let cure = if is_script { "; a script needs its extension, as in npm.cmd" } else { "" };
        let program = command.get_program().display();
        CliError::new(code, format!("failed to execute {program}: {error}{cure}"))
    })
}

async fn release(lease: &Lease, end: Exit) -> Result<Exit, CliError> {
    match lease.release_after_block().await {
        Ok(()) => Ok(end),
        Err(error) if error.kind() == ErrorKind::Lost => {
            output::report(&error.to_string());
            let succeeded = end == Exit::Code(exit::SUCCESS);
            Ok(if succeeded { Exit::Code(exit::LOST_AT_RELEASE) } else { end })
        }
        // The lock was held to the end, and expires after its ttl.
        Err(error) => {
            output::report(&error.to_string());
            Ok(end)
        }
    }
}
