//! Checks that finished acquires leave nothing on the server (G7).

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock_chaos::clock::ms;
use fencelock_testkit::redis::keys;
use redis::aio::MultiplexedConnection;
use zookeeper_client as zk;

use crate::outcome::Outcome;

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
/// The name of a ZooKeeper child that a scenario may add to a lock, and that isn't a leftover.
pub(super) const PLACEHOLDER_NODE: &str = "placeholder";

/// Checks that only token records and empty queues remain in Redis, and that all keys expire.
pub(super) async fn check_redis(
    connection: &mut MultiplexedConnection,
    outcome: &mut Outcome,
) -> Result<()> {
    wait_until_clean(async || redis_leftovers(connection).await, outcome).await?;
    for key in keys(connection).await? {
        let ttl: i64 = redis::cmd("PTTL").arg(&key).query_async(connection).await?;
        outcome.check(ttl != -1, || format!("the key {key} never expires"));
    }
    Ok(())
}

/// Checks that the nodes of these locks lose all their children, and get no new ones.
pub(super) async fn check_zookeeper(
    session: &zk::Client,
    names: &[String],
    outcome: &mut Outcome,
) -> Result<()> {
    wait_until_clean(async || zookeeper_leftovers(session, names).await, outcome).await?;
    tokio::time::sleep(ms(1_000)).await;
    let late = zookeeper_leftovers(session, names).await?;
    outcome.check(late.is_empty(), || format!("nodes 1 s after the cleanup: {late:?}"));
    Ok(())
}

async fn wait_until_clean(
    mut list: impl AsyncFnMut() -> Result<Vec<String>>,
    outcome: &mut Outcome,
) -> Result<()> {
    let start = Instant::now();
    let mut leftovers = list().await?;
    while !leftovers.is_empty() && start.elapsed() < CLEANUP_TIMEOUT {
        tokio::time::sleep(ms(10)).await;
        leftovers = list().await?;
    }
    outcome.report("the server was clean after", format!("{:.0?}", start.elapsed()));
    outcome
        .check(leftovers.is_empty(), || format!("left after {CLEANUP_TIMEOUT:?}: {leftovers:?}"));
    Ok(())
}

/// Returns all keys except token records, and queues that only contain tombstones.
pub(super) async fn redis_leftovers(connection: &mut MultiplexedConnection) -> Result<Vec<String>> {
    let mut leftovers = Vec::new();
    for key in keys(connection).await? {
        let mut count_waiters = redis::cmd("ZCOUNT");
        count_waiters.arg(&key).arg(0).arg(10_000_000_000_000_000_u64);
        let may_stay = key.contains("~fl1:t:")
            || key.contains("~fl1:q:") && count_waiters.query_async::<u64>(connection).await? == 0;
        if !may_stay {
            leftovers.push(key);
        }
    }
    Ok(leftovers)
}

async fn zookeeper_leftovers(session: &zk::Client, names: &[String]) -> Result<Vec<String>> {
    let mut leftovers = Vec::new();
    for name in names {
        match session.list_children(&format!("/fencelock/{name}")).await {
            Ok(children) => {
                leftovers.extend(children.into_iter().filter(|c| c != PLACEHOLDER_NODE))
            }
            // The servers have removed the empty container.
            Err(zk::Error::NoNode) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(leftovers)
}
