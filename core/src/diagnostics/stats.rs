//! A client's statistics, such as wait times and hold times.

use std::collections::BTreeMap;
use std::time::Duration;

/// The upper bounds of the histogram buckets, in milliseconds. A final, unbounded bucket follows
/// them.
pub(crate) const BUCKET_BOUNDS_MS: [u64; 17] = [
    1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000,
    1_800_000,
];

/// The statistics for one group of locks since the client connected; see
/// [`Client::stats`](crate::Client::stats).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The [`group`](crate::LockOptions::group) option, which defaults to the lock name up to its
    /// first `/` or `:`.
    pub group: String,
    /// The wait times by outcome: `acquired`, `timeout`, `cancelled` or `unavailable`.
    ///
    /// `unavailable` includes all other errors. A `try_acquire` that doesn't get the lock counts as
    /// a `timeout`.
    pub wait_time: BTreeMap<&'static str, Histogram>,
    /// The hold times of all leases that have ended.
    pub use_time: Histogram,
    /// The current number of waiters.
    pub waiting: u64,
    /// The number of leases held now.
    pub held: u64,
    /// The number of leases that expired while held, because they weren't renewed in time or
    /// reached `max_hold`.
    pub expired: u64,
    /// The number of leases that the backend ended early.
    pub revoked: u64,
    /// The number of failed renewals. On ZooKeeper, a broken connection counts once for each lease.
    pub renewal_failures: u64,
    /// Tells for each protection if it is off now, because the server or the user lacks a command:
    /// `failover`, `restart`, `notice` and `handover`. All groups of a client have the same values.
    pub unprotected: BTreeMap<&'static str, bool>,
    /// The time in which the client's grants paused for safety, as after a restart of Redis.
    /// Concurrent waits count once, and all groups of a client have the same value.
    pub paused_time: Duration,
    /// The age of the oldest lease, or zero without one. It keeps rising if a holder hangs. A lost
    /// lease counts too while the client still renews its key, as after a restart of Redis.
    pub oldest_lease_age: Duration,
}

/// A protection that needs a command without which locks still work.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Protection {
    /// A grant waits for a replica.
    Failover,
    /// Holders go first after a restart, and keep rivals out after an eviction.
    Restart,
    /// A holder finds out about a deleted lock at once.
    Notice,
    /// A message wakes the next waiter.
    Handover,
}

impl Protection {
    pub(crate) const ALL: [Self; 4] = [Self::Failover, Self::Restart, Self::Notice, Self::Handover];

    pub(crate) fn label(self) -> &'static str {
        ["failover", "restart", "notice", "handover"][self as usize]
    }
}

/// A histogram of durations.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Histogram {
    /// The buckets, in ascending order.
    pub buckets: Vec<Bucket>,
}

/// One bucket of a [`Histogram`].
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Bucket {
    /// The inclusive upper bound. `None` for the last bucket.
    pub up_to: Option<Duration>,
    /// The number of recorded durations in this bucket.
    pub count: u64,
    /// The sum of the recorded durations in this bucket.
    pub sum: Duration,
}

impl Histogram {
    /// Returns the buckets' upper bounds, which are the same in all histograms. For bindings.
    #[doc(hidden)]
    pub fn bounds() -> impl Iterator<Item = Duration> {
        BUCKET_BOUNDS_MS.into_iter().map(Duration::from_millis)
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.count).sum()
    }

    /// Returns the sum of all recorded durations.
    pub fn sum(&self) -> Duration {
        self.buckets.iter().map(|bucket| bucket.sum).sum()
    }
}
