//! The waiters and leases of one client, and the instants at which the leases need attention.

use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::Notify;

use super::held_lease::{HeldLease, State};
use crate::backend::EventSink;
use crate::diagnostics::stats::Loss;
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::messages::{RenewReply, Renewal};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::claim_window;
use crate::protocol::waiter::Notification;
use crate::runtime::caller::Caller;
use crate::runtime::clock::Instant;

/// The shortest pause between two renewals of a lease.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause after a failed renewal.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// The waiters and leases of one client, by owner id.
///
/// An owner id that isn't here has ended. The backend may still report events for it, and the
/// registry ignores them.
///
/// That is safe: each ended waiter or lease sends a withdrawal or release, which also ends a
/// late grant.
#[derive(Default)]
pub(crate) struct Registry {
    entries: Mutex<Entries>,
    /// Wakes the watchdog if its alarm is too late or if it must stop.
    pub(super) bell: Notify,
}

impl Registry {
    /// Adds a waiter. The returned inbox receives its notices.
    pub(crate) fn add_waiter(&self, owner: OwnerId) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox::default());
        self.entries().by_owner.insert(owner, Entry::LockRequest(inbox.clone()));
        inbox
    }

    /// Turns a waiter into a holder.
    pub(crate) fn add_lease(
        &self,
        held: &Arc<HeldLease>,
        renewals: RenewPolicy,
        handed_over: bool,
    ) {
        let replaced = self.entries().add_lease(held, renewals, handed_over, Instant::now());
        if replaced.is_early {
            self.bell.notify_one();
        }
    }

    pub(crate) fn forget(&self, owner: OwnerId) {
        // The entry is dropped after the registry is unlocked. It may have the last reference to a
        // caller's task.
        let _entry = self.entries().remove(owner);
    }

    /// Adjusts the registry to a deadline that the holder moved.
    pub(crate) fn renewed(&self, held: &Arc<HeldLease>) {
        self.entries().renewed(held);
    }

    pub(crate) fn leases(&self) -> Vec<Arc<HeldLease>> {
        let entries = self.entries();
        entries.by_owner.values().filter_map(|entry| entry.lease().cloned()).collect()
    }

    /// Returns true if the unit of this caller holds a lease.
    pub(crate) fn holds(&self, caller: &Caller) -> bool {
        let is_theirs = |held: &Arc<HeldLease>| held.waiter.metadata.caller.is_same_unit(caller);
        self.entries().by_owner.values().filter_map(Entry::lease).any(is_theirs)
    }

    /// Wakes all waiters. They then find the client closed.
    pub(crate) fn wake_waiters(&self) {
        self.entries().inboxes().for_each(|inbox| inbox.waker.wake());
    }

    /// Ends the watchdog.
    pub(crate) fn stop(&self) {
        self.entries().is_stopped = true;
        self.bell.notify_one();
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Entries> {
        // No user code runs while the registry is locked, so a poisoned registry is still
        // consistent.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl EventSink for Registry {
    fn granted(&self, owner: OwnerId, token: u64) {
        if let Some(Entry::LockRequest(inbox)) = self.entries().by_owner.get(&owner) {
            inbox.token.fetch_max(token, Ordering::AcqRel);
            inbox.waker.wake();
        }
    }

    fn changed(&self, owner: OwnerId) {
        if let Some(Entry::LockRequest(inbox)) = self.entries().by_owner.get(&owner) {
            inbox.change();
        }
    }

    fn all_changed(&self) {
        self.entries().inboxes().for_each(Inbox::change);
    }

    fn extended(&self, owner: OwnerId, until: Instant) {
        if let Some(Entry::Lease(lease)) = self.entries().by_owner.get(&owner) {
            lease.held.extend_to(until, Instant::now());
        }
    }

    fn revoked(&self, owner: OwnerId) {
        // A waiter that gets its grant only now finds out at its first renewal.
        let held = self.entries().by_owner.get(&owner).and_then(|entry| entry.lease().cloned());
        if let Some(held) = held {
            held.lose(Loss::Revoked);
        }
    }

    fn is_waiting(&self, owner: OwnerId) -> bool {
        matches!(self.entries().by_owner.get(&owner), Some(Entry::LockRequest(_)))
    }
}

/// The backend's notices to one waiter. The task that reads from the backend wakes it directly.
#[derive(Default)]
pub(crate) struct Inbox {
    /// The highest token of a grant, or 0 if there is none.
    token: AtomicU64,
    changed: AtomicBool,
    waker: AtomicWaker,
}

impl Inbox {
    fn change(&self) {
        self.changed.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Waits for the next notice. Cancel-safe. Only one task may wait.
    pub(crate) async fn next(&self) -> Notification {
        let mut is_registered = false;
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            let token = self.token.swap(0, Ordering::AcqRel);
            if token > 0 {
                return Poll::Ready(Notification::Granted(token));
            }
            if self.changed.swap(false, Ordering::AcqRel) {
                return Poll::Ready(Notification::Changed);
            }
            if std::mem::replace(&mut is_registered, true) {
                return Poll::Ready(Notification::Woken);
            }
            Poll::Pending
        })
        .await
    }
}

