//! Random faults of every kind. The primary is frozen for a while, steps down, or is killed and
//! restarted. Or both secondaries are frozen, so that no write gets a majority.

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock_chaos::clock::{ms, now};
use fencelock_testkit::mongodb::MongoReplicaSet;
use tokio::task::block_in_place;

use crate::deployment::Backend;
use crate::outcome::Outcome;
use crate::workers::{Recoveries, Workers};

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 90)]
    seconds: u64,
    #[arg(long, default_value_t = 8)]
    processes: usize,
}

const TTL: Duration = ms(3_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    FreezePrimary,
    StepDown,
    KillPrimary,
    FreezeSecondaries,
}

const FAULTS: [Fault; 4] =
    [Fault::FreezePrimary, Fault::StepDown, Fault::KillPrimary, Fault::FreezeSecondaries];

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let mut set = block_in_place(MongoReplicaSet::start);
    let workers = Workers::start(&set.url(), "contended", TTL, options.processes).await?;
    let mut recoveries = Recoveries::default();
    let mut faults = Vec::new();
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(options.seconds) {
        tokio::time::sleep(ms(fastrand::u64(50..1_500))).await;
        // The first faults come in turn, so that each kind happens in every run.
        let fault = *FAULTS.get(faults.len()).unwrap_or(&FAULTS[fastrand::usize(..FAULTS.len())]);
        faults.push(fault);
        let primary = block_in_place(|| set.primary());
        let injected = now();
        match fault {
            Fault::FreezePrimary => {
                set.members[primary].freeze();
                tokio::time::sleep(ms(fastrand::u64(300..5_000))).await;
                set.members[primary].thaw();
            }
            Fault::StepDown => {
                // The primary rejects this if no secondary has caught up. That doesn't matter here.
                let command = mongodb::bson::doc! { "replSetStepDown": 3, "force": true };
                let _ = block_in_place(|| set.members[primary].try_admin(command));
            }
            Fault::KillPrimary => {
                set.members[primary].kill();
                tokio::time::sleep(ms(fastrand::u64(0..2_500))).await;
                block_in_place(|| set.members[primary].restart());
            }
            Fault::FreezeSecondaries => {
                let others: Vec<usize> = (0..set.members.len()).filter(|n| *n != primary).collect();
                others.iter().for_each(|n| set.members[*n].freeze());
                tokio::time::sleep(ms(fastrand::u64(300..5_000))).await;
                others.iter().for_each(|n| set.members[*n].thaw());
            }
        }
        block_in_place(|| set.wait_until_healthy());
        let recovered = now();
        let grant = workers.wait_for_grants(recovered, 2).await?;
        recoveries.push(injected, recovered, grant);
    }
    let mut outcome = Outcome::default();
    for kind in FAULTS {
        outcome.report(format!("{kind:?}"), faults.iter().filter(|fault| **fault == kind).count());
    }
    recoveries.check(Backend::Mongodb.max_gap_after_election(TTL), &mut outcome);
    let fault = "MongoDB: members freeze, step down and die";
    workers.finish(fault, faults.len() as u32, &mut outcome).await?;
    Ok(outcome)
}
