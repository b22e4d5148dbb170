//! A process that holds the lock is frozen for longer than the ttl. Meanwhile another client gets
//! the lock and keeps it. The first check after the thaw must report the loss before any I/O.

use std::time::Duration;

use anyhow::{Result, bail};
use fencelock::{Client, LockOptions};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::samples::Samples;
use fencelock_testkit::redis::RedisServer;
use futures_util::future::try_join_all;

use crate::outcome::Outcome;
use crate::roles::{Event, Instruction};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Times that a holder is frozen
    #[arg(long, default_value_t = 20)]
    times: u32,
    /// Number of holders that are frozen at the same time
    #[arg(long, default_value_t = 5)]
    parallel: u32,
}

const TTL: Duration = ms(1000);
const FREEZE_DURATION: Duration = ms(2500);

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = RedisServer::start();
    let each = options.times.div_ceil(options.parallel);
    let series = (0..options.parallel).map(|i| run_series(server.url(), format!("held-{i}"), each));
    let mut outcome = Outcome::default();
    let mut blocked = Samples::default();
    for (series_outcome, waits) in try_join_all(series).await? {
        outcome.violations.extend(series_outcome.violations);
        waits.into_iter().for_each(|wait| blocked.push(wait));
    }
    outcome.report("holders frozen", blocked.len());
    outcome.report("from the freeze to the next grant", blocked.summary("ms"));
    let fault = "Redis: a holder is paused for longer than its ttl";
    outcome.publish(fault, blocked.len() as u32, blocked.len() * 2, Some(blocked.max()));
    Ok(outcome)
}

/// Freezes one holder again and again. Also returns the milliseconds until each next grant.
async fn run_series(url: String, name: String, times: u32) -> Result<(Outcome, Vec<f64>)> {
    let mut outcome = Outcome::default();
    let mut blocked = Vec::new();
    let mut agent = Agent::start(&["holder", &url, &name, &TTL.as_millis().to_string()])?;
    agent.wait_until_ready().await?;
    let client = Client::connect(&url).await?;
    let lock = client.lock_with(&name, LockOptions::new().ttl(TTL))?;
    for _ in 0..times {
        agent.send(&Instruction::Acquire).await?;
        let Event::Acquired { token } = agent.receive(ms(10_000)).await? else {
            bail!("the holder did not acquire the lock")
        };
        tokio::time::sleep(ms(fastrand::u64(20..500))).await;
        agent.freeze()?;
        let frozen_at = now();
        let lease = lock.acquire().await?;
        blocked.push(ms_between(frozen_at, now()));
        tokio::time::sleep(FREEZE_DURATION.saturating_sub(ms(ms_between(frozen_at, now()) as u64)))
            .await;
        agent.thaw()?;
        let Event::Thawed { gap_ms, held, lost, release } = agent.receive(ms(10_000)).await? else {
            bail!("the holder did not check its lease")
        };
        outcome.check(!held && lost, || {
            format!("first check after {gap_ms} ms: held={held} lost={lost}")
        });
        outcome.check(release.code == "LOST", || {
            format!("the old holder's release returned {release:?}")
        });
        outcome.check_held("the new holder", &lease);
        outcome.check(lease.token().get() > token, || "the token did not increase".into());
        let released = lease.release().await;
        outcome.check(released.is_ok(), || format!("the new holder's release: {released:?}"));
    }
    let longest = blocked.iter().copied().fold(0.0, f64::max);
    outcome.check(longest <= TTL.as_millis() as f64 + 1000.0, || {
        format!("a frozen holder blocked for {longest:.0} ms, more than ttl + 1 s")
    });
    Ok((outcome, blocked))
}
