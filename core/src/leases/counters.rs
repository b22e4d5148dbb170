//! Counts the waits and leases of one client, for its statistics.
//!
//! To keep locking cheap, a wait updates only three counters and a lease two. The other values are
//! derived when the statistics are read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use super::held_lease::HeldLease;
use crate::diagnostics::stats::{BUCKET_BOUNDS_MS, Bucket, Histogram, Protection, Stats};
use crate::error::{Error, ErrorKind};
use crate::mutex::Mutex;
use crate::runtime::clock::Instant;

/// The maximum number of groups with their own counters, each of which costs about 100 series in
/// Prometheus. Any further groups share [`OVERFLOW_GROUP`].
const MAX_GROUPS: usize = 100;
const OVERFLOW_GROUP: &str = "(others)";

/// The outcome of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitOutcome {
    Acquired,
    Timeout,
    Cancelled,
    Unavailable,
}

const OUTCOME_LABELS: [&str; 4] = ["acquired", "timeout", "cancelled", "unavailable"];

impl From<&Error> for WaitOutcome {
    fn from(error: &Error) -> Self {
        match error.kind() {
            ErrorKind::Timeout => WaitOutcome::Timeout,
            // A shutdown closes the client, which must not fire the alert for an unavailable server.
            ErrorKind::Cancelled | ErrorKind::Closed => WaitOutcome::Cancelled,
            _ => WaitOutcome::Unavailable,
        }
    }
}

/// The reason why a lease was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossReason {
    Expired,
    Revoked,
}

/// The statistics counters for one group of locks.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    started_waits: AtomicU64,
    /// The durations of waits, by [`WaitOutcome`].
    waits: [AtomicHistogram; 4],
    hold_times: AtomicHistogram,
    /// The number of lost leases, by [`LossReason`].
    losses: [AtomicU64; 2],
    renewal_failures: AtomicU64,
}

impl Counters {
    /// Records the start of a wait. Dropping the returned timer records its end.
    pub(crate) fn start_wait(&self, now: Instant) -> WaitTimer<'_> {
        add_relaxed(&self.started_waits, 1);
        WaitTimer { counters: self, started_at: now, ended: None }
    }

    /// Records how long a lease was held.
    pub(crate) fn record_hold(&self, duration: Duration) {
        self.hold_times.record(duration);
    }

    pub(crate) fn record_loss(&self, reason: LossReason) {
        add_relaxed(&self.losses[reason as usize], 1);
    }

    pub(crate) fn record_renewal_failure(&self) {
        add_relaxed(&self.renewal_failures, 1);
    }

    fn snapshot(&self, group: &str, oldest_lease_age: Duration) -> Stats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        // `waiting` and `held` are computed as started minus ended. Read the ended counts first, so
        // that a concurrent update can't make either difference negative.
        let use_time = self.hold_times.snapshot();
        let wait_time: BTreeMap<_, _> = OUTCOME_LABELS
            .into_iter()
            .zip(self.waits.iter().map(AtomicHistogram::snapshot))
            .collect();
        let ended: u64 = wait_time.values().map(Histogram::count).sum();
        Stats {
            group: group.to_owned(),
            waiting: load(&self.started_waits).saturating_sub(ended),
            held: wait_time["acquired"].count().saturating_sub(use_time.count()),
            wait_time,
            use_time,
            expired: load(&self.losses[LossReason::Expired as usize]),
            revoked: load(&self.losses[LossReason::Revoked as usize]),
            renewal_failures: load(&self.renewal_failures),
            unprotected: BTreeMap::new(),
            paused_time: Duration::ZERO,
            oldest_lease_age,
        }
    }
}

/// The statistics counters that concern a whole client.
#[derive(Debug, Default)]
pub(crate) struct ClientCounters {
    /// The number of active fallbacks, by [`Protection`].
    fallbacks: [AtomicI32; Protection::ALL.len()],
    /// The length of all pauses, and the end of the last one, which may lie ahead.
    pauses: Mutex<(Duration, Instant)>,
}

