//! The statistics of one client: how long waiters waited for locks and held them.
//!
//! A wait updates three counters, and a lease two. Everything else is calculated when you read the
//! statistics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::runtime::clock::Instant;

/// The upper bounds of the buckets in milliseconds. One more bucket has no bound.
const BOUNDS: [u64; 17] = [
    1, 2, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000, 60_000, 300_000,
    1_800_000,
];
/// More groups than any dashboard shows. All further groups count as [`OTHERS`].
const MOST_GROUPS: usize = 1_000;
const OTHERS: &str = "(others)";

/// The statistics of the locks of one group, since the client connected; see
/// [`Client::stats`](crate::Client::stats).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// The group: the option [`group`](crate::LockOptions::group), or the names up to their last
    /// `/`.
    pub group: String,
    /// The length of waits, by their outcome: `acquired`, `timeout`, `cancelled` or `unavailable`.
    ///
    /// `unavailable` includes all other errors. A single attempt that finds the lock taken is a
    /// `timeout`.
    pub wait_time: BTreeMap<&'static str, Histogram>,
    /// The time for which leases were held, of all leases that have ended.
    pub use_time: Histogram,
    /// The number of waiters that are waiting now.
    pub waiting: u64,
    /// The number of leases held now.
    pub held: u64,
    /// The number of leases lost at their deadline: no renewal came in time, or their time was
    /// limited.
    pub expired: u64,
    /// The number of leases that the backend ended early.
    pub revoked: u64,
    /// The number of failed renewals. Each of them is tried again.
    pub renewal_failures: u64,
}

/// Spans of time, sorted into buckets.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Histogram {
    /// The buckets, the shortest spans first.
    pub buckets: Vec<Bucket>,
}

/// The spans between two bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Bucket {
    /// The longest span in this bucket. `None` for the last bucket.
    pub up_to: Option<Duration>,
    /// The number of spans.
    pub count: u64,
    /// The total length of these spans.
    pub sum: Duration,
}

impl Histogram {
    /// Returns the bounds between the buckets. They are the same in all histograms. For bindings.
    #[doc(hidden)]
    pub fn bounds() -> impl Iterator<Item = Duration> {
        BOUNDS.into_iter().map(Duration::from_millis)
    }

    /// Returns the number of all spans.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.count).sum()
    }

    /// Returns the total length of all spans.
    pub fn sum(&self) -> Duration {
        self.buckets.iter().map(|bucket| bucket.sum).sum()
    }
}

/// The outcome of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acquired,
    Timeout,
    Cancelled,
    Unavailable,
}

const OUTCOMES: [&str; 4] = ["acquired", "timeout", "cancelled", "unavailable"];

impl From<&Error> for Outcome {
    fn from(error: &Error) -> Self {
        match error.kind() {
            ErrorKind::Timeout => Outcome::Timeout,
            ErrorKind::Cancelled => Outcome::Cancelled,
            _ => Outcome::Unavailable,
        }
    }
}

/// The reason for the loss of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Expired,
    Revoked,
}

/// The counters of one group.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    begun: AtomicU64,
    /// The lengths of waits, by [`Outcome`].
    waits: [Spans; 4],
    uses: Spans,
    lost: [AtomicU64; 2],
    renewal_failures: AtomicU64,
}

impl Counters {
    /// Counts a wait. It ends when the returned value is dropped.
    pub(crate) fn wait(&self, now: Instant) -> Waiting<'_> {
        add(&self.begun, 1);
        Waiting { numbers: self, since: now, ended: None }
    }

    /// Counts the end of a lease.
    pub(crate) fn used(&self, span: Duration) {
        self.uses.add(span);
    }

    pub(crate) fn lost(&self, how: Loss) {
        add(&self.lost[how as usize], 1);
    }

    pub(crate) fn renewal_failed(&self) {
        add(&self.renewal_failures, 1);
    }

    fn read(&self, group: &str) -> Stats {
        let number = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        // Ends are read before beginnings, so no difference is negative.
        let use_time = self.uses.read();
        let wait_time: BTreeMap<_, _> =
            OUTCOMES.into_iter().zip(self.waits.iter().map(Spans::read)).collect();
        let ended: u64 = wait_time.values().map(Histogram::count).sum();
        Stats {
            group: group.to_owned(),
            waiting: number(&self.begun).saturating_sub(ended),
            held: wait_time["acquired"].count().saturating_sub(use_time.count()),
            wait_time,
            use_time,
            expired: number(&self.lost[Loss::Expired as usize]),
            revoked: number(&self.lost[Loss::Revoked as usize]),
            renewal_failures: number(&self.renewal_failures),
        }
    }
}