/// The renewals that the watchdog makes for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewPolicy {
    Always,
    /// One renewal after a handover. It extends the claim window to a full ttl.
    Once,
    Never,
}

/// The entries of a [`Registry`], and the watchdog's decisions. This code does no I/O and reads no
/// clock.
#[derive(Default)]
pub(super) struct Entries {
    by_owner: HashMap<OwnerId, Entry>,
    /// The leases, ordered by the instant at which they need attention.
    order: BTreeSet<(Instant, OwnerId)>,
    /// The instant at which the watchdog wakes up.
    alarm: Instant,
    pub(super) is_stopped: bool,
}

enum Entry {
    LockRequest(Arc<Inbox>),
    Lease(Lease),
}

struct Lease {
    held: Arc<HeldLease>,
    renewals: RenewPolicy,
    /// The instant at which the lease needs attention.
    next: Instant,
    /// The number of renewals sent.
    round: u64,
}

impl Entry {
    fn lease(&self) -> Option<&Arc<HeldLease>> {
        match self {
            Entry::Lease(lease) => Some(&lease.held),
            Entry::LockRequest(_) => None,
        }
    }
}

/// The result of adding a lease.
pub(super) struct Replaced {
    _waiter: Option<Entry>,
    /// True if the lease needs attention before the watchdog's alarm.
    is_early: bool,
}

/// The watchdog's next work.
#[derive(Default)]
pub(super) struct Work {
    pub(super) renew: Vec<(Renewal, Round)>,
    pub(super) lost: Vec<Arc<HeldLease>>,
}

/// One renewal of one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) owner: OwnerId,
    number: u64,
}

/// The answers to renewals that were sent together.
pub(super) struct Answers {
    pub(super) sent: Instant,
    pub(super) rounds: Vec<Round>,
    pub(super) results: Result<Vec<Result<RenewReply>>>,
}

/// A renewal that failed.
pub(super) struct Failure {
    pub(super) held: Arc<HeldLease>,
    pub(super) left: Duration,
    pub(super) error: Error,
}

impl Entries {
    fn inboxes(&self) -> impl Iterator<Item = &Inbox> {
        self.by_owner.values().filter_map(|entry| match entry {
            Entry::LockRequest(inbox) => Some(&**inbox),
            Entry::Lease(_) => None,
        })
    }

    fn add_lease(
        &mut self,
        held: &Arc<HeldLease>,
        renewals: RenewPolicy,
        handed_over: bool,
        now: Instant,
    ) -> Replaced {
        let deadline = held.deadline();
        let ttl = held.waiter.ttl;
        let pause = if handed_over { claim_pause(ttl, now.until(deadline)) } else { pace(held) };
        let next = if renewals == RenewPolicy::Never || !held.can_extend() {
            deadline
        } else {
            now.plus(pause).min(deadline)
        };
        let owner = held.waiter.owner;
        let waiter = self.remove(owner);
        let lease = Lease { held: held.clone(), renewals, next, round: 0 };
        self.by_owner.insert(owner, Entry::Lease(lease));
        self.order.insert((next, owner));
        let is_early = next < self.alarm;
        self.alarm = self.alarm.min(next);
        Replaced { _waiter: waiter, is_early }
    }

    fn remove(&mut self, owner: OwnerId) -> Option<Entry> {
        let entry = self.by_owner.remove(&owner);
        if let Some(Entry::Lease(lease)) = &entry {
            self.order.remove(&(lease.next, owner));
        }
        entry
    }

    fn renewed(&mut self, held: &HeldLease) {
        if let Some(lease) = self.lease(held.waiter.owner)
            && lease.renewals == RenewPolicy::Never
        {
            self.move_to(held.waiter.owner, held.deadline());
        }
    }

    /// Sets the watchdog's alarm and returns it.
    ///
    /// An alarm in the future stays, even if its lease has ended. Most leases are short, and moving
    /// the alarm for each of them would wake the watchdog each time.
    pub(super) fn set_alarm(&mut self, now: Instant) -> Instant {
        let first = self.order.first().map_or(Instant::NEVER, |(next, _)| *next);
        self.alarm = if self.alarm > now { self.alarm.min(first) } else { first };
        self.alarm
    }

