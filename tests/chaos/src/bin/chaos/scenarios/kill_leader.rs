//! The leader is killed and restarted while processes contend for a lock. MongoDB calls its leader
//! the primary.

use anyhow::{Result, bail};
use fencelock_chaos::clock::{ms, now};

use crate::deployment::{Backend, Deployment};
use crate::outcome::Outcome;
use crate::workers::{Recoveries, Workers};

#[derive(clap::Args)]
pub(crate) struct Options {
    backend: Backend,
    /// Times that the leader is killed
    #[arg(long, default_value_t = 20)]
    kills: u32,
    #[arg(long, default_value_t = 8)]
    processes: usize,
}

pub(crate) async fn run(Options { backend, kills, processes }: Options) -> Result<Outcome> {
    let (ttl, fault) = match backend {
        Backend::Mongodb => (ms(3_000), "MongoDB: the primary is killed"),
        Backend::Zookeeper => (ms(4_000), "ZooKeeper: the leader is killed"),
        Backend::Redis => bail!("for Redis, run `redis failover-loses-grant`"),
    };
    let mut deployment = Deployment::start(backend);
    let workers = Workers::start(&deployment.url(), "killed", ttl, processes).await?;
    let mut recoveries = Recoveries::default();
    for _ in 0..kills {
        tokio::time::sleep(ms(fastrand::u64(100..1_500))).await;
        let leader = deployment.leader();
        let killed = now();
        deployment.fail_over(leader)?;
        let elected = now();
        recoveries.push(killed, elected, workers.wait_for_grants(elected, 3).await?);
        deployment.restart(leader);
    }
    let mut outcome = Outcome::default();
    outcome.report("leaders killed", kills);
    recoveries.check(backend.max_gap_after_election(ttl), &mut outcome);
    workers.finish(fault, kills, &mut outcome).await?;
    Ok(outcome)
}
