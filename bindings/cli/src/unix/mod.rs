//! Signals and the command's processes on Linux and macOS.

mod child;
mod grace;
mod guard;
mod signals;
mod tree;

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

pub(crate) use rustix::process::Signal;

pub(crate) use self::child::Child;
use self::child::Signalled;
pub(crate) use self::grace::stop;
use self::signals::ReceivedSignal;
pub(crate) use self::signals::Signals;
use crate::exit::{CliError, Exit};
use crate::run::ChildOutcome;

const SIGNAL_BASE: u8 = 128;
/// The signals that ask a job to end.
const END_REQUESTS: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// Passes signals on until the job ends or `must_stop` returns. After a signal, the job also
/// includes the processes that outlive the command, for up to `grace`.
pub(crate) async fn watch(
    child: &mut Child,
    must_stop: impl AsyncFn(),
    signals: &mut Signals,
    grace: Duration,
) -> Result<ChildOutcome, CliError> {
    let ChildOutcome::Exited(status) = watch_command(child, &must_stop, signals).await? else {
        return Ok(ChildOutcome::MustStop);
    };
    // A signal for the whole group or cgroup may have ended the command before fencelock read it.
    for received in signals.arrived().await {
        forward_received(child, received)?;
    }
    tokio::select! {
        biased;
        ended = grace::wind_down(child, status, signals, grace) => {
            ended.map(|()| ChildOutcome::Exited(status))
        }
        () = must_stop() => Ok(ChildOutcome::MustStop),
    }
}

/// Passes signals on until the command ends or `must_stop` returns.
async fn watch_command(
    child: &mut Child,
    must_stop: impl AsyncFn(),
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
                if let Some(status) = forward_received(child, received)? {
                    return Ok(ChildOutcome::Exited(status));
                }
            }
            // The command may have ended earlier, if this process was stopped meanwhile.
            () = must_stop() => {
                return Ok(child.try_wait()?.map_or(ChildOutcome::MustStop, ChildOutcome::Exited));
            }
        }
    }
}

/// Forwards a signal that has arrived since the command started.
fn forward_received(
    child: &mut Child,
    received: ReceivedSignal,
) -> Result<Option<ExitStatus>, CliError> {
    let already_received = child.already_received(received);
    if already_received && received.sender.is_none() {
        child.send_signal_to_new_group(received.signal);
    }
    forward(child, received.signal, already_received)
}

/// Passes one signal to the command, unless the command has got it already. Returns the exit status
/// of the command if it has ended.
fn forward(
    child: &mut Child,
    signal: Signal,
    already_received: bool,
) -> Result<Option<ExitStatus>, CliError> {
    child.has_received_term |= signal == Signal::TERM;
    let mut is_for_all = already_received;
    match signal {
        Signal::CHILD => {}
        _ if already_received => {}
        // The command may want to shut its workers down itself.
        Signal::TERM if child.grace_start.is_none() => child.send_signal(signal),
        Signal::TERM | Signal::INT | Signal::QUIT | Signal::TSTP | Signal::CONT => {
            child.send_signal_to_all(signal);
            is_for_all = true;
        }
        _ => child.send_signal(signal),
    }
    if END_REQUESTS.contains(&signal) {
        // A new group runs in the background, so it has stopped if it has read from the terminal.
        child.send_signal_to_new_group(Signal::CONT);
    }
    match signal {
        Signal::TSTP => child.request_stop(),
        Signal::TERM if !is_for_all => child.signalled = Signalled::Command(signal),
        _ if child.signalled == Signalled::Command(Signal::TERM) => {}
        Signal::HUP if !is_for_all && child.signalled == Signalled::None => {
            child.signalled = Signalled::Command(signal);
        }
        _ if is_for_all && END_REQUESTS.contains(&signal) => child.signalled = Signalled::All,
        _ => {}
    }
    let status = child.try_wait()?;
    // A shell that stops its job waits until every process of the job has stopped.
    if child.take_requested_stop() {
        signals::stop();
    }
    Ok(status)
}

/// Returns the exit of fencelock that repeats the exit of its command.
pub(crate) fn exit_for(child: &Child, status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(u8::try_from(code).unwrap_or(u8::MAX)),
        // After a Ctrl-C, the calling script continues unless it sees that fencelock died of the
        // signal.
        (None, Some(signal)) if signal == Signal::INT.as_raw() => Exit::Signal(Signal::INT),
        // systemd counts a death by TERM as a clean stop, but the exit code 143 as a failure.
        (None, Some(signal)) if signal == Signal::TERM.as_raw() && child.has_received_term => {
            Exit::Signal(Signal::TERM)
        }
        (None, signal) => Exit::Code(code_for_signal(signal.unwrap_or_default())),
    }
}

/// Ends this process by a signal, or returns the code that a shell reports for it.
pub(crate) fn exit_by(signal: Signal) -> ExitCode {
    // The first process of a container can't die of a signal. QUIT would leave a core dump.
    if signal != Signal::QUIT && std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
    }
    ExitCode::from(code_for_signal(signal.as_raw()))
}

/// Returns the exit code that a shell reports for a process ended by this signal.
fn code_for_signal(signal: i32) -> u8 {
    SIGNAL_BASE.saturating_add(u8::try_from(signal).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_signal_has_the_exit_code_that_a_shell_gives_it() {
        assert_eq!(super::code_for_signal(15), 143);
    }
}
