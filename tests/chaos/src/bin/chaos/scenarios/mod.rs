//! The scenarios. The subfolders have those that only apply to one backend.

mod carts;
mod crash;
mod idle;
mod kill_leader;
mod leftovers;
mod mongodb;
mod redis;
mod zookeeper;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Result, ensure};
use fencelock::Client;
use fencelock_chaos::clock::ms;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};

use crate::outcome::Outcome;

#[derive(clap::Subcommand)]
pub(crate) enum Scenario {
    /// Breaks connections during `lock_all`: no overlap, rising tokens and no leftovers
    Carts(carts::Options),
    /// Kills processes at random moments: the others continue soon, and never overlap
    Crash(crash::Options),
    /// Lets waiters wait: they hardly write (mongodb, zookeeper)
    Idle(idle::Options),
    /// Kills the leader or primary: leases continue soon, and never overlap (mongodb, zookeeper)
    KillLeader(kill_leader::Options),
    /// The scenarios for Redis only
    #[command(subcommand)]
    Redis(redis::Scenario),
    /// The scenarios for MongoDB only
    #[command(subcommand)]
    Mongodb(mongodb::Scenario),
    /// The scenarios for ZooKeeper only
    #[command(subcommand)]
    Zookeeper(zookeeper::Scenario),
}

/// The arguments of all runs, in the order of the published table. `failover-loses-grant` has a
/// table of its own, so `run.sh` starts that scenario separately.
pub(crate) const ALL: &[&str] = &[
    "redis frozen-holder",
    "redis frozen-waiter",
    "redis many-leases",
    "crash redis --seconds 20 --victims 3",
    "redis lost-replies",
    "carts redis",
    "redis restarts",
    "redis quorum",
    "kill-leader mongodb",
    "mongodb isolated-primary",
    "mongodb faults",
    "carts mongodb",
    "crash mongodb",
    "idle mongodb",
    "zookeeper expired-session",
    "zookeeper isolated-server",
    "kill-leader zookeeper",
    "carts zookeeper",
    "crash zookeeper",
    "idle zookeeper",
];

impl Scenario {
    pub(crate) async fn run(self) -> Result<Outcome> {
        match self {
            Scenario::Carts(options) => carts::run(options).await,
            Scenario::Crash(options) => crash::run(options).await,
            Scenario::Idle(options) => idle::run(options).await,
            Scenario::KillLeader(options) => kill_leader::run(options).await,
            Scenario::Redis(scenario) => scenario.run().await,
            Scenario::Mongodb(scenario) => scenario.run().await,
            Scenario::Zookeeper(scenario) => scenario.run().await,
        }
    }
}

async fn wait_for_queue_length(client: &Client, name: &str, length: usize) -> Result<()> {
    let start = Instant::now();
    while client.inspect(name).await?.queue.len() != length {
        ensure!(start.elapsed() < ms(40_000), "the queue of {name} never had {length} entries");
        tokio::time::sleep(ms(5)).await;
    }
    Ok(())
}

/// Injects one fault after the other, and returns their number.
async fn inject_faults(proxy: Arc<Proxy>, stop: Arc<AtomicBool>) -> u32 {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(ms(fastrand::u64(50..400))).await;
        let direction = if fastrand::bool() { Direction::Requests } else { Direction::Replies };
        let fault = match fastrand::u32(0..4) {
            0 => Fault::ResetAfter(ms(fastrand::u64(0..20))),
            1 => Fault::Discard,
            2 => Fault::CloseAfterBytes(fastrand::usize(1..2000)),
            _ => Fault::Delay(ms(fastrand::u64(50..600))),
        };
        proxy.inject(direction, fault);
        tokio::time::sleep(ms(fastrand::u64(20..500))).await;
        proxy.heal();
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    #[test]
    fn the_arguments_of_all_runs_are_valid() {
        for arguments in super::ALL {
            let words = ["chaos"].into_iter().chain(arguments.split(' '));
            assert!(crate::Command::try_parse_from(words).is_ok(), "{arguments}");
        }
    }
}
