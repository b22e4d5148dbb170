//! Measures each language and each backend on loopback; `tables.py` measures over a link. The two
//! sides of a ratio take turns, so that a machine that is slow for a while is slow for both.
//!
//! A new section needs a function in `sections`, a variant of [`Section`], and a line in `run.sh`.

mod comparison;
mod driver;
mod rust_driver;
mod sections;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Parser, Subcommand, ValueEnum};
use fencelock_chaos::waiter_pool;

use crate::sections::{backends, peers};

#[derive(Parser)]
#[command(about = "Measures fencelock next to other locks. tests/bench/run.sh starts it")]
enum Command {
    /// Prints the Markdown of one section, and writes its picture to OUT
    Measure {
        section: Section,
        out: PathBuf,
        /// Runs few rounds: enough to see that the section works
        #[arg(long)]
        quick: bool,
    },
    /// Runs a child process of a section
    #[command(hide = true, subcommand)]
    Agent(Role),
}

#[derive(Clone, Copy, ValueEnum)]
enum Section {
    /// Handover between two Python processes, next to redis-py
    PythonHandover,
    /// A free lock on Redis from each language, next to that language's other locks
    Languages,
    /// A free lock and a handover on ZooKeeper from Rust, next to Curator
    ZookeeperPeers,
    /// A free lock on ZooKeeper from Java, next to Curator
    ZookeeperLanguages,
    /// A free lock and a handover on each backend, next to Redis
    Backends,
}

#[derive(Subcommand)]
enum Role {
    Driver { url: String, lock: String },
    WaiterPool { url: String, name: String },
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match Command::parse() {
        Command::Measure { section, out, quick } => {
            std::fs::create_dir_all(&out)?;
            let rounds = if quick { 4 } else { 30 };
            let markdown = runtime.block_on(async {
                match section {
                    Section::PythonHandover => peers::python_handover(rounds / 2).await,
                    Section::Languages => peers::languages(rounds * 3, &out).await,
                    Section::ZookeeperPeers => peers::zookeeper_from_rust(rounds / 2).await,
                    Section::ZookeeperLanguages => peers::zookeeper_from_java(rounds).await,
                    Section::Backends => backends::measure(rounds / 3).await,
                }
            })?;
            print!("{markdown}");
            Ok(())
        }
        Command::Agent(Role::Driver { url, lock }) => rust_driver::run(&runtime, &url, &lock),
        Command::Agent(Role::WaiterPool { url, name }) => {
            runtime.block_on(waiter_pool::run_agent(&url, &name))
        }
    }
}
