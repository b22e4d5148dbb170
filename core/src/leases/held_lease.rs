//! The state of a held lease, which its holder, the watchdog and the backend's notifications
//! update.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use super::counters::{Counters, LossReason};
use crate::options::LockOptions;
use crate::protocol::messages::{LockRequest, ReleaseReply, Renewal};
use crate::protocol::timing::{Validity, deadline, margin};
use crate::protocol::waiter::Grant;
use crate::runtime::clock::Instant;
use crate::runtime::engine::Engine;
use crate::token::Token;

/// The way in which a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEnd {
    /// The lease was lost.
    Lost,
    /// The holder released the lease.
    Released,
}

/// The state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum LeaseState {
    Held,
    Lost,
    Releasing,
    Released,
}

/// The lease of one name.
pub(crate) struct HeldLease {
    pub(crate) waiter: Arc<LockRequest>,
    pub(crate) token: Token,
    /// The timeout of one request for this lease.
    pub(crate) request_timeout: Duration,
    /// True if the watchdog renews the lease.
    pub(crate) renews: bool,
    /// True if an unanswered request could still enqueue this owner id. The release then leaves a
    /// tombstone.
    pub(crate) needs_tombstone: bool,
    /// The deadline in nanoseconds of [`Instant`]. It never moves back.
    deadline: AtomicU64,
    /// The end of `max_hold`. No deadline goes beyond it.
    max_hold_end: Instant,
    /// The end of `min_hold`, in nanoseconds of [`Instant`]. If the lease is released earlier, the
    /// name is in cooldown until then.
    min_hold_end: AtomicU64,
    /// The end of a lease without automatic renewal, in nanoseconds of [`Instant`].
    ///
    /// The session of the lease may last longer, but no deadline goes beyond this end. Only
    /// renewing the lease moves it.
    fixed_end: AtomicU64,
    state: AtomicU8,
    since: Instant,
    counters: Arc<Counters>,
    changed: Notify,
    /// Allows one release at a time. A second one would find no lease and report it as lost.
    pub(super) release_mutex: Mutex<()>,
}

impl HeldLease {
    pub(crate) fn new(
        waiter: Arc<LockRequest>,
        grant: Grant,
        options: &LockOptions,
        request_timeout: Duration,
        needs_tombstone: bool,
        now: Instant,
        counters: Arc<Counters>,
    ) -> Self {
        let max_hold_end = options.max_hold.map_or(Instant::NEVER, |max| now.plus(max));
        let fixed_end =
            if options.renew { Instant::NEVER } else { deadline(grant.sent, options.ttl) };
        HeldLease {
            waiter,
            token: grant.token,
            request_timeout,
            renews: options.renew,
            needs_tombstone,
            deadline: AtomicU64::new(grant.deadline.min(max_hold_end).min(fixed_end).as_nanos()),
            max_hold_end,
            min_hold_end: AtomicU64::new(now.plus(options.min_hold).as_nanos()),
            fixed_end: AtomicU64::new(fixed_end.as_nanos()),
            state: AtomicU8::new(LeaseState::Held as u8),
            since: now,
            counters,
            changed: Notify::new(),
            release_mutex: Mutex::new(()),
        }
    }

    /// Returns the instant at which the holder got the lease.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// Counts a renewal that failed.
    pub(super) fn renewal_failed(&self) {
        self.counters.renewal_failed();
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::from_nanos(self.deadline.load(Ordering::Acquire))
    }

    /// Returns the cooldown that a release at `now` would start.
    pub(super) fn cooldown(&self, now: Instant) -> Duration {
        now.until(Instant::from_nanos(self.min_hold_end.load(Ordering::Acquire)))
    }

    /// Makes a release free the name at once.
    pub(crate) fn skip_min_hold(&self) {
        self.min_hold_end.store(0, Ordering::Release);
    }

    /// Returns the same lease with other options. Their times count from now.
    pub(crate) fn with_options(&self, options: &LockOptions, now: Instant) -> Self {
        let deadline = self.deadline();
        let grant = Grant { token: self.token, sent: now, deadline, handed_over: true };
        let waiter = self.waiter.clone();
        let counters = self.counters.clone();
        HeldLease::new(
            waiter,
            grant,
            options,
            self.request_timeout,
            self.needs_tombstone,
            now,
            counters,
        )
    }

    /// Returns true if a renewal can still move the deadline.
    pub(crate) fn can_extend(&self) -> bool {
        self.deadline() < self.max_hold_end
    }