    /// Returns the renewals that are due and the leases that were lost. Removes all leases that
    /// have ended.
    pub(super) fn collect(&mut self, now: Instant) -> Work {
        let mut work = Work::default();
        while let Some(&(next, owner)) = self.order.first()
            && next <= now
        {
            let Some(lease) = self.lease(owner) else {
                self.order.pop_first();
                continue;
            };
            let deadline = lease.held.deadline();
            let state = lease.held.state_at(now);
            if state != State::Held {
                if state == State::Lost {
                    work.lost.push(lease.held.clone());
                }
                self.remove(owner);
            } else if lease.renewals == RenewPolicy::Never || !lease.held.can_extend() {
                self.move_to(owner, deadline);
            } else {
                lease.round += 1;
                work.renew.push((
                    lease.held.renewal(lease.held.waiter.ttl, now),
                    Round { owner, number: lease.round },
                ));
                // The next attempt follows even without an answer. So a server that stalls still
                // gets a renewal shortly before the deadline.
                let limit = lease.held.request_limit.min(now.until(deadline) / 3);
                self.move_to(owner, now.plus(limit.max(SHORTEST_PAUSE)).min(deadline));
            }
        }
        work
    }

    /// Processes the answers to renewals and returns the failures.
    ///
    /// The caller logs the failures after it has unlocked the registry, because a reader of the log
    /// may need it.
    pub(super) fn judge(&mut self, answers: Answers, now: Instant) -> Vec<Failure> {
        let Answers { sent, rounds, results } = answers;
        let mut results = results.map(Vec::into_iter);
        let mut failures = Vec::new();
        for round in rounds {
            let result = match &mut results {
                Ok(results) => results.next().unwrap_or_else(|| {
                    Err(Error::new(ErrorKind::Internal, "a renewal has no result"))
                }),
                Err(error) => Err(Error::new(error.kind(), error.to_string())),
            };
            failures.extend(self.judge_one(round, sent, result, now));
        }
        failures
    }

    fn judge_one(
        &mut self,
        round: Round,
        sent: Instant,
        result: Result<RenewReply>,
        now: Instant,
    ) -> Option<Failure> {
        let lease = self.lease(round.owner)?;
        let held = lease.held.clone();
        let mut failure = None;
        let next = match result {
            Ok(RenewReply::Renewed(term)) => {
                held.extend(held.waiter.ttl, sent, term, now);
                if lease.renewals == RenewPolicy::Once {
                    lease.renewals = RenewPolicy::Never;
                }
                if lease.renewals == RenewPolicy::Never || !held.can_extend() {
                    held.deadline()
                } else {
                    sent.plus(pace(&held)).max(now)
                }
            }
            Ok(RenewReply::Lost) => {
                held.lose(Loss::Revoked);
                now
            }
            // A later renewal is under way.
            Err(_) if lease.round != round.number => return None,
            Err(error) => {
                let left = now.until(held.deadline());
                failure = Some(Failure { held: held.clone(), left, error });
                now.plus((held.waiter.ttl / 30).clamp(SHORTEST_PAUSE, LONGEST_PAUSE))
            }
        };
        self.move_to(round.owner, next.min(held.deadline()));
        failure
    }

    fn lease(&mut self, owner: OwnerId) -> Option<&mut Lease> {
        match self.by_owner.get_mut(&owner) {
            Some(Entry::Lease(lease)) => Some(lease),
            _ => None,
        }
    }

    fn move_to(&mut self, owner: OwnerId, next: Instant) {
        if let Some(lease) = self.lease(owner) {
            let before = std::mem::replace(&mut lease.next, next);
            self.order.remove(&(before, owner));
            self.order.insert((next, owner));
        }
    }
}

/// Returns the time from one renewal to the next: a third of the ttl, minus up to a tenth.
///
/// The difference keeps leases that began together from being renewed together forever.
fn pace(held: &HeldLease) -> Duration {
    let ttl = held.waiter.ttl;
    ttl / 3 - held.waiter.owner.jitter(ttl / 30)
}

/// Returns the pause between a handover and the renewal that extends the claim window to a full
/// ttl.
///
/// The pause saves a short hold the renewal. An old claim is renewed at once, because a stalled
/// server would cost the lease.
fn claim_pause(ttl: Duration, left: Duration) -> Duration {
    let window = claim_window(ttl);
    if left < window * 2 / 3 { Duration::ZERO } else { window / 10 }
}

#[cfg(test)]
mod tests;
