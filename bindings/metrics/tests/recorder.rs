//! Tests the output of a recorder.

// A panic in a helper function fails the test, as it should.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::time::{Duration, Instant};

use fencelock::Client;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Adds the recorder's new values to `found`: every new sample, and the latest value of other
/// metrics.
fn read(snapshotter: &Snapshotter, found: &mut HashMap<String, Vec<f64>>) {
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let labels: Vec<_> = key.key().labels().map(|label| label.value()).collect();
        let numbers =
            found.entry(format!("{} {}", key.key().name(), labels.join(" "))).or_default();
        match value {
            DebugValue::Histogram(spans) => numbers.extend(spans.iter().map(|span| span.0)),
            DebugValue::Gauge(value) => *numbers = vec![value.0],
            DebugValue::Counter(value) => *numbers = vec![value as f64],
        }
    }
}

#[tokio::test]
async fn the_stats_reach_the_recorder_and_each_sample_counts_once() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    recorder.install().unwrap();
    let client = Client::connect("memory:").await.unwrap();
    fencelock_metrics::install(&client).unwrap();
    let before_grant = Instant::now();
    let lease = client.lock("orders/42").unwrap().acquire().await.unwrap();
    // The lease outlives the close, so the export must too.
    client.close().await;
    let mut found = HashMap::new();
    let start = Instant::now();
    while found.get("fencelock.leases orders") != Some(&vec![1.0]) {
        assert!(start.elapsed().as_secs() < 60, "does the recorder use another `metrics`?");
        tokio::time::sleep(Duration::from_millis(100)).await;
        read(&snapshotter, &mut found);
    }
    let age =
        |found: &HashMap<String, Vec<f64>>| found.get("fencelock.oldest_lease_age orders").cloned();
    while age(&found) <= Some(vec![0.0]) {
        assert!(start.elapsed().as_secs() < 60, "{found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        read(&snapshotter, &mut found);
    }
    assert!(age(&found) <= Some(vec![before_grant.elapsed().as_secs_f64()]), "{found:?}");
    lease.release().await.unwrap();
    // The wait was recorded before. It must not be recorded again.
    while found["fencelock.use_time orders"].is_empty() || age(&found) != Some(vec![0.0]) {
        assert!(start.elapsed().as_secs() < 120, "{found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
        read(&snapshotter, &mut found);
    }
    assert_eq!(found["fencelock.wait_time orders acquired"].len(), 1, "{found:?}");
    assert_eq!(found["fencelock.use_time orders"].len(), 1, "{found:?}");
    assert_eq!(found["fencelock.lost orders expired"], [0.0]);
    assert_eq!(found["fencelock.pending_requests orders"], [0.0]);
    assert_eq!(found["fencelock.renewal.failures orders"], [0.0]);
    assert_eq!(found["fencelock.unprotected failover"], [0.0]);
    assert_eq!(found["fencelock.paused_time "], [0.0]);
}
