//! The primary is cut off from the other members, but clients still reach it. Until it steps down,
//! it accepts writes that no majority will ever have. It must not grant anything.

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::{ms, now};
use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::process::wait_for;
use mongodb::bson::doc;
use tokio::task::block_in_place;

use crate::deployment::Backend;
use crate::outcome::Outcome;
use crate::workers::{Recoveries, Workers};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Times that the primary is cut off
    #[arg(long, default_value_t = 10)]
    times: u32,
    /// Number of processes that contend through the whole set meanwhile
    #[arg(long, default_value_t = 4)]
    processes: usize,
}

const TTL: Duration = ms(3_000);
/// Number of locks that are requested from the old primary alone.
const NAME_COUNT: u32 = 8;

/// Waits until a majority confirms writes again. For some seconds after the election, the third
/// member may still read from the member that is cut off.
fn wait_for_majority(set: &MongoReplicaSet) {
    let concern = doc! { "w": "majority", "wtimeout": 500 };
    let write = doc! { "insert": "writes", "documents": [{}], "writeConcern": concern };
    wait_for("a majority for a write", || {
        let reply = set.members[set.primary()].try_admin(write.clone()).ok()?;
        (!reply.contains_key("writeConcernError")).then_some(())
    });
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let set = block_in_place(MongoReplicaSet::start_with_network);
    let workers = Workers::start(&set.url(), "contended", TTL, options.processes).await?;
    let mut outcome = Outcome::default();
    let mut recoveries = Recoveries::default();
    let (mut requested, mut failed) = (0, 0);
    for round in 0..options.times {
        tokio::time::sleep(ms(fastrand::u64(100..1_000))).await;
        let primary = block_in_place(|| set.primary());
        let direct = format!("{}?directConnection=true", set.members[primary].url());
        let client = Client::connect(&direct).await?;
        // After an uncontended lease, the client uses a shorter request for that name.
        let lock = |name: &str| client.lock_with(name, LockOptions::new().ttl(TTL));
        for _ in 0..2 {
            lock("uncontended")?.acquire().await?.release().await?;
        }
        let fault = now();
        set.network().isolate(primary, set.members.len());
        // Requests that are already in flight may still arrive and be granted.
        tokio::time::sleep(ms(100)).await;
        let mut tasks = Vec::new();
        for i in 0..NAME_COUNT {
            let name = match i {
                0 => "contended".to_owned(),
                1 => "uncontended".to_owned(),
                _ => format!("free-{round}-{i}"),
            };
            let lock = lock(&name)?;
            tasks.push(tokio::spawn(async move {
                let (mut grants, mut count) = (Vec::new(), 0);
                let start = Instant::now();
                while start.elapsed() < ms(4_000) {
                    count += 1;
                    if let Ok(lease) = lock.acquire_timeout(ms(1_500)).await {
                        grants.push(lease.name().to_owned());
                    }
                    tokio::time::sleep(ms(20)).await;
                }
                (grants, count)
            }));
        }
        block_in_place(|| set.primary_after(primary));
        block_in_place(|| wait_for_majority(&set));
        let recovered = now();
        let grant = workers.wait_for_grants(recovered, 2).await?;
        recoveries.push(fault, recovered, grant);
        for task in tasks {
            let (grants, count) = task.await?;
            requested += count;
            failed += count - grants.len();
            outcome
                .violations
                .extend(grants.into_iter().map(|name| format!("the old primary granted {name}")));
        }
        set.network().heal();
        block_in_place(|| set.wait_until_healthy());
        client.close().await;
    }
    outcome.report("primary cut off", options.times);
    outcome
        .report("acquires at the old primary, of which failed", format!("{requested}, {failed}"));
    recoveries.check(Backend::Mongodb.max_gap_after_election(TTL), &mut outcome);
    workers.finish("MongoDB: the primary is cut off", options.times, &mut outcome).await?;
    Ok(outcome)
}
