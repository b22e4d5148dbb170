//! Tracks this client's queued waiters, and when to read each waiter's lock next.
//!
//! A waiter is inserted when an attempt queues it, and removed when it gets the lock or withdraws.
//! [`WaiterTable::retain`] removes waiters that ended without withdrawing.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::name::Name;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// The time that the first waiter has to take a free lock. If it doesn't, it may be dead, so
/// another waiter is woken to poll the server.
const FIRST_WAITER_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The minimum time between two wake-ups of one waiter.
const MIN_WAKE_INTERVAL: Duration = Duration::from_millis(250);

/// The queued waiters of this client, by owner id.
#[derive(Default)]
pub(super) struct WaiterTable {
    entries: Mutex<HashMap<OwnerId, WaiterEntry>>,
}

struct WaiterEntry {
    name: Name,
    /// The smallest token that this waiter can be granted. A handover event with a lower token
    /// predates the waiter's queue entry.
    min_token: u64,
    is_first: bool,
    /// The time at which to read the lock's document next, to check if the lock has become free.
    read_at: Instant,
    /// The earliest time at which this waiter may be woken again.
    earliest_wake_at: Instant,
}

/// A lock's state, as read from the server. The data may be stale or rolled back later, so it can
/// justify waking a waiter, but never granting a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LockSnapshot {
    /// The holders that belong to this client.
    pub(super) holders: Vec<OwnerId>,
    /// The first waiter in the queue, if it belongs to this client.
    pub(super) first_waiter: Option<OwnerId>,
    /// The time until a lease or the first waiter's queue entry expires, whichever comes first.
    /// Negative if that time has passed.
    pub(super) expires_in_ms: i64,
}

impl WaiterTable {
    /// Adds or replaces a waiter after the server has replied that it is queued.
    pub(super) fn insert(
        &self,
        owner: OwnerId,
        name: &Name,
        min_token: u64,
        is_first: bool,
        left: Duration,
        now: Instant,
    ) {
        let read_at = next_read_time(is_first, left, now);
        let earliest_wake_at = Instant::from_nanos(0);
        let waiter =
            WaiterEntry { name: name.clone(), min_token, is_first, read_at, earliest_wake_at };
        self.entries().insert(owner, waiter);
    }

    pub(super) fn remove(&self, owner: OwnerId) {
        self.entries().remove(&owner);
    }

    /// Removes a waiter that was handed the lock. Does nothing if `token` is below the waiter's
    /// `min_token`, which means that the handover event is stale.
    pub(super) fn remove_if_granted(&self, owner: OwnerId, token: u64) {
        let mut entries = self.entries();
        if entries.get(&owner).is_some_and(|waiter| token >= waiter.min_token) {
            entries.remove(&owner);
        }
    }

