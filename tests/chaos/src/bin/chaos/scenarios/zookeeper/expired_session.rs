//! A session expires because no data of its client gets through. A holder must find out before the
//! next grant. A waiter must queue again or fail.

use std::time::Duration;

use anyhow::{Context, Result};
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::samples::Samples;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;
use futures_util::future::try_join_all;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::takeover::{SafetyMargins, Takeover};
use crate::outcome::Outcome;
use crate::scenarios::wait_for_queue_length;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of sessions that expire while they hold the lock, and again while they wait
    #[arg(long, default_value_t = 50)]
    times: u32,
    /// Number of sessions that expire at the same time
    #[arg(long, default_value_t = 10)]
    parallel: u32,
}

const TTL: Duration = ms(2_000);
const HANG_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Default)]
struct Tally {
    margins: SafetyMargins,
    /// Times from the repair of the network until the waiter was queued again, in ms.
    queued_again: Vec<f64>,
    failed: u32,
    outcome: Outcome,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let ensemble = block_in_place(ZooKeeperEnsemble::start);
    let each = options.times.div_ceil(options.parallel);
    let series = (0..options.parallel).map(|i| {
        // The clients connect to the followers and the leader in turn.
        let port = ensemble.members[i as usize % ensemble.members.len()].port();
        run_series(ensemble.url(), port, format!("expired-{i}"), each)
    });
    let mut all = Tally::default();
    for tally in try_join_all(series).await? {
        all.margins.merge(tally.margins);
        all.queued_again.extend(tally.queued_again);
        all.failed += tally.failed;
        all.outcome.violations.extend(tally.outcome.violations);
    }
    let Tally { margins, queued_again, failed, mut outcome } = all;
    margins.check("expired while it held", &mut outcome);
    outcome.report(
        "expired while it waited: queued again, failed",
        format!("{}, {failed}", queued_again.len()),
    );
    let requeue_times = Samples::from_iter(queued_again);
    outcome.report("from the repair to the new queue entry", requeue_times.summary("ms"));
    Ok(outcome)
}

async fn run_series(url: String, port: u16, name: String, times: u32) -> Result<Tally> {
    let proxy = Proxy::to(port);
    let proxied = Client::connect(&format!("zookeeper://{}/", proxy.host())).await?;
    let direct = Client::connect(&url).await?;
    let options = || LockOptions::new().ttl(TTL);
    let (holder, next) =
        (proxied.lock_with(&name, options())?, direct.lock_with(&name, options())?);
    let mut tally = Tally::default();
    for _ in 0..times {
        let takeover = Takeover::start(&holder, &next).await?;
        wait_for_queue_length(&direct, &name, 1).await?;
        tokio::time::sleep(ms(fastrand::u64(0..1_000))).await;
        discard_all(&proxy);
        let finished = takeover.finish(&mut tally.margins).await;
        proxy.heal();
        finished?;

        let lease = timeout(HANG_TIMEOUT, next.acquire())
            .await
            .context("the direct client's acquire")??;
        let lock = holder.clone();
        let mut waiter = tokio::spawn(async move { lock.acquire().await });
        wait_for_queue_length(&direct, &name, 1).await?;
        tokio::time::sleep(ms(fastrand::u64(0..1_000))).await;
        discard_all(&proxy);
        wait_for_queue_length(&direct, &name, 0).await?;
        proxy.heal();
        let repaired = now();
        tokio::select! {
            queued = wait_for_queue_length(&direct, &name, 1) => {
                queued?;
                tally.queued_again.push(ms_between(repaired, now()));
            }
            result = &mut waiter => {
                tally.failed += 1;
                let error = result?.err();
                let code = error.as_ref().map(|error| error.kind().code());
                tally.outcome.check(code == Some("UNAVAILABLE"), || {
                    format!("the waiter got {error:?} while another client held the lock")
                });
                lease.release().await?;
                continue;
            }
        }
        tally
            .outcome
            .check(!waiter.is_finished(), || "granted while another client held the lock".into());
        tally.outcome.check_held("the direct client", &lease);
        lease.release().await?;
        let lease = timeout(HANG_TIMEOUT, waiter)
            .await
            .context("never granted after it queued again")??;
        lease?.release().await?;
    }
    Ok(tally)
}

/// Drops all data in both directions, so that neither side notices.
fn discard_all(proxy: &Proxy) {
    proxy.inject(Direction::Requests, Fault::Discard);
    proxy.inject(Direction::Replies, Fault::Discard);
}
