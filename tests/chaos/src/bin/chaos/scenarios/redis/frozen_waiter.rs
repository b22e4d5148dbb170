//! A process that waits for the lock is frozen. The lock is handed over to it, but the grant
//! expires unclaimed and the next waiter gets the lock. Then the process is thawed and reads its
//! outdated grant. There must never be two holders.

use std::time::Duration;

use anyhow::{Result, bail};
use fencelock::{Client, Lease, Lock, LockOptions};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::records::{LeaseRecord, misordered_tokens, overlaps};
use fencelock_testkit::redis::RedisServer;
use futures_util::future::try_join_all;

use crate::outcome::Outcome;
use crate::roles::{Event, Instruction};
use crate::scenarios::wait_for_queue_length;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Times that a waiter is thawed after it was skipped
    #[arg(long, default_value_t = 20)]
    times: u32,
    /// Times that a waiter is thawed at a random moment around the end of its grant
    #[arg(long, default_value_t = 40)]
    times_at_expiry: u32,
    /// Number of waiters that are frozen at the same time
    #[arg(long, default_value_t = 5)]
    parallel: u32,
}

const TTL: Duration = ms(1000);

#[derive(Default)]
struct Tally {
    skipped: u32,
    claimed: u32,
    outcome: Outcome,
}

/// The moment at which the waiter is thawed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Thaw {
    /// After the next waiter has got the lock.
    AfterSkip,
    /// Shortly before or after the grant expires.
    AtExpiry,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = RedisServer::start();
    let each = |times: u32| times.div_ceil(options.parallel);
    let (after_skip, at_expiry) = (each(options.times), each(options.times_at_expiry));
    let series = (0..options.parallel).map(|i| {
        run_series(server.url(), format!("waited-{i}"), after_skip, at_expiry, i % 2 == 1)
    });
    let mut outcome = Outcome::default();
    let (mut skipped, mut claimed) = (0, 0);
    for tally in try_join_all(series).await? {
        skipped += tally.skipped;
        claimed += tally.claimed;
        outcome.violations.extend(tally.outcome.violations);
    }
    outcome.report("thawed after the next waiter got the lock", skipped);
    outcome.report("thawed in time to claim the lock", claimed);
    outcome.check(skipped >= options.times, || "too few waiters were skipped".into());
    let grants = (skipped * 2 + claimed) as usize;
    outcome.publish("Redis: a waiting program is paused", skipped + claimed, grants, None);
    Ok(outcome)
}

async fn run_series(
    url: String,
    name: String,
    after_skip: u32,
    at_expiry: u32,
    threads: bool,
) -> Result<Tally> {
    let mut arguments = vec!["waiter", &url, &name, "1000", "60"];
    if threads {
        arguments.push("--threads");
    }
    let mut agent = Agent::start(&arguments)?;
    agent.wait_until_ready().await?;
    let options = || LockOptions::new().ttl(TTL);
    let first = Client::connect(&url).await?.lock_with(&name, options())?;
    let next_client = Client::connect(&url).await?;
    let next = next_client.lock_with(&name, options())?;
    let mut tally = Tally::default();
    let thaws =
        (0..after_skip).map(|_| Thaw::AfterSkip).chain((0..at_expiry).map(|_| Thaw::AtExpiry));
    for thaw in thaws {
        freeze_once(&mut agent, &next_client, &first, &next, thaw, &mut tally).await?;
    }
    Ok(tally)
}

async fn freeze_once(
    agent: &mut Agent,
    client: &Client,
    first: &Lock,
    next: &Lock,
    thaw: Thaw,
    tally: &mut Tally,
) -> Result<()> {
    let lease = first.acquire().await?;
    agent.send(&Instruction::Acquire).await?;
    wait_for_queue_length(client, next.name(), 1).await?;
    let waiting = next.clone();
    let requested = now();
    let next = tokio::spawn(async move {
        let lease = waiting.acquire().await?;
        let acquired = now();
        anyhow::Ok((lease, acquired))
    });
    wait_for_queue_length(client, first.name(), 2).await?;
    // Freezes the waiter at a random moment between two polls.
    tokio::time::sleep(ms(fastrand::u64(0..330))).await;
    agent.freeze()?;
    lease.release().await?;
    let released = now();

    // The next waiter holds the lock for a while, so that an overlap would show.
    let release_after = async move |(lease, acquired): (Lease, u64), hold_ms| {
        tokio::time::sleep(ms(hold_ms)).await;
        let held = lease.check();
        let ended = now();
        lease.release().await?;
        anyhow::Ok((LeaseRecord::new(&lease, requested, acquired, ended), held))
    };
    let (next_record, held) = match thaw {
        Thaw::AfterSkip => {
            let grant = next.await??;
            tokio::time::sleep(ms(fastrand::u64(0..300))).await;
            agent.thaw()?;
            release_after(grant, 400).await?
        }
        Thaw::AtExpiry => {
            let holding = tokio::spawn(async move { release_after(next.await??, 200).await });
            tokio::time::sleep(ms(fastrand::u64(500..1100))).await;
            agent.thaw()?;
            holding.await??
        }
    };
    let Event::Released { record: agent_record, release } = agent.receive(ms(20_000)).await? else {
        bail!("the waiter reported no lease")
    };
    if agent_record.token > next_record.token {
        tally.skipped += 1
    } else {
        tally.claimed += 1
    }
    let outcome = &mut tally.outcome;
    outcome.check(held.is_ok(), || format!("the next waiter lost its lease: {held:?}"));
    outcome.check(release.code == "OK" || agent_record.ended == agent_record.acquired, || {
        format!("the thawed waiter's release returned {release:?}")
    });
    let delay_ms = ms_between(released, next_record.acquired);
    if agent_record.token > next_record.token {
        outcome.check(delay_ms <= TTL.as_millis() as f64 + 1000.0, || {
            format!("a frozen waiter blocked for {delay_ms:.0} ms")
        });
    }
    let records: &mut [LeaseRecord] = &mut [next_record, agent_record];
    outcome.violations.extend(overlaps(records));
    outcome.violations.extend(misordered_tokens(records));
    Ok(())
}
