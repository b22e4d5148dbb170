//! Tracks this client's sleeping waiters, and decides when to read their locks and whom to wake.
//!
//! A `Queued` reply inserts a waiter, and a wake-up removes it. So each reply leads to at most one
//! extra poll. This module does no I/O.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// The usual time between two reads. A waiter that misses an event still has time for its claim.
pub(super) const READ_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two reads at the end of a long queue, or after a failure.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(1);
/// The limits of the time between two reads without events, for each handover that a waiter is away.
const MIN_INTERVAL_PER_HANDOVER: Duration = Duration::from_millis(5);
const MAX_INTERVAL_PER_HANDOVER: Duration = Duration::from_millis(100);
/// A client asks for events within this many handovers, because each write wakes all such clients.
const MAX_HANDOVERS_WITH_EVENTS: u32 = 12;
/// The first waiter's head start after an expiry. Each other client adds up to the same at random.
const HEAD_START: Duration = Duration::from_millis(100);

/// The place of a client in a lock's queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of waiters ahead of the client's first one.
    pub(super) ahead: u32,
    /// The time until a lease or the first waiter expires. Negative if that time has passed.
    pub(super) expires_in_ms: i64,
}

/// The result of reading a lock. It may be stale, so it never justifies a grant.
#[derive(Default)]
pub(super) struct LockSnapshot {
    /// The client's waiters, in the order of the queue.
    pub(super) queued: Vec<OwnerId>,
    pub(super) position: Position,
}

/// A read that has begun. Its result says nothing about later waiters.
pub(super) struct Read {
    pub(super) name: Name,
    pub(super) owners: HashSet<OwnerId>,
    has_stream: bool,
}

/// The sleeping waiters of this client.
#[derive(Default)]
pub(super) struct WaiterTable {
    locks: HashMap<Name, WatchedLock>,
    /// True while the change stream misses no event, which includes the pauses between its cursors.
    pub(super) has_stream: bool,
}

struct WatchedLock {
    owners: HashSet<OwnerId>,
    /// The waiters' largest holder limit. That many waiters may be admitted in one handover.
    limit: u32,
    ahead: u32,
    /// The last time at which `ahead` changed.
    moved_at: Instant,
    read_at: Instant,
    /// The delay after an expiry, unless the client has the first waiter.
    backup_delay: Duration,
}

impl WaiterTable {
    pub(super) fn insert(&mut self, waiter: &LockRequest, position: Position, now: Instant) {
        let lock = self.locks.entry(waiter.name.clone()).or_insert_with(|| WatchedLock {
            owners: HashSet::new(),
            limit: 1,
            ahead: position.ahead,
            moved_at: now,
            read_at: Instant::NEVER,
            backup_delay: HEAD_START.mul_f64(1.0 + waiter.owner.fraction()),
        });
        lock.owners.insert(waiter.owner);
        lock.limit = lock.limit.max(waiter.limit);
        lock.schedule_read(position, self.has_stream, now);
    }

    pub(super) fn contains(&self, waiter: &LockRequest) -> bool {
        self.locks.get(&waiter.name).is_some_and(|lock| lock.owners.contains(&waiter.owner))
    }

    /// Removes a waiter. Returns true if it was the last one of its lock.
    pub(super) fn remove(&mut self, name: &Name, owner: OwnerId) -> bool {
        let Some(lock) = self.locks.get_mut(name) else { return false };
        lock.owners.remove(&owner) && lock.owners.is_empty() && self.locks.remove(name).is_some()
    }

    /// Returns true if a waiter is near the head of its queue.
    pub(super) fn wants_events(&self) -> bool {
        self.locks.values().any(WatchedLock::wants_events)
    }

    pub(super) fn next_read_at(&self) -> Option<Instant> {
        self.locks.values().map(|lock| lock.read_at).min()
    }

    /// Returns the reads that are due now or soon, so that many locks share one command.
    pub(super) fn begin_reads(&mut self, now: Instant) -> Vec<Read> {
        let soon = now.plus(READ_INTERVAL / 2);
        let due = self.locks.iter_mut().filter(|(_, lock)| lock.read_at <= soon);
        due.map(|(name, lock)| {
            lock.read_at = now.plus(MAX_READ_INTERVAL);
            Read { name: name.clone(), owners: lock.owners.clone(), has_stream: self.has_stream }
        })
        .collect()
    }

    /// Returns the waiters to wake: all that have left the queue, and one more after an expiry.
    pub(super) fn finish_read(
        &mut self,
        read: &Read,
        snapshot: &LockSnapshot,
        now: Instant,
    ) -> Vec<OwnerId> {
        let Some(lock) = self.locks.get_mut(&read.name) else { return Vec::new() };
        lock.schedule_read(snapshot.position, read.has_stream, now);
        let mut to_wake = &read.owners & &lock.owners;
        for owner in &snapshot.queued {
            to_wake.remove(owner);
        }
        if lock.time_until_poll(snapshot.position).is_zero() {
            to_wake.extend(snapshot.queued.iter().find(|owner| lock.owners.contains(owner)));
        }
        to_wake.into_iter().collect()
    }
}

impl WatchedLock {
    fn handovers(&self) -> u32 {
        self.ahead / self.limit + 1
    }

    fn wants_events(&self) -> bool {
        self.handovers() <= MAX_HANDOVERS_WITH_EVENTS
    }

    fn time_until_poll(&self, position: Position) -> Duration {
        let delay = if position.ahead == 0 { 0 } else { self.backup_delay.as_millis() as i64 };
        Duration::from_millis(position.expires_in_ms.saturating_add(delay).max(0) as u64)
    }

    fn schedule_read(&mut self, position: Position, has_stream: bool, now: Instant) {
        let handovers_passed = self.ahead.saturating_sub(position.ahead) / self.limit;
        let time_per_handover = self.moved_at.until(now) / handovers_passed.max(1);
        if std::mem::replace(&mut self.ahead, position.ahead) != position.ahead {
            self.moved_at = now;
        }
        let interval = if has_stream && self.wants_events() {
            READ_INTERVAL
        } else {
            // Read again after half of the expected wait, so that a slow server gets fewer reads.
            let longest = READ_INTERVAL.min(MAX_INTERVAL_PER_HANDOVER * self.handovers());
            let shortest = MAX_READ_INTERVAL.min(MIN_INTERVAL_PER_HANDOVER * self.handovers());
            (time_per_handover * self.handovers() / 2).min(longest).max(shortest)
        };
        let until_poll = match self.time_until_poll(position) {
            // Leave the woken waiter time for its poll.
            Duration::ZERO => HEAD_START,
            left => left,
        };
        self.read_at = self.read_at.min(now.plus(interval.min(until_poll)));
    }
}