    /// Returns the request that makes the lease last for `ttl` from now. It never shortens the
    /// lease.
    pub(crate) fn renewal(&self, ttl: Duration, now: Instant) -> Renewal {
        let mut renewal = Renewal::new(self.waiter.clone(), self.token);
        let ttl_until = |end| now.until(end) + 2 * margin(now.until(end));
        // No later request can shorten the lease, so don't ask for time beyond `max_hold`.
        let ttl = ttl.min(ttl_until(self.max_hold_end).max(self.waiter.ttl));
        // The request must reach the current deadline, because a new primary may have missed a
        // longer renewal.
        let is_deadline_later = deadline(now, ttl) < self.deadline();
        renewal.ttl = if is_deadline_later { ttl_until(self.deadline()) } else { ttl };
        renewal
    }

    /// Moves the deadline after a successful renewal that was sent at `sent`. A lease that has
    /// ended stays ended.
    pub(crate) fn extend(&self, ttl: Duration, sent: Instant, validity: Validity, now: Instant) {
        let wanted = deadline(sent, ttl);
        self.fixed_end.fetch_max(wanted.as_nanos(), Ordering::AcqRel);
        // The request may have asked for more. If that extra time counted, each renewal would add a
        // margin to the deadline.
        self.extend_to(validity.deadline(sent, ttl).min(wanted), now);
    }

    /// Moves the deadline to `until`, or as close to it as the options allow.
    pub(crate) fn extend_to(&self, until: Instant, now: Instant) {
        let fixed_end = Instant::from_nanos(self.fixed_end.load(Ordering::Acquire));
        let deadline = until.min(self.max_hold_end).min(fixed_end);
        // A lease past its deadline is lost permanently, even if the backend still knows it.
        if self.state_at(now) == LeaseState::Held {
            self.deadline.fetch_max(deadline.as_nanos(), Ordering::AcqRel);
        }
    }

    pub(crate) fn state(&self) -> LeaseState {
        self.state_at(Instant::now())
    }

    /// Returns the state at `now`, and marks a lease past its deadline as lost.
    pub(crate) fn state_at(&self, now: Instant) -> LeaseState {
        if self.stored_state() == LeaseState::Held && now >= self.deadline() {
            self.lose(LossReason::Expired);
        }
        self.stored_state()
    }

    fn stored_state(&self) -> LeaseState {
        match self.state.load(Ordering::Acquire) {
            0 => LeaseState::Held,
            1 => LeaseState::Lost,
            2 => LeaseState::Releasing,
            _ => LeaseState::Released,
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.state() == LeaseState::Held
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.state() == LeaseState::Lost
    }

    /// Waits until the lease ends. Cancel-safe.
    pub(crate) async fn ended(&self) -> LeaseEnd {
        match Engine::current() {
            Ok(engine) => engine.call(self.wait_for_end()).await,
            // Only a forked child can lack an engine here, and it never holds the lease.
            Err(_) => LeaseEnd::Lost,
        }
    }

    async fn wait_for_end(&self) -> LeaseEnd {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match self.state() {
                LeaseState::Lost => return LeaseEnd::Lost,
                LeaseState::Releasing | LeaseState::Released => return LeaseEnd::Released,
                LeaseState::Held => {}
            }
            let left = Instant::now().until(self.deadline());
            drop(timeout(left, changed).await);
        }
    }

    /// Marks the lease as lost, unless it was released.
    ///
    /// Only the watchdog logs the loss. A caller of this function may hold a mutex that the user's
    /// log handler needs.
    pub(crate) fn lose(&self, reason: LossReason) {
        if self.transition(LeaseState::Held, LeaseState::Lost) {
            self.counters.record_loss(reason);
            self.counters.record_hold(self.since.until(Instant::now()));
            self.changed.notify_waiters();
        }
    }

    /// Changes a held lease to [`LeaseState::Releasing`]. Returns the state before the change.
    pub(super) fn begin_release(&self) -> LeaseState {
        let now = Instant::now();
        let state = self.state_at(now);
        if state == LeaseState::Held {
            if !self.transition(LeaseState::Held, LeaseState::Releasing) {
                return self.begin_release();
            }
            self.counters.record_hold(self.since.until(now));
            self.changed.notify_waiters();
        }
        state
    }

    /// Ends a release with the backend's reply.
    pub(super) fn finish_release(&self, reply: ReleaseReply) {
        let end =
            if reply == ReleaseReply::Released { LeaseState::Released } else { LeaseState::Lost };
        if self.transition(LeaseState::Releasing, end) {
            if end == LeaseState::Lost {
                self.counters.record_loss(LossReason::Revoked);
            }
            self.changed.notify_waiters();
        }
    }

    fn transition(&self, from: LeaseState, to: LeaseState) -> bool {
        self.state
            .compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}
