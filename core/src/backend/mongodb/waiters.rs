//! Tracks this client's sleeping waiters, and decides when to read their locks and whom to wake.
//!
//! A `Queued` reply inserts a waiter, and a wake-up removes it. So each reply leads to at most one
//! extra poll, apart from the early claims of a queue's first waiter. This module does no I/O.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::PollSchedule;
use crate::runtime::clock::Instant;

/// The limits of the time between two requests of the first waiter, which is a sixteenth of its wait.
const MIN_INTERVAL: Duration = Duration::from_millis(5);
pub(super) const MAX_FIRST_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time between two reads near the head of a queue, which leaves time for a claim.
pub(super) const READ_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two reads at the end of a long queue.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which the first waiter claims the lock without a read. That saves a round trip, but
/// each claim waits for a majority.
const EARLY_CLAIM_TIME: Duration = Duration::from_secs(1);
/// A client that waits for more locks makes no early claims, because its locks can share a read.
const MAX_LOCKS_WITH_EARLY_CLAIMS: usize = 4;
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
    pub(super) owners: Vec<OwnerId>,
}

/// The requests to make now.
#[derive(Default)]
pub(super) struct Due {
    /// The waiters to wake for an early claim. They stay in the table.
    pub(super) claims: Vec<OwnerId>,
    pub(super) reads: Vec<Read>,
}

/// The first request of a waiter's poll.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Poll {
    /// The full pipeline, which keeps the waiter's entry alive.
    Heartbeat,
    /// A claim, because the waiter was woken. If it fails, the full pipeline finds out why.
    Claim,
    /// Only a claim, although the lock may still be held.
    EarlyClaim,
}

/// The sleeping waiters of this client.
#[derive(Default)]
pub(super) struct WaiterTable(HashMap<Name, WatchedLock>);

struct WatchedLock {
    /// The waiters, each with the time of its next heartbeat.
    owners: HashMap<OwnerId, Instant>,
    /// The waiters' largest holder limit. That many waiters may be admitted in one handover.
    limit: u32,
    ahead: u32,
    /// The last time at which `ahead` changed.
    moved_at: Instant,
    /// The waiter at the head of the queue, if it belongs to this client.
    first: Option<OwnerId>,
    /// True from the wake-up for an early claim until that claim is sent.
    has_early_claim: bool,
    /// The time of the next read or early claim.
    due_at: Instant,
    /// The time from which the lock joins the read of another.
    shares_read_from: Instant,
    /// The latest time for the next read, because a claim finds no expiry and no cooldown.
    read_by: Instant,
    /// The delay after an expiry, unless the client has the first waiter.
    backup_delay: Duration,
}

impl WaiterTable {
    pub(super) fn insert(&mut self, it: &LockRequest, is_first: bool, at: Position, now: Instant) {
        let lock = self.0.entry(it.name.clone()).or_insert_with(|| WatchedLock {
            owners: HashMap::new(),
            limit: 1,
            ahead: at.ahead,
            moved_at: now,
            first: None,
            has_early_claim: false,
            due_at: Instant::NEVER,
            shares_read_from: now,
            read_by: now,
            backup_delay: HEAD_START.mul_f64(1.0 + it.owner.fraction()),
        });
        lock.owners.insert(it.owner, now.plus(PollSchedule::SLOW.poll_interval(it.ttl)));
        lock.limit = lock.limit.max(it.limit);
        lock.first = is_first.then_some(it.owner).or(lock.first);
        lock.record(at, now);
    }

    pub(super) fn remove(&mut self, name: &Name, owner: OwnerId) {
        let Some(lock) = self.0.get_mut(name) else { return };
        lock.first.take_if(|first| *first == owner);
        if lock.owners.remove(&owner).is_some() && lock.owners.is_empty() {
            self.0.remove(name);
        }
    }

    pub(super) fn begin_poll(&mut self, waiter: &LockRequest, now: Instant) -> Poll {
        let Some(lock) = self.0.get_mut(&waiter.name) else { return Poll::Claim };
        let Some(&heartbeat_at) = lock.owners.get(&waiter.owner) else { return Poll::Claim };
        let is_early =
            lock.first == Some(waiter.owner) && std::mem::take(&mut lock.has_early_claim);
        if is_early && now < heartbeat_at { Poll::EarlyClaim } else { Poll::Heartbeat }
    }

