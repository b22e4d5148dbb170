//! The state of a held lease, which its holder, the watchdog and the backend's reader share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use crate::diagnostics::stats::{Counters, Loss};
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
pub(crate) enum State {
    Held,
    Lost,
    Releasing,
    Released,
}

/// A held lease.
pub(crate) struct HeldLease {
    pub(crate) waiter: Arc<LockRequest>,
    pub(crate) token: Token,
    /// The time limit of one request for this lease.
    pub(crate) request_limit: Duration,
    /// True if the watchdog renews the lease.
    pub(crate) renews: bool,
    /// True if a request that can introduce this owner id got no answer. The release then leaves a
    /// mark.
    pub(crate) unanswered: bool,
    /// The deadline in nanoseconds of [`Instant`]. It never moves back.
    deadline: AtomicU64,
    /// The end of `max_hold`. No deadline goes beyond it.
    limit: Instant,
    /// The end of `min_hold`, in nanoseconds of [`Instant`]. If the lease is released earlier, the
    /// name rests until then.
    rests_until: AtomicU64,
    /// The end of a fixed lease, in nanoseconds of [`Instant`].
    ///
    /// The session of the lease may last longer, but no deadline goes beyond this end. Only
    /// renewing the lease moves it.
    fixed_end: AtomicU64,
    state: AtomicU8,
    since: Instant,
    numbers: Arc<Counters>,
    changed: Notify,
    /// Allows one release at a time. A second one would find no lease and report it as lost.
    pub(super) turn: Mutex<()>,
}

impl HeldLease {
    pub(crate) fn new(
        waiter: Arc<LockRequest>,
        grant: Grant,
        options: &LockOptions,
        request_limit: Duration,
        unanswered: bool,
        now: Instant,
        numbers: Arc<Counters>,
    ) -> Self {
        let limit = options.max_hold.map_or(Instant::NEVER, |max| now.plus(max));
        let fixed_end =
            if options.renew { Instant::NEVER } else { deadline(grant.sent, options.ttl) };
        HeldLease {
            waiter,
            token: grant.token,
            request_limit,
            renews: options.renew,
            unanswered,
            deadline: AtomicU64::new(grant.deadline.min(limit).min(fixed_end).as_nanos()),
            limit,
            rests_until: AtomicU64::new(now.plus(options.min_hold).as_nanos()),
            fixed_end: AtomicU64::new(fixed_end.as_nanos()),
            state: AtomicU8::new(State::Held as u8),
            since: now,
            numbers,
            changed: Notify::new(),
            turn: Mutex::new(()),
        }
    }

    /// Returns the instant at which the holder got the lease.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// Counts a renewal that failed.
    pub(super) fn renewal_failed(&self) {
        self.numbers.renewal_failed();
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::from_nanos(self.deadline.load(Ordering::Acquire))
    }

    /// Returns how long the name would rest after a release.
    pub(super) fn rest(&self, now: Instant) -> Duration {
        now.until(Instant::from_nanos(self.rests_until.load(Ordering::Acquire)))
    }

    /// Lets a release free the name at once.
    pub(crate) fn skip_min_hold(&self) {
        self.rests_until.store(0, Ordering::Release);
    }

    /// Returns the same lease with other options. Their times count from now.
    pub(crate) fn with_options(&self, options: &LockOptions, now: Instant) -> Self {
        let deadline = self.deadline();
        let grant = Grant { token: self.token, sent: now, deadline, handed_over: true };
        let waiter = self.waiter.clone();
        let numbers = self.numbers.clone();
        HeldLease::new(waiter, grant, options, self.request_limit, self.unanswered, now, numbers)
    }

    /// Returns true if a renewal can still move the deadline.
    pub(crate) fn can_extend(&self) -> bool {
        self.deadline() < self.limit
    }

    /// Returns the request that makes the lease last for `ttl` from now. It never shortens the
    /// lease.
    pub(crate) fn renewal(&self, ttl: Duration, now: Instant) -> Renewal {
        let mut renewal = Renewal::new(self.waiter.clone(), self.token);
        let ttl_until = |end| now.until(end) + 2 * margin(now.until(end));
        // No later request takes time back, so a long renewal stops at `max_hold`.
        let ttl = ttl.min(ttl_until(self.limit).max(self.waiter.ttl));
        // The request covers the deadline, because a new primary may have missed a longer renewal.
        let longer = deadline(now, ttl) < self.deadline();
        renewal.ttl = if longer { ttl_until(self.deadline()) } else { ttl };
        renewal
    }

    /// Moves the deadline after a successful renewal that was sent at `sent`. A lease that has
    /// ended stays ended.
    pub(crate) fn extend(&self, ttl: Duration, sent: Instant, term: Validity, now: Instant) {
        let wanted = deadline(sent, ttl);
        self.fixed_end.fetch_max(wanted.as_nanos(), Ordering::AcqRel);
        // The request may have asked for more. If that counted, each renewal would add a margin.
        self.extend_to(term.deadline(sent, ttl).min(wanted), now);
    }

    /// Moves the deadline to `until`, or as close to it as the options allow.
    pub(crate) fn extend_to(&self, until: Instant, now: Instant) {
        let fixed_end = Instant::from_nanos(self.fixed_end.load(Ordering::Acquire));
        let deadline = until.min(self.limit).min(fixed_end);
        // A lease past its deadline is lost for good, even if the backend still knows it.
        if self.state_at(now) == State::Held {
            self.deadline.fetch_max(deadline.as_nanos(), Ordering::AcqRel);
        }
    }

    pub(crate) fn state(&self) -> State {
        self.state_at(Instant::now())
    }

    /// Returns the state at `now`, and marks a lease past its deadline as lost.
    pub(crate) fn state_at(&self, now: Instant) -> State {
        if self.marked() == State::Held && now >= self.deadline() {
            self.lose(Loss::Expired);
        }
        self.marked()
    }

    fn marked(&self) -> State {
        match self.state.load(Ordering::Acquire) {
            0 => State::Held,
            1 => State::Lost,
            2 => State::Releasing,
            _ => State::Released,
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.state() == State::Held
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.state() == State::Lost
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
                State::Lost => return LeaseEnd::Lost,
                State::Releasing | State::Released => return LeaseEnd::Released,
                State::Held => {}
            }
            let left = Instant::now().until(self.deadline());
            drop(timeout(left, changed).await);
        }
    }

    /// Marks the lease as lost, unless it was released.
    ///
    /// Only the watchdog logs the loss. A caller of this function may hold a lock that a reader of
    /// the log needs.
    pub(crate) fn lose(&self, how: Loss) {
        if self.change(State::Held, State::Lost) {
            self.numbers.lost(how);
            self.numbers.used(self.since.until(Instant::now()));
            self.changed.notify_waiters();
        }
    }

    /// Changes a held lease to [`State::Releasing`]. Returns the state before the change.
    pub(super) fn begin_release(&self) -> State {
        let now = Instant::now();
        let state = self.state_at(now);
        if state == State::Held {
            if !self.change(State::Held, State::Releasing) {
                return self.begin_release();
            }
            self.numbers.used(self.since.until(now));
            self.changed.notify_waiters();
        }
        state
    }

    pub(super) fn released(&self, verdict: ReleaseReply) {
        let end = if verdict == ReleaseReply::Released { State::Released } else { State::Lost };
        if self.change(State::Releasing, end) {
            if end == State::Lost {
                self.numbers.lost(Loss::Revoked);
            }
            self.changed.notify_waiters();
        }
    }

    fn change(&self, from: State, to: State) -> bool {
        self.state
            .compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}
