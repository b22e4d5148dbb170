//! `fencelock run NAME -- CMD…`.

use std::ffi::OsString;
use std::io;
use std::process::{Command, ExitStatus};

use fencelock::{Client, ErrorKind, Lease};

use crate::acquire::{AcquireOutcome, acquire, connect_or_interrupt};
use crate::exit::{self, CliError, Exit};
use crate::options::Run;
use crate::output;
use crate::system::{Child, Signals, exit_for, stop, watch};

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
    if let Some(signal) = signals.arrived_fatal().await {
        lease.skip_min_hold();
        let _ = lease.release().await;
        return Ok(Exit::Signal(signal));
    }
    // This process may have been stopped between the grant and now.
    lease.check()?;
    let mut child = match command(options.argv()?, &lease).and_then(Child::start) {
        Ok(child) => child,
        Err(error) => {
            lease.skip_min_hold();
            let _ = lease.release().await;
            return Err(error);
        }
    };
    let status = match watch(&mut child, &lease, &mut signals, options.grace).await? {
        ChildOutcome::Exited(status) => status,
        ChildOutcome::Lost => {
            let text = format!("lock {:?} is lost; stopping the command", options.name);
            let report = output::report_in_background(&text);
            stop(&mut child, &mut signals, options.grace).await?;
            report.wait();
            return Ok(Exit::Code(exit::LOST));
        }
    };
    release(&lease, status).await
}

pub(crate) enum ChildOutcome {
    Exited(ExitStatus),
    Lost,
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
