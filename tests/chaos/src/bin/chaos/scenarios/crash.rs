//! Processes are killed at random moments, while they hold the lock or wait for it. The ledger that
//! they write under the lock shows every overlap, lost update and gap.

mod ledger;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::clock::{ms, now};
use fencelock_chaos::samples::Samples;
use tempfile::TempDir;

use self::ledger::Ledger;
use crate::deployment::{Backend, Deployment};
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    backend: Backend,
    #[arg(long, default_value_t = 8)]
    processes: usize,
    /// Seconds during which processes are killed
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of processes that every sixth kill hits at once
    #[arg(long, default_value_t = 6)]
    victims: usize,
}

/// Processes that were killed together.
pub(crate) struct Kill {
    at: u64,
    victims: Vec<u32>,
    /// True if one of the victims held the lock.
    hit_holder: bool,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let Options { backend, processes, seconds, victims } = options;
    let ttl = match backend {
        Backend::Redis => ms(1_000),
        Backend::Mongodb => ms(3_000),
        Backend::Zookeeper => ms(2_000),
    };
    let deployment = Deployment::start(backend);
    let folder = tempfile::tempdir()?;
    let mut running = Processes::start(deployment.url(), ttl, &folder, processes)?;
    running.wait_until_all_acquired(now()).await?;

    let mut kills = Vec::new();
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(seconds) {
        tokio::time::sleep(ms(fastrand::u64(20..200))).await;
        // The kinds of kill take turns, so that each happens in every run.
        let kill = match kills.len() % 6 {
            1 | 3 => running.kill(1).await?,
            5 => running.kill(victims).await?,
            _ => running.kill_holder().await?,
        };
        // Waits until every process has had the lock, so that each gap belongs to one kill.
        running.wait_until_all_acquired(kill.at).await?;
        kills.push(kill);
        running.replenish(processes)?;
    }
    let ledger = running.stop().await?;
    Ok(check(&ledger, &kills, backend, ttl))
}

fn check(ledger: &Ledger, kills: &[Kill], backend: Backend, ttl: Duration) -> Outcome {
    let mut outcome = Outcome::default();
    outcome.report("leases", ledger.entries.len());
    let (gaps, violations) = ledger.check(kills);
    outcome.violations.extend(violations);
    let mut gaps_by_victim: BTreeMap<&str, Samples> = BTreeMap::new();
    for (kill, gap) in kills.iter().zip(&gaps) {
        let (victim, limit) = match (kill.victims.len(), kill.hit_holder) {
            (1, true) => ("the holder", backend.max_gap_after_crash(ttl)),
            (1, false) => ("a waiter", backend.max_gap_after_crash(ttl)),
            _ => ("several processes", backend.max_gap_after_many_crashes(ttl)),
        };
        gaps_by_victim.entry(victim).or_default().push(*gap);
        outcome.check(*gap <= limit.as_millis() as f64, || {
            format!("no holder for {gap:.0} ms after killing {victim}; the limit is {limit:?}")
        });
    }
    for (victim, gaps) in gaps_by_victim {
        let label = format!("no holder after killing {victim} ({} times)", gaps.len());
        outcome.report(label, gaps.summary("ms"));
    }
    let fault = format!("{}: programs are killed", backend.name());
    let longest_gap_ms = gaps.into_iter().fold(0.0, f64::max);
    outcome.publish(&fault, kills.len() as u32, ledger.entries.len(), Some(longest_gap_ms));
    outcome
}

/// The running processes, and the files that they write under the lock.
struct Processes {
    url: String,
    ttl: Duration,
    ledger: PathBuf,
    counter: PathBuf,
    agents: Vec<Agent>,
}

impl Processes {
    fn start(url: String, ttl: Duration, folder: &TempDir, processes: usize) -> Result<Self> {
        let ledger = folder.path().join("ledger");
        let counter = folder.path().join("counter");
        std::fs::write(&ledger, "")?;
        std::fs::write(&counter, "0\n")?;
        let mut running = Processes { url, ttl, ledger, counter, agents: Vec::new() };
        running.replenish(processes)?;
        Ok(running)
    }

    fn replenish(&mut self, processes: usize) -> Result<()> {
        while self.agents.len() < processes {
            let (ledger, counter) = (self.ledger.to_string_lossy(), self.counter.to_string_lossy());
            let ttl = self.ttl.as_millis().to_string();
            self.agents.push(Agent::start(&[
                "incrementer",
                &self.url,
                "crash",
                &ttl,
                &ledger,
                &counter,
            ])?);
        }
        Ok(())
    }

    fn read_ledger(&self) -> Result<Ledger> {
        let text = std::fs::read_to_string(&self.ledger)?;
        // A process may be writing the last line.
        let (complete_lines, _) = text.rsplit_once('\n').unwrap_or_default();
        Ledger::parse(complete_lines)
    }

    /// Waits until every live process has got the lock after this instant.
    async fn wait_until_all_acquired(&self, since: u64) -> Result<()> {
        let start = Instant::now();
        loop {
            let ledger = self.read_ledger()?;
            let recent = ledger.entries.iter().rev().take_while(|e| e.entered > since);
            let entered: HashSet<u32> = recent.map(|e| e.pid).collect();
            if self.agents.iter().all(|a| entered.contains(&a.pid())) {
                return Ok(());
            }
            if start.elapsed() > Duration::from_secs(60) {
                bail!("a process did not get the lock within 60 s");
            }
            tokio::time::sleep(ms(10)).await;
        }
    }

    /// Kills `count` random processes.
    async fn kill(&mut self, count: usize) -> Result<Kill> {
        let mut victims = Vec::new();
        for _ in 0..count {
            victims.push(self.agents.swap_remove(fastrand::usize(0..self.agents.len())));
        }
        for victim in &victims {
            victim.freeze()?;
        }
        self.kill_frozen(victims).await
    }

    /// Kills the process that holds the lock.
    async fn kill_holder(&mut self) -> Result<Kill> {
        loop {
            tokio::time::sleep(ms(fastrand::u64(1..10))).await;
            let Some(pid) = self.read_ledger()?.holder() else { continue };
            let Some(at) = self.agents.iter().position(|a| a.pid() == pid) else { continue };
            self.agents[at].freeze()?;
            if self.read_ledger()?.holder() == Some(pid) {
                let victim = self.agents.swap_remove(at);
                return self.kill_frozen(vec![victim]).await;
            }
            self.agents[at].thaw()?;
        }
    }

    async fn kill_frozen(&mut self, victims: Vec<Agent>) -> Result<Kill> {
        let holder = self.read_ledger()?.holder();
        let pids: Vec<u32> = victims.iter().map(Agent::pid).collect();
        for victim in victims {
            victim.kill().await?;
        }
        let hit_holder = holder.is_some_and(|pid| pids.contains(&pid));
        Ok(Kill { at: now(), victims: pids, hit_holder })
    }

    async fn stop(mut self) -> Result<Ledger> {
        for agent in self.agents.drain(..) {
            agent.kill().await?;
        }
        self.read_ledger()
    }
}