    /// Records that this waiter is now first in the queue, and schedules a read of the lock for
    /// when a lease expires, in `left`. If `left` is `None`, the read is due immediately.
    pub(super) fn mark_first_in_queue(&self, owner: OwnerId, left: Option<Duration>, now: Instant) {
        if let Some(waiter) = self.entries().get_mut(&owner) {
            waiter.is_first = true;
            waiter.read_at = left.map_or(now, |left| next_read_time(true, left, now));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    /// Removes the waiters for which `is_waiting` returns false.
    pub(super) fn retain(&self, is_waiting: impl Fn(OwnerId) -> bool) {
        self.entries().retain(|owner, _| is_waiting(*owner));
    }

    /// Returns the earliest time at which a lock's document is due to be read.
    pub(super) fn next_read_at(&self) -> Instant {
        self.entries().values().map(|waiter| waiter.read_at).min().unwrap_or(Instant::NEVER)
    }

    /// Returns the names of the locks that are due to be read by `due_by`, without duplicates. If
    /// `due_by` is `None`, returns all locks that have waiters.
    pub(super) fn locks_due_for_read(&self, due_by: Option<Instant>) -> Vec<Name> {
        let entries = self.entries();
        let due = |waiter: &&WaiterEntry| due_by.is_none_or(|now| waiter.read_at <= now);
        let names: HashSet<&Name> = entries.values().filter(due).map(|w| &w.name).collect();
        names.into_iter().cloned().collect()
    }

    /// Postpones the next read of these locks until at least `until`.
    pub(super) fn postpone_reads(&self, names: &[Name], until: Instant) {
        for waiter in self.entries().values_mut().filter(|waiter| names.contains(&waiter.name)) {
            waiter.read_at = waiter.read_at.max(until);
        }
    }

    /// Returns the waiters to wake, given fresh snapshots of these locks. If a lock is free but its
    /// first waiter hasn't taken it, wakes just one other waiter, because each woken waiter sends a
    /// write.
    pub(super) fn select_waiters_to_wake(
        &self,
        names: &[Name],
        snapshots: &HashMap<String, LockSnapshot>,
        now: Instant,
    ) -> Vec<OwnerId> {
        let read_names: HashSet<&Name> = names.iter().collect();
        let mut one_per_name: HashMap<Name, OwnerId> = HashMap::new();
        let mut to_wake = Vec::new();
        for (&owner, waiter) in self.entries().iter_mut() {
            if !read_names.contains(&waiter.name) {
                continue;
            }
            let snapshot = snapshots.get(waiter.name.as_str());
            let left = snapshot.map_or(0, |snapshot| snapshot.expires_in_ms);
            waiter.is_first = snapshot.is_some_and(|snapshot| snapshot.first_waiter == Some(owner));
            // A missing document means that the queue entry is gone, so the waiter must rejoin.
            let at_once = snapshot.is_none_or(|snapshot| {
                snapshot.holders.contains(&owner)
                    || (waiter.is_first && snapshot.expires_in_ms <= 0)
            });
            if !at_once && left > -(FIRST_WAITER_GRACE_PERIOD.as_millis() as i64) {
                let overdue = Duration::from_millis(u64::try_from(-left).unwrap_or(0));
                let left = Duration::from_millis(u64::try_from(left).unwrap_or(0));
                waiter.read_at = next_read_time(waiter.is_first, left, now);
                if !overdue.is_zero() {
                    waiter.read_at = now.plus(FIRST_WAITER_GRACE_PERIOD - overdue);
                }
            } else if waiter.earliest_wake_at > now {
                waiter.read_at = waiter.earliest_wake_at;
            } else if at_once {
                waiter.mark_woken(now);
                to_wake.push(owner);
            } else {
                waiter.read_at = now.plus(FIRST_WAITER_GRACE_PERIOD);
                one_per_name.entry(waiter.name.clone()).or_insert(owner);
            }
        }
        for &owner in one_per_name.values() {
            if let Some(waiter) = self.entries().get_mut(&owner) {
                waiter.mark_woken(now);
            }
            to_wake.push(owner);
        }
        to_wake
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<OwnerId, WaiterEntry>> {
        // No code panics while it holds this mutex.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WaiterEntry {
    fn mark_woken(&mut self, now: Instant) {
        self.earliest_wake_at = now.plus(MIN_WAKE_INTERVAL);
        self.read_at = self.earliest_wake_at;
    }
}

/// Returns the time at which to check if the lock has become free, given that it is held for
/// `left`. Waiters behind the first one check later.
fn next_read_time(is_first: bool, left: Duration, now: Instant) -> Instant {
    // Add 1 ms, because the server truncates times to whole milliseconds.
    let left = left + Duration::from_millis(1);
    now.plus(if is_first { left } else { left + FIRST_WAITER_GRACE_PERIOD })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1_000_000_000);

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn at(n: u64) -> Instant {
        NOW.plus(ms(n))
    }

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn snapshot(holder: Option<OwnerId>, first: Option<OwnerId>, left: i64) -> LockSnapshot {
        LockSnapshot {
            holders: holder.into_iter().collect(),
            first_waiter: first,
            expires_in_ms: left,
        }
    }

    fn select_waiters_to_wake(
        waiters: &WaiterTable,
        row: Option<LockSnapshot>,
        now: Instant,
    ) -> Vec<OwnerId> {
        let rows = row.map(|row| ("n".to_owned(), row)).into_iter().collect();
        waiters.select_waiters_to_wake(&[name("n")], &rows, now)
    }

    #[test]
    fn g4_the_first_waiter_reads_when_the_lease_expires_and_others_a_second_later() {
        let waiters = WaiterTable::default();
        let [first, second] = [OwnerId::random(), OwnerId::random()];
        waiters.insert(second, &name("n"), 5, false, ms(100), NOW);
        assert_eq!(waiters.next_read_at(), at(1_101));
        waiters.insert(first, &name("n"), 5, true, ms(100), NOW);
        assert_eq!(waiters.next_read_at(), at(101));
        assert!(waiters.locks_due_for_read(Some(at(100))).is_empty());
        assert_eq!(waiters.locks_due_for_read(Some(at(101))), [name("n")]);
        // The holder has renewed its lease.
        let row = snapshot(Some(OwnerId::random()), Some(first), 70);
        assert!(select_waiters_to_wake(&waiters, Some(row.clone()), at(101)).is_empty());
        assert_eq!(waiters.next_read_at(), at(172));
        assert_eq!(
            select_waiters_to_wake(
                &waiters,
                Some(LockSnapshot { expires_in_ms: 0, ..row }),
                at(172)
            ),
            [first]
        );
        // The first waiter is dead, so one of the others is woken.
        let third = OwnerId::random();
        waiters.remove(first);
        waiters.insert(third, &name("n"), 5, false, ms(0), NOW);
        let row = snapshot(None, None, -999);
        assert!(select_waiters_to_wake(&waiters, Some(row.clone()), at(2_000)).is_empty());
        assert_eq!(waiters.next_read_at(), at(2_001));
        let to_wake = select_waiters_to_wake(
            &waiters,
            Some(LockSnapshot { expires_in_ms: -1_000, ..row }),
            at(2_001),
        );
        assert!(to_wake == [second] || to_wake == [third], "{to_wake:?}");
    }

    #[test]
    fn g4_a_grant_found_by_a_read_and_a_deleted_document_wake_the_waiter() {
        let waiters = WaiterTable::default();
        let owner = OwnerId::random();
        waiters.insert(owner, &name("n"), 5, false, ms(9_000), NOW);
        assert_eq!(
            select_waiters_to_wake(&waiters, Some(snapshot(Some(owner), None, 4_000)), NOW),
            [owner]
        );
        assert!(select_waiters_to_wake(&waiters, None, at(249)).is_empty(), "it was just woken");
        assert_eq!(select_waiters_to_wake(&waiters, None, at(250)), [owner]);
        waiters.retain(|_| false);
        assert!(waiters.is_empty() && waiters.next_read_at() == Instant::NEVER);
    }

    #[test]
    fn g1_a_stale_handover_leaves_the_waiter_queued() {
        let waiters = WaiterTable::default();
        let owner = OwnerId::random();
        waiters.insert(owner, &name("n"), 5, false, ms(9_000), NOW);
        waiters.remove_if_granted(owner, 4);
        waiters.mark_first_in_queue(owner, None, NOW);
        assert_eq!(waiters.next_read_at(), NOW);
        waiters.remove_if_granted(owner, 5);
        assert!(waiters.is_empty());
    }
}