impl ClientCounters {
    pub(crate) fn record_fallback(&self, protection: Protection, is_active: bool) {
        let change = if is_active { 1 } else { -1 };
        self.fallbacks[protection as usize].fetch_add(change, Ordering::Relaxed);
    }

    /// Records the part of a pause that follows all earlier ones.
    pub(crate) fn record_pause(&self, start: Instant, end: Instant) {
        let (total, last_end) = &mut *self.pauses.lock();
        *total += start.max(*last_end).until(end);
        *last_end = end.max(*last_end);
    }

    /// Adds these counters to the groups' statistics. A closed client lacks nothing, so that its
    /// alert ends.
    pub(crate) fn add_to(&self, groups: &mut [Stats], is_closed: bool) {
        let (total, last_end) = *self.pauses.lock();
        let paused_time = total.saturating_sub(Instant::now().until(last_end));
        let is_off = |it| !is_closed && self.fallbacks[it as usize].load(Ordering::Relaxed) > 0;
        let unprotected = Protection::ALL.map(|it| (it.label(), is_off(it)));
        for stats in groups {
            (stats.unprotected, stats.paused_time) = (unprotected.into(), paused_time);
        }
    }
}

/// Records a wait's duration on drop. The outcome is `Cancelled` unless `finish` was called.
pub(crate) struct WaitTimer<'a> {
    counters: &'a Counters,
    started_at: Instant,
    ended: Option<(Instant, WaitOutcome)>,
}

impl WaitTimer<'_> {
    pub(crate) fn finish(mut self, now: Instant, outcome: WaitOutcome) {
        self.ended = Some((now, outcome));
    }
}

impl Drop for WaitTimer<'_> {
    fn drop(&mut self) {
        let (end, outcome) = self.ended.unwrap_or_else(|| (Instant::now(), WaitOutcome::Cancelled));
        self.counters.waits[outcome as usize].record(self.started_at.until(end));
    }
}

/// A histogram that threads update without a lock.
#[derive(Debug, Default)]
struct AtomicHistogram {
    counts: [AtomicU64; BUCKET_BOUNDS_MS.len() + 1],
    nanos: [AtomicU64; BUCKET_BOUNDS_MS.len() + 1],
}

impl AtomicHistogram {
    fn record(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BUCKET_BOUNDS_MS.iter().position(|bound| nanos <= bound * 1_000_000);
        let bucket = bucket.unwrap_or(BUCKET_BOUNDS_MS.len());
        add_relaxed(&self.nanos[bucket], nanos);
        add_relaxed(&self.counts[bucket], 1);
    }

    fn snapshot(&self) -> Histogram {
        let bounds =
            BUCKET_BOUNDS_MS.iter().map(|bound| Some(Duration::from_millis(*bound))).chain([None]);
        let counters = self.counts.iter().zip(&self.nanos);
        let bucket = |(up_to, (count, nanos)): (_, (&AtomicU64, &AtomicU64))| Bucket {
            up_to,
            count: count.load(Ordering::Relaxed),
            sum: Duration::from_nanos(nanos.load(Ordering::Relaxed)),
        };
        Histogram { buckets: bounds.zip(counters).map(bucket).collect() }
    }
}

