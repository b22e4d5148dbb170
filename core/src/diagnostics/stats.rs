//! The statistics of one client: how long waiters waited for locks and held them.

use std::collections::BTreeMap;
use std::time::Duration;

/// The upper bounds of the buckets in milliseconds. One more bucket has no bound.
pub(crate) const BUCKET_BOUNDS_MS: [u64; 17] = [
    1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000,
    1_800_000,
];

/// The statistics of the locks of one group, since the client connected; see
/// [`Client::stats`](crate::Client::stats).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The group: the option [`group`](crate::LockOptions::group), or the names up to their last
    /// `/`.
    pub group: String,
    /// The durations of waits, by their outcome: `acquired`, `timeout`, `cancelled` or
    /// `unavailable`.
    ///
    /// `unavailable` includes all other errors. A single attempt that finds the lock taken is a
    /// `timeout`.
    pub wait_time: BTreeMap<&'static str, Histogram>,
    /// The hold times of all leases that have ended.
    pub use_time: Histogram,
    /// The current number of waiters.
    pub waiting: u64,
    /// The number of leases held now.
    pub held: u64,
    /// The number of leases lost at their deadline: no renewal succeeded in time, or they reached
    /// `max_hold` or a fixed ttl.
    pub expired: u64,
    /// The number of leases that the backend ended early.
    pub revoked: u64,
    /// The number of failed renewals. The watchdog retries each of them.
    pub renewal_failures: u64,
}

/// Durations, sorted into buckets.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Histogram {
    /// The buckets, the shortest durations first.
    pub buckets: Vec<Bucket>,
}

/// The durations between two bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Bucket {
    /// The longest duration in this bucket. `None` for the last bucket.
    pub up_to: Option<Duration>,
    /// The number of durations.
    pub count: u64,
    /// The sum of these durations.
    pub sum: Duration,
}

impl Histogram {
    /// Returns the bounds between the buckets. They are the same in all histograms. For bindings.
    #[doc(hidden)]
    pub fn bounds() -> impl Iterator<Item = Duration> {
        BUCKET_BOUNDS_MS.into_iter().map(Duration::from_millis)
    }

    /// Returns the number of all durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.count).sum()
    }

    /// Returns the sum of all durations.
    pub fn sum(&self) -> Duration {
        self.buckets.iter().map(|bucket| bucket.sum).sum()
    }
}
