//! Checks that finished acquires leave nothing on the server (G7).

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock_chaos::clock::ms;
use fencelock_testkit::redis::keys;
use redis::aio::MultiplexedConnection;

use crate::outcome::Outcome;

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks that only token records and empty queues remain in Redis, and that all keys expire.
pub(super) async fn check_redis(
    connection: &mut MultiplexedConnection,
    outcome: &mut Outcome,
) -> Result<()> {
    let start = Instant::now();
    let mut leftovers = redis_leftovers(connection).await?;
    while !leftovers.is_empty() && start.elapsed() < CLEANUP_TIMEOUT {
        tokio::time::sleep(ms(10)).await;
        leftovers = redis_leftovers(connection).await?;
    }
    outcome.report("the server was clean after", format!("{:.0?}", start.elapsed()));
    outcome
        .check(leftovers.is_empty(), || format!("left after {CLEANUP_TIMEOUT:?}: {leftovers:?}"));
    for key in keys(connection).await? {
        let ttl: i64 = redis::cmd("PTTL").arg(&key).query_async(connection).await?;
        outcome.check(ttl != -1, || format!("the key {key} never expires"));
    }
    Ok(())
}

/// Returns all keys except token records, and queues that only contain tombstones.
async fn redis_leftovers(connection: &mut MultiplexedConnection) -> Result<Vec<String>> {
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