fn add_relaxed(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// A client's counters, by group name.
#[derive(Debug, Default)]
pub(crate) struct GroupCounters(Mutex<BTreeMap<String, Arc<Counters>>>);

impl GroupCounters {
    /// Returns the counters for `group`, which defaults to `name` up to its first `/` or `:`.
    /// A name with neither may be an id, so it gets the empty group.
    pub(crate) fn counters_for(&self, group: Option<&str>, name: &str) -> Arc<Counters> {
        let group =
            group.unwrap_or_else(|| name.split_once(['/', ':']).map_or("", |(group, _)| group));
        let mut groups = self.0.lock();
        if let Some(counters) = groups.get(group) {
            return counters.clone();
        }
        let group = if groups.len() < MAX_GROUPS { group } else { OVERFLOW_GROUP };
        groups.entry(group.to_owned()).or_default().clone()
    }

    /// Returns each group's statistics, with the age that its oldest of `leases` has at `now`.
    pub(crate) fn snapshot(&self, leases: &[Arc<HeldLease>], now: Instant) -> Vec<Stats> {
        let mut ages = BTreeMap::<_, Duration>::new();
        for held in leases.iter().filter(|held| held.machine().state().has_lock()) {
            let age = ages.entry(Arc::as_ptr(&held.counters)).or_default();
            *age = held.machine().deadline.began.until(now).max(*age);
        }
        let age = |counters: &_| ages.get(&Arc::as_ptr(counters)).copied().unwrap_or_default();
        self.0.lock().iter().map(|(group, it)| it.snapshot(group, age(it))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_counts_in_one_bucket() {
        let histogram = AtomicHistogram::default();
        for millis in [0, 1, 2, 1_800_000, 1_800_001] {
            histogram.record(Duration::from_millis(millis));
        }
        let read = histogram.snapshot();
        assert_eq!((read.count(), read.sum()), (5, Duration::from_millis(3_600_004)));
        let filled: Vec<_> = read.buckets.iter().filter(|bucket| bucket.count > 0).collect();
        let bounds: Vec<_> = filled.iter().map(|bucket| bucket.up_to).collect();
        let ms = |millis| Some(Duration::from_millis(millis));
        assert_eq!(bounds, [ms(1), ms(2), ms(1_800_000), None]);
    }

    #[test]
    fn overlapping_pauses_count_once_and_only_up_to_now() {
        let (client, groups) = (ClientCounters::default(), GroupCounters::default());
        groups.counters_for(None, "a");
        let paused_time = || {
            let mut stats = groups.snapshot(&[], Instant::now());
            client.add_to(&mut stats, false);
            stats[0].paused_time
        };
        let at = Instant::from_nanos;
        for (start, end) in [(0, 3), (1, 2), (2, 5), (7, 8)] {
            client.record_pause(at(start), at(end));
        }
        assert_eq!(paused_time(), Duration::from_nanos(6));
        client.record_pause(Instant::now(), Instant::now().plus(Duration::from_secs(3_600)));
        assert!(paused_time() < Duration::from_secs(60));
    }

    #[test]
    fn the_default_group_ends_at_the_first_slash_or_colon() {
        for (name, group) in [
            ("order/42", "order"),
            ("order:42", "order"),
            ("shop:order/42", "shop"),
            ("order/urn:42", "order"),
            (":42", ""),
            ("nightly", ""),
        ] {
            let groups = GroupCounters::default();
            groups.counters_for(None, name);
            assert_eq!(groups.snapshot(&[], Instant::now())[0].group, group, "{name}");
        }
    }

    #[test]
    fn names_count_together_in_their_group_and_groups_are_limited() {
        let groups = GroupCounters::default();
        for (group, name) in
            [(None, "orders/42"), (None, "orders/43/cart"), (Some("mine"), "orders/42")]
        {
            groups
                .counters_for(group, name)
                .start_wait(Instant::now())
                .finish(Instant::now(), WaitOutcome::Acquired);
        }
        let read: Vec<_> = groups
            .snapshot(&[], Instant::now())
            .into_iter()
            .map(|s| (s.group, s.wait_time["acquired"].count(), s.held))
            .collect();
        assert_eq!(read, [("mine".to_owned(), 1, 1), ("orders".to_owned(), 2, 2)]);
        for number in 0..200 {
            groups.counters_for(None, &format!("{number}/a"));
        }
        let names: Vec<_> =
            groups.snapshot(&[], Instant::now()).into_iter().map(|stats| stats.group).collect();
        assert_eq!((names.len(), names[0].as_str()), (100 + 1, "(others)"));
    }
}
