//! The `fencelock` CLI, which runs a command while holding a lock, and manages locks.
//!
//! The core makes all decisions about locks. This crate has the options, processes, signals, exit
//! codes and output.
//!
//! Rules of this binding, each of which prevents a known bug:
//!
//! - The command is started on the main thread: its death signal comes when that *thread* ends.
//! - A process is signalled before it is reaped, because its pid may then belong to
//!   another process.
//! - Parents are signalled before children. Otherwise a script starts its next step.
//! - Control characters of a name are never printed to a terminal.

mod acquire;
mod r#break;
mod connect;
mod doctor;
mod exit;
mod inspect;
mod ls;
mod manual;
mod options;
mod output;
mod run;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;
mod time;
mod top;
mod wait;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use fencelock::fence::Dialect;
use fencelock_shared::log::Severity;
use fencelock_shared::{Runtime, log, runtime, subscriber};

use crate::exit::{CliError, Exit};
use crate::options::{Command, Options};

fn main() -> ExitCode {
    let end = match Options::try_parse() {
        Ok(options) => execute(options),
        Err(error) => options::handle_parse_error(&error),
    };
    let end = end.unwrap_or_else(|error| {
        output::report(&error.message);
        Exit::Code(error.code)
    });
    // Close connections and write warnings before the process ends, even if a signal ends it.
    runtime::close_all();
    exit::finish(end)
}

fn execute(options: Options) -> Result<Exit, CliError> {
    match options.command {
        Command::Completions { shell } => return manual::completions(shell, Options::command()),
        Command::Fence { database } => {
            output::print(&format!("{};\n", database.parse::<Dialect>()?.create_table()))?;
            return Ok(Exit::Code(exit::SUCCESS));
        }
        Command::Man { command } => return manual::page(command.as_deref(), Options::command()),
        _ => {}
    }
    // Advice would repeat in each run, and cron sends a mail for each message.
    if matches!(options.command, Command::Run(_)) && !io::stderr().is_terminal() {
        subscriber::hide_advice();
    }
    log::install(report_warning);
    let url = match &options.command {
        Command::Doctor { of: Some(url), .. } => url.clone(),
        _ => connect::url(options.url)?,
    };
    if let Command::Top(options) = &options.command {
        return top::top(&url, options);
    }
    // On this thread, because the system kills a child when the thread that started it ends.
    Runtime::current()?.block_on(async {
        match options.command {
            Command::Run(options) => run::run(&url, options).await,
            Command::Ls(options) => ls::ls(&url, &options).await,
            Command::Inspect(options) => inspect::inspect(&url, &options).await,
            Command::Break(options) => r#break::r#break(&url, &options).await,
            Command::Wait(options) => wait::wait(&url, &options).await,
            Command::Doctor { format, .. } => doctor::doctor(&url, &format).await,
            Command::Top(_)
            | Command::Fence { .. }
            | Command::Completions { .. }
            | Command::Man { .. } => Ok(Exit::Code(exit::SUCCESS)),
        }
    })
}

fn report_warning(_: Severity, warning: &str) {
    // The code that handles a lost lease reports the loss itself.
    if !warning.starts_with("lease lost") {
        output::report(warning);
    }
}