/// A wait that is being counted. If it is dropped before its end, it counts as cancelled.
pub(crate) struct Waiting<'a> {
    numbers: &'a Counters,
    since: Instant,
    ended: Option<(Instant, Outcome)>,
}

impl Waiting<'_> {
    pub(crate) fn ends(mut self, now: Instant, outcome: Outcome) {
        self.ended = Some((now, outcome));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let (end, outcome) = self.ended.unwrap_or_else(|| (Instant::now(), Outcome::Cancelled));
        self.numbers.waits[outcome as usize].add(self.since.until(end));
    }
}

#[derive(Debug, Default)]
struct Spans {
    counts: [AtomicU64; BOUNDS.len() + 1],
    nanos: [AtomicU64; BOUNDS.len() + 1],
}

impl Spans {
    fn add(&self, span: Duration) {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.iter().position(|bound| nanos <= bound * 1_000_000);
        let bucket = bucket.unwrap_or(BOUNDS.len());
        add(&self.nanos[bucket], nanos);
        add(&self.counts[bucket], 1);
    }

    fn read(&self) -> Histogram {
        let bounds = BOUNDS.iter().map(|bound| Some(Duration::from_millis(*bound))).chain([None]);
        let counters = self.counts.iter().zip(&self.nanos);
        let bucket = |(up_to, (count, nanos)): (_, (&AtomicU64, &AtomicU64))| Bucket {
            up_to,
            count: count.load(Ordering::Relaxed),
            sum: Duration::from_nanos(nanos.load(Ordering::Relaxed)),
        };
        Histogram { buckets: bounds.zip(counters).map(bucket).collect() }
    }
}

fn add(counter: &AtomicU64, number: u64) {
    counter.fetch_add(number, Ordering::Relaxed);
}

/// The counters of all groups of a client.
#[derive(Debug, Default)]
pub(crate) struct Groups(Mutex<BTreeMap<String, Arc<Counters>>>);

impl Groups {
    /// Returns the counters of this group, or else of the group that the name belongs to.
    pub(crate) fn of(&self, group: Option<&str>, name: &str) -> Arc<Counters> {
        let group = group.unwrap_or_else(|| name.rsplit_once('/').map_or("", |(group, _)| group));
        let mut groups = self.groups();
        if let Some(numbers) = groups.get(group) {
            return numbers.clone();
        }
        let group = if groups.len() < MOST_GROUPS { group } else { OTHERS };
        groups.entry(group.to_owned()).or_default().clone()
    }

    pub(crate) fn read(&self) -> Vec<Stats> {
        self.groups().iter().map(|(group, numbers)| numbers.read(group)).collect()
    }

    fn groups(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Arc<Counters>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_span_counts_in_one_bucket() {
        let spans = Spans::default();
        for millis in [0, 1, 2, 1_800_000, 1_800_001] {
            spans.add(Duration::from_millis(millis));
        }
        let read = spans.read();
        assert_eq!((read.count(), read.sum()), (5, Duration::from_millis(3_600_004)));
        let filled: Vec<_> = read.buckets.iter().filter(|bucket| bucket.count > 0).collect();
        let bounds: Vec<_> = filled.iter().map(|bucket| bucket.up_to).collect();
        let ms = |millis| Some(Duration::from_millis(millis));
        assert_eq!(bounds, [ms(1), ms(2), ms(1_800_000), None]);
    }

    #[test]
    fn names_count_together_up_to_their_last_slash_and_groups_are_limited() {
        let groups = Groups::default();
        for (group, name) in [(None, "orders/42"), (None, "orders/43"), (Some("mine"), "orders/42")]
        {
            groups.of(group, name).wait(Instant::now()).ends(Instant::now(), Outcome::Acquired);
        }
        let read: Vec<_> = groups
            .read()
            .into_iter()
            .map(|s| (s.group, s.wait_time["acquired"].count(), s.held))
            .collect();
        assert_eq!(read, [("mine".to_owned(), 1, 1), ("orders".to_owned(), 2, 2)]);
        for number in 0..2 * MOST_GROUPS {
            groups.of(None, &format!("{number}/a"));
        }
        assert_eq!(groups.read().len(), MOST_GROUPS + 1);
    }
}
