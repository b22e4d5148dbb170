//! Exports the stats of a [`Client`] to the [`metrics`] crate's recorder, and so to Prometheus
//! and others.
//!
//! This crate uses `metrics` 0.25. An exporter on another version gets nothing, because each
//! version has its own recorder. `cargo tree -i metrics` fails if your program has several.
//!
//! ```
//! # async fn run() -> fencelock::Result<()> {
//! let client = fencelock::Client::connect("memory:").await?;
//! fencelock_metrics::install(&client)?;
//! # Ok(())
//! # }
//! ```

use std::collections::HashMap;
use std::time::Duration;

use fencelock::engine::Engine;
use fencelock::{Client, Histogram, Result, Stats};
use metrics::{counter, gauge, histogram};

const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Exports the stats of the client to the recorder once a second, until you have closed the client
/// and its last lease has ended.
///
/// Install the recorder first. The metrics are `fencelock.wait_time` and `fencelock.use_time` in
/// seconds, `fencelock.pending_requests`, `fencelock.leases`, `fencelock.oldest_lease_age` in
/// seconds, `fencelock.lost`, `fencelock.renewal.failures`, `fencelock.unprotected` and
/// `fencelock.paused_time`. The last one counts whole seconds, because the counters of `metrics`
/// are integers.
///
/// # Errors
///
/// Returns `Internal` if the system can't start a thread.
pub fn install(client: &Client) -> Result<()> {
    let client = client.clone();
    Engine::current()?.spawn(async move {
        let mut exporter = Exporter::default();
        loop {
            // Read this first, so that the last round records the final stats.
            let is_closed = client.is_closed();
            let groups = client.stats();
            groups.iter().for_each(|stats| exporter.record(stats));
            groups.first().into_iter().for_each(record_client);
            if is_closed && groups.iter().all(|it| it.held == 0 && it.oldest_lease_age.is_zero()) {
                return;
            }
            tokio::time::sleep(EXPORT_INTERVAL).await;
        }
    });
    Ok(())
}

/// Records the values that all groups of a client share.
fn record_client(stats: &Stats) {
    for (protection, is_off) in &stats.unprotected {
        gauge!("fencelock.unprotected", "protection" => *protection).set(u8::from(*is_off));
    }
    counter!("fencelock.paused_time").absolute(stats.paused_time.as_secs());
}

/// Remembers the count and sum that each bucket had at the last export, by group and outcome.
#[derive(Default)]
struct Exporter(HashMap<(String, &'static str), Vec<(u64, Duration)>>);

impl Exporter {
    fn record(&mut self, stats: &Stats) {
        let group = || stats.group.clone();
        for (outcome, time) in &stats.wait_time {
            let recorder =
                histogram!("fencelock.wait_time", "group" => group(), "outcome" => *outcome);
            self.add(stats, outcome, time, &recorder);
        }
        let recorder = histogram!("fencelock.use_time", "group" => group());
        self.add(stats, "", &stats.use_time, &recorder);
        gauge!("fencelock.pending_requests", "group" => group()).set(stats.waiting as f64);
        gauge!("fencelock.leases", "group" => group()).set(stats.held as f64);
        gauge!("fencelock.oldest_lease_age", "group" => group()).set(stats.oldest_lease_age);
        for (reason, lost) in [("expired", stats.expired), ("revoked", stats.revoked)] {
            counter!("fencelock.lost", "group" => group(), "reason" => reason).absolute(lost);
        }
        counter!("fencelock.renewal.failures", "group" => group()).absolute(stats.renewal_failures);
    }

    /// Records the new samples of each bucket, each with their average duration.
    fn add(
        &mut self,
        stats: &Stats,
        outcome: &'static str,
        time: &Histogram,
        recorder: &metrics::Histogram,
    ) {
        let exported = self.0.entry((stats.group.clone(), outcome)).or_default();
        exported.resize(time.buckets.len(), (0, Duration::ZERO));
        for ((count, sum), bucket) in exported.iter_mut().zip(&time.buckets) {
            let new_count = bucket.count - *count;
            if new_count > 0 {
                let average = (bucket.sum - *sum).as_secs_f64() / new_count as f64;
                recorder.record_many(average, new_count as usize);
            }
            (*count, *sum) = (bucket.count, bucket.sum);
        }
    }
}
