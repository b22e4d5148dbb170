//! The holder's server is cut off from the others, or frozen. A cut-off follower still serves for
//! a while, and a cut-off leader still replies to requests that need no quorum. The holder must
//! find out about its loss before the next grant.

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;
use tokio::task::block_in_place;

use super::takeover::{SafetyMargins, Takeover};
use crate::outcome::Outcome;
use crate::scenarios::wait_for_queue_length;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Times that a follower is cut off or frozen, in turn
    #[arg(long, default_value_t = 20)]
    times: u32,
    /// Times that the leader is cut off
    #[arg(long, default_value_t = 6)]
    leader_times: u32,
}

const TTL: Duration = ms(2_000);

/// The fault of the holder's server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    FollowerCut,
    FollowerFrozen,
    LeaderCut,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let mut ensemble = block_in_place(ZooKeeperEnsemble::start);
    let mut outcome = Outcome::default();
    let [mut cut, mut frozen, mut leader] =
        [SafetyMargins::default(), SafetyMargins::default(), SafetyMargins::default()];
    for i in 0..options.times {
        if i % 2 == 0 {
            inject(&mut ensemble, Fault::FollowerCut, &mut cut).await?;
        } else {
            inject(&mut ensemble, Fault::FollowerFrozen, &mut frozen).await?;
        }
    }
    for _ in 0..options.leader_times {
        inject(&mut ensemble, Fault::LeaderCut, &mut leader).await?;
    }
    cut.check("follower cut off", &mut outcome);
    frozen.check("follower frozen", &mut outcome);
    leader.check("leader without quorum", &mut outcome);
    let times = options.times + options.leader_times;
    outcome.publish("ZooKeeper: the holder's server is cut off", times, times as usize * 2, None);
    Ok(outcome)
}

/// Injects one fault into the server of a holder, and lets a waiter on the other servers take over.
async fn inject(
    ensemble: &mut ZooKeeperEnsemble,
    fault: Fault,
    margins: &mut SafetyMargins,
) -> Result<()> {
    let leader = block_in_place(|| ensemble.leader());
    let victim = match fault {
        Fault::LeaderCut => leader,
        _ => {
            let followers = block_in_place(|| ensemble.followers());
            followers[fastrand::usize(0..followers.len())]
        }
    };
    let others = (0..ensemble.members.len()).filter(|n| *n != victim);
    let hosts: Vec<String> = others.map(|n| ensemble.members[n].host()).collect();
    let holder = connect(&ensemble.members[victim].url()).await?;
    let next = connect(&format!("zookeeper://{}/", hosts.join(","))).await?;
    let options = || LockOptions::new().ttl(TTL);
    let (first, second) = (holder.lock_with("cut", options())?, next.lock_with("cut", options())?);
    let takeover = Takeover::start(&first, &second).await?;
    wait_for_queue_length(&next, "cut", 1).await?;
    // The fault comes at a random moment between two heartbeats.
    tokio::time::sleep(ms(fastrand::u64(0..1_500))).await;
    if fault == Fault::FollowerFrozen {
        ensemble.members[victim].freeze();
    } else {
        ensemble.isolate(victim);
    }
    let finished = takeover.finish(margins).await;
    if fault == Fault::FollowerFrozen {
        ensemble.members[victim].thaw();
    } else {
        ensemble.network().heal();
    }
    block_in_place(|| ensemble.wait_until_healthy());
    drop((holder, next));
    finished
}

/// Connects, with retries, because a member that has just come back rejects sessions for a while.
async fn connect(url: &str) -> Result<Client> {
    let start = Instant::now();
    loop {
        match Client::connect(url).await {
            Ok(client) => return Ok(client),
            Err(error) if start.elapsed() > Duration::from_secs(30) => return Err(error.into()),
            Err(_) => tokio::time::sleep(ms(50)).await,
        }
    }
}
