//! `fencelock run NAME -- CMD…`.

mod child;
mod loss;
mod tree;

use std::process::ExitStatus;

use fencelock::{Client, ErrorKind, Lease};
use rustix::process::Signal;

use crate::acquire::{AcquireOutcome, acquire, connect_or_interrupt};
use crate::exit::{self, CliError, Exit};
use crate::options::Run;
use crate::output;
use crate::run::child::Child;
use crate::signals::{ReceivedSignal, Signals, stop};

pub(crate) async fn run(url: &str, options: Run) -> Result<Exit, CliError> {
    options.argv()?;
    let mut signals = Signals::listen().map_err(|e| CliError::system("signals", e))?;
    let client = match connect_or_interrupt(url, &mut signals).await? {
        Ok(client) => client,
        Err(signal) => return Ok(Exit::Signal(signal)),
    };
    let end = acquire_and_run(&client, &options, signals).await;
    client.close().await;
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
        // No message, as in flock(1): the exit code is enough.
        AcquireOutcome::Busy => return Ok(Exit::Code(wait_options.conflict_exit_code)),
        AcquireOutcome::Interrupted(signal) => return Ok(Exit::Signal(signal)),
    };
    // A signal may have arrived with the grant, and there is no command yet that could get it.
    if let Some(signal) = signals.arrived().await.into_iter().find_map(ReceivedSignal::into_fatal) {
        lease.skip_min_hold();
        let _ = lease.release().await;
        return Ok(Exit::Signal(signal));
    }
    // This process may have been stopped between the grant and now.
    lease.check()?;
    let mut child = match Child::start(options.argv()?, &lease) {
        Ok(child) => child,
        Err(error) => {
            lease.skip_min_hold();
            let _ = lease.release().await;
            return Err(error);
        }
    };
    let status = match watch(&mut child, &lease, &mut signals).await? {
        ChildOutcome::Exited(status) => status,
        ChildOutcome::Lost => {
            let text = format!("lock {:?} is lost; stopping the command", options.name);
            let report = output::report_in_background(&text);
            loss::stop(&mut child, &mut signals, options.grace).await?;
            report.wait();
            return Ok(Exit::Code(exit::LOST));
        }
    };
    release(&lease, status).await
}

enum ChildOutcome {
    Exited(ExitStatus),
    Lost,
}

/// Passes signals on until the command ends or the lock is lost.
async fn watch(
    child: &mut Child,
    lease: &Lease,
    signals: &mut Signals,
) -> Result<ChildOutcome, CliError> {
    // Until its exec, the command was a copy of fencelock, with fencelock's signal handlers. So it
    // has missed these signals, even if they were sent to it too.
    for received in signals.arrived().await {
        forward(child, received.signal, false)?;
    }
    if let Some(status) = child.try_wait()? {
        return Ok(ChildOutcome::Exited(status));
    }
    loop {
        tokio::select! {
            biased;
            received = signals.next() => {
                let already_received = child.already_received(received);
                if let Some(status) = forward(child, received.signal, already_received)? {
                    return Ok(ChildOutcome::Exited(status));
                }
            }
            // The command may have ended before the loss, if this process was stopped meanwhile.
            () = lease.lost() => {
                return Ok(child.try_wait()?.map_or(ChildOutcome::Lost, ChildOutcome::Exited));
            }
        }
    }
}

/// Passes one signal to the command, unless the command has got it already. Returns the exit status
/// of the command if it has ended.
fn forward(
    child: &mut Child,
    signal: Signal,
    already_received: bool,
) -> Result<Option<ExitStatus>, CliError> {
    match signal {
        Signal::CHILD => {}
        _ if already_received => {}
        Signal::TERM | Signal::INT | Signal::QUIT | Signal::TSTP | Signal::CONT => {
            child.send_signal_to_all(signal);
        }
        _ => child.send_signal(signal),
    }
    if signal == Signal::TSTP {
        child.request_stop();
    }
    let status = child.try_wait()?;
    // A shell that stops its job waits until every process of the job has stopped.
    if child.take_requested_stop() {
        stop();
    }
    Ok(status)
}

async fn release(lease: &Lease, status: ExitStatus) -> Result<Exit, CliError> {
    let end = exit_for(status);
    match lease.release().await {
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

fn exit_for(status: ExitStatus) -> Exit {
    use std::os::unix::process::ExitStatusExt;

    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(u8::try_from(code).unwrap_or(u8::MAX)),
        // After a Ctrl-C, the calling script continues unless it sees that fencelock died of the
        // signal.
        (None, Some(signal)) if signal == Signal::INT.as_raw() => Exit::Signal(Signal::INT),
        (None, signal) => Exit::Code(exit::code_for_signal(signal.unwrap_or_default())),
    }
}
