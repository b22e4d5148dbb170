//! Injects faults at random moments into real servers and processes. Each scenario prints its
//! figures. If it fails, it also prints its violations of guarantees, and the errors of its calls.

mod deployment;
mod errors;
mod outcome;
mod roles;
mod scenarios;
mod workers;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Parser;

use crate::scenarios::Scenario;

#[derive(Parser)]
#[command(about = "Injects faults at random moments into real servers and processes")]
enum Command {
    /// Runs every scenario but `failover-loses-grant`, and writes the table of results to a file
    All { table: PathBuf },
    #[command(flatten)]
    Scenario(Scenario),
    /// Runs a child process of a scenario
    #[command(hide = true, subcommand)]
    Agent(roles::Role),
}

/// Names the file to which a scenario appends its rows of the table of results.
const TABLE_VARIABLE: &str = "FENCELOCK_CHAOS_TABLE";

fn main() -> Result<()> {
    match Command::parse() {
        Command::All { table } => run_all(table),
        // The test kit panics if a server doesn't do what a scenario waits for.
        Command::Scenario(scenario) => catch_unwind(AssertUnwindSafe(|| run_one(scenario)))
            .unwrap_or_else(|_| Err(anyhow!("the scenario has panicked")))
            .inspect_err(|_| errors::print()),
        Command::Agent(role) => {
            roles::run(role).with_context(|| format!("agent {}", std::process::id()))
        }
    }
}

/// Runs each scenario in its own process, so that none counts the memory or threads of another.
fn run_all(table: PathBuf) -> Result<()> {
    std::fs::write(&table, "")?;
    let mut failed = Vec::new();
    for arguments in scenarios::ALL {
        let mut command = std::process::Command::new(std::env::current_exe()?);
        if !command.args(arguments.split(' ')).env(TABLE_VARIABLE, &table).status()?.success() {
            failed.push(arguments);
        }
    }
    ensure!(failed.is_empty(), "these scenarios failed: {failed:?}");
    println!("\nall {} scenarios passed", scenarios::ALL.len());
    Ok(())
}

fn run_one(scenario: Scenario) -> Result<()> {
    println!("\n{}", std::env::args().skip(1).collect::<Vec<_>>().join(" "));
    let start = Instant::now();
    let runtime = tokio::runtime::Runtime::new()?;
    let outcome = runtime.block_on(scenario.run());
    // Some tasks may still wait for a server that is gone, and must not delay the exit.
    runtime.shutdown_background();
    let mut outcome = outcome?;
    outcome.report("duration", format!("{:.1?}", start.elapsed()));
    if let Some(table) = std::env::var_os(TABLE_VARIABLE) {
        outcome.append_rows(table.as_ref())?;
    }
    outcome.print();
    ensure!(outcome.violations.is_empty(), "{} violations", outcome.violations.len());
    Ok(())
}