    /// Records that an early claim has failed. Returns the time until the waiter's heartbeat.
    pub(super) fn miss_claim(&mut self, waiter: &LockRequest, now: Instant) -> Duration {
        let Some(lock) = self.0.get_mut(&waiter.name) else { return Duration::ZERO };
        lock.schedule(lock.first_interval(now), now);
        lock.owners.get(&waiter.owner).map_or(Duration::ZERO, |at| now.until(*at))
    }

    pub(super) fn next_due_at(&self) -> Option<Instant> {
        self.0.values().map(|lock| lock.due_at).min()
    }

    /// Begins the requests that are due, and the reads that are due soon, which share one command.
    pub(super) fn take_due(&mut self, now: Instant, may_claim: bool) -> Due {
        let may_claim = may_claim && self.0.len() <= MAX_LOCKS_WITH_EARLY_CLAIMS;
        let mut due = Due::default();
        for lock in self.0.values_mut().filter(|lock| may_claim && lock.due_at <= now) {
            let is_early = now < lock.moved_at.plus(EARLY_CLAIM_TIME).min(lock.read_by);
            if let Some(first) = lock.first.filter(|_| is_early && lock.limit == 1) {
                lock.has_early_claim = true;
                (lock.due_at, lock.shares_read_from) = (lock.read_by, lock.read_by);
                due.claims.push(first);
            }
        }
        if self.next_due_at().is_some_and(|at| at <= now) {
            for (name, lock) in self.0.iter_mut().filter(|(_, lock)| lock.shares_read_from <= now) {
                lock.due_at = now.plus(lock.min_interval().max(READ_INTERVAL));
                let owners = lock.owners.keys().copied().collect();
                due.reads.push(Read { name: name.clone(), owners });
            }
        }
        due
    }

    /// Returns the waiters to wake: all that have left the queue, and one more after an expiry.
    pub(super) fn finish_read(
        &mut self,
        read: &Read,
        snapshot: &LockSnapshot,
        now: Instant,
    ) -> Vec<OwnerId> {
        let Some(lock) = self.0.get_mut(&read.name) else { return Vec::new() };
        let LockSnapshot { ref queued, position } = *snapshot;
        lock.record(position, now);
        let is_asleep = |owner: &OwnerId| lock.owners.contains_key(owner);
        lock.first = queued.first().copied().filter(|it| position.ahead == 0 && is_asleep(it));
        let mut to_wake: HashSet<_> = read.owners.iter().copied().filter(is_asleep).collect();
        for owner in queued {
            to_wake.remove(owner);
        }
        if lock.time_until_poll(position).is_zero() {
            to_wake.extend(queued.iter().copied().find(is_asleep));
        }
        to_wake.into_iter().collect()
    }
}

impl WatchedLock {
    fn time_until_poll(&self, position: Position) -> Duration {
        let delay = if position.ahead == 0 { 0 } else { self.backup_delay.as_millis() as i64 };
        Duration::from_millis(position.expires_in_ms.saturating_add(delay).max(0) as u64)
    }

    fn first_interval(&self, now: Instant) -> Duration {
        (self.moved_at.until(now) / 16).clamp(MIN_INTERVAL, MAX_FIRST_INTERVAL)
    }

    fn min_interval(&self) -> Duration {
        MAX_READ_INTERVAL.min(MIN_INTERVAL * self.ahead.div_ceil(self.limit))
    }

    /// Schedules the next request after a reply that shows this position.
    fn record(&mut self, position: Position, now: Instant) {
        let handovers_passed = self.ahead.saturating_sub(position.ahead) / self.limit;
        let time_per_handover = self.moved_at.until(now) / handovers_passed.max(1);
        if std::mem::replace(&mut self.ahead, position.ahead) != position.ahead {
            self.moved_at = now;
        }
        let interval = match self.ahead.div_ceil(self.limit) {
            0 => self.first_interval(now),
            // Read again halfway to the head of the queue, so that a slow queue gets fewer reads.
            handovers => (time_per_handover * handovers / 2)
                .min(READ_INTERVAL.min(MAX_FIRST_INTERVAL * handovers))
                .max(self.min_interval()),
        };
        let until_poll = match self.time_until_poll(position) {
            // Leave the woken waiter time for its poll.
            Duration::ZERO => HEAD_START,
            left => left,
        };
        self.read_by = now.plus(MAX_FIRST_INTERVAL.min(interval * 4).max(interval).min(until_poll));
        self.schedule(interval, now);
    }

    fn schedule(&mut self, interval: Duration, now: Instant) {
        self.due_at = self.due_at.min(now.plus(interval)).min(self.read_by);
        self.shares_read_from = now.plus(now.until(self.due_at) / 2).min(self.due_at);
    }
}
