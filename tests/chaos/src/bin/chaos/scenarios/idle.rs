//! Waiters wait for a lock that stays held. They must hardly write, because a majority of the
//! servers has to confirm each write.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::ms;
use mongodb::bson::doc;
use tokio::task::block_in_place;

use super::wait_for_queue_length;
use crate::deployment::{Backend, Deployment};
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    backend: Backend,
    #[arg(long, default_value_t = 20)]
    waiters: usize,
    /// Seconds during which the writes are counted
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

const TTL: Duration = Duration::from_secs(30);

pub(crate) async fn run(Options { backend, waiters, seconds }: Options) -> Result<Outcome> {
    let deployment = Deployment::start(backend);
    let leader = deployment.leader();
    let holder = Client::connect(&deployment.url()).await?;
    let client = Client::connect(&deployment.url()).await?;
    let lease = holder.lock_with("idle", LockOptions::new().ttl(TTL))?.acquire().await?;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..waiters {
        // A fair lock writes the most, because it queues two waiters on the server instead of one.
        let lock = client.lock_with("idle", LockOptions::new().ttl(TTL).fair(true))?;
        tasks.spawn(async move { lock.acquire().await });
    }
    wait_for_queue_length(&client, "idle", waiters).await?;
    // Skips the work that only happens once, such as opening connections.
    tokio::time::sleep(ms(2_000)).await;

    let total_writes = || block_in_place(|| total_writes(&deployment, leader));
    let (start, before) = (Instant::now(), total_writes()?);
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let (seconds, writes) = (start.elapsed().as_secs_f64(), total_writes()? - before);
    let max_writes = match backend {
        // Only the two sessions write, however many waiters they have. Each sends 11 heartbeats
        // within its timeout, and one more may fall on the edge of the measurement.
        Backend::Zookeeper => 2.0 * (seconds / (TTL.as_secs_f64() / 11.0) + 1.0),
        // Each poll is a write. The server has two of the waiters, and each may poll once in 10 s.
        _ => 0.1 * seconds * waiters.min(2) as f64,
    };
    let mut outcome = Outcome::default();
    outcome.report("waiters, seconds", format!("{waiters}, {seconds:.1}"));
    outcome.report("writes, limit", format!("{writes}, {max_writes:.1}"));
    outcome.check(writes as f64 <= max_writes, || "too many writes".into());
    outcome.check(writes > 0, || "no heartbeats at all".into());
    outcome.check_held("the holder", &lease);
    Ok(outcome)
}

/// Returns the leader's counter of writes.
fn total_writes(deployment: &Deployment, leader: usize) -> Result<i64> {
    match deployment {
        Deployment::Mongodb(set) => {
            let status = set.members[leader].admin(doc! { "serverStatus": 1 });
            let commands = status.get_document("metrics")?.get_document("commands")?;
            let total = commands.get_document("findAndModify")?.get("total");
            let total = total.and_then(|total| total.as_i64().or(total.as_i32().map(i64::from)));
            total.context("the server doesn't count findAndModify")
        }
        Deployment::Zookeeper(ensemble) => {
            // The zxid numbers the transactions of the ensemble.
            let status = ensemble.members[leader].query("srvr");
            let zxid = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
            Ok(i64::from_str_radix(zxid.context("no zxid")?, 16)?)
        }
        Deployment::Redis(_) => bail!("core's own tests count the polls of waiters on Redis"),
    }
}
