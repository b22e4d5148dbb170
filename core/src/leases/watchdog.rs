//! Renews all leases of a client from one task, in batches, and cleans up after lost ones.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::held_lease::HeldLease;
use super::registry::{Answers, Failure, Registry, Round};
use crate::backend::Backend;
use crate::error::Error;
use crate::protocol::messages::Renewal;
use crate::runtime::clock::{Alarm, Instant, with_timeout};

/// Large enough to make the time of a round trip negligible. Small enough for a server to answer in
/// time.
const LARGEST_BATCH: usize = 2_000;

type Batch = Pin<Box<dyn Future<Output = Option<Answers>> + Send>>;

/// Runs the watchdog until [`Registry::stop`] ends it.
pub(super) async fn run(
    registry: Arc<Registry>,
    backend: Arc<dyn Backend>,
    mut alarm: Alarm,
    request_timeout: Duration,
) {
    let mut batches: FuturesUnordered<Batch> = FuturesUnordered::new();
    loop {
        let next = {
            let mut entries = registry.entries();
            if entries.is_stopped {
                return;
            }
            entries.set_alarm(Instant::now())
        };
        tokio::select! {
            alarmed = alarm.until(next) => if let Err(error) = alarmed {
                tracing::error!(%error, "the timer of the watchdog failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            },
            () = registry.bell.notified() => {}
            Some(answers) = batches.next() => if let Some(answers) = answers {
                let failures = registry.entries().judge(answers, Instant::now());
                failures.iter().for_each(log_failure);
            },
        }
        let work = registry.entries().collect(Instant::now());
        for due in by_shard(&*backend, work.renew) {
            batches.push(renew(&*backend, due, request_timeout));
        }
        for held in work.lost {
            log_loss(&held);
            batches.push(clean_up(&*backend, &held, request_timeout));
        }
    }
}

/// Ends the watchdog of a client that closes.
///
/// It logs the latest losses first, because the process may be about to exit. Call it on the
/// engine's thread, where the watchdog runs.
pub(super) fn finish(registry: &Registry) {
    let work = registry.entries().collect(Instant::now());
    work.lost.iter().for_each(|held| log_loss(held));
    registry.stop();
}

fn log_loss(held: &HeldLease) {
    tracing::warn!(lock = %held.waiter.name, token = held.token.get(), "lease lost");
}

fn log_failure(failure: &Failure) {
    let Failure { held, left, error } = failure;
    held.renewal_failed();
    tracing::warn!(
        lock = %held.waiter.name, left_ms = left.as_millis() as u64, %error,
        "renewal failed; it is tried again until the deadline"
    );
}

/// Splits renewals into batches, each for one shard.
///
/// The backend answers a batch as a whole. With separate batches, a silent shard doesn't delay the
/// leases of the others.
fn by_shard(backend: &dyn Backend, due: Vec<(Renewal, Round)>) -> Vec<Vec<(Renewal, Round)>> {
    let mut shards: Vec<(usize, Vec<(Renewal, Round)>)> = Vec::new();
    for renewal in due {
        let shard = backend.shard(&renewal.0.waiter.name);
        let has_room =
            |(known, batch): &&mut (usize, Vec<_>)| *known == shard && batch.len() < LARGEST_BATCH;
        match shards.iter_mut().find(has_room) {
            Some((_, batch)) => batch.push(renewal),
            None => shards.push((shard, vec![renewal])),
        }
    }
    shards.into_iter().map(|(_, batch)| batch).collect()
}

fn renew(backend: &dyn Backend, due: Vec<(Renewal, Round)>, limit: Duration) -> Batch {
    let (renewals, rounds) = due.into_iter().unzip();
    let sent = Instant::now();
    let request = backend.renew(renewals);
    Box::pin(async move {
        let results =
            with_timeout(limit, request).await.unwrap_or_else(|| Err(Error::no_reply(limit)));
        Some(Answers { sent, rounds, results })
    })
}

/// Releases a lost lease once, so that waiters needn't wait for its ttl.
fn clean_up(backend: &dyn Backend, held: &HeldLease, limit: Duration) -> Batch {
    let request = backend.release(&held.waiter, Some(held.token), held.unanswered);
    Box::pin(async move {
        let _ = with_timeout(limit, request).await;
        None
    })
}
