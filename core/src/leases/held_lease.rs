//! The state of a held lease, shared by its holder, the watchdog and the backend's notifications.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};

use super::confirmations::Confirmations;
use super::counters::{Counters, LossReason};
use super::local_queues::QueueEntry;
use crate::options::LockOptions;
use crate::protocol::messages::{LockRequest, ReleaseReply, Renewal};
use crate::protocol::timing::{Validity, deadline, drift_margin};
use crate::protocol::waiter::Grant;
use crate::runtime::clock::{Instant, timeout};
use crate::runtime::engine::Engine;
use crate::token::Token;

/// The reason why a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEnd {
    /// The lease was lost.
    Lost,
    /// The holder released or detached the lease.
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
    /// The backend keeps the lease for a resume, and this client no longer touches it.
    Detached,
}

/// A lease on one name.
pub(crate) struct HeldLease {
    pub(crate) waiter: Arc<LockRequest>,
    /// The token by which the backend knows the grant.
    pub(crate) token: Token,
    /// The token that the holder sees. It is higher than `token` for a successor in a turn.
    pub(crate) fencing_token: Token,
    /// The right to pass the grant on within a turn. A fair lease has no mutex.
    turn_entry: Option<std::sync::Mutex<Option<QueueEntry>>>,
    /// Shared by all leases of a turn, from its first handover on.
    pub(super) confirmations: OnceLock<Arc<Confirmations>>,
    /// True if the backend has revoked the grant, even after this lease's release.
    is_revoked: AtomicBool,
    /// The timeout of one request for this lease.
    pub(crate) request_timeout: Duration,
    /// True if the watchdog renews the lease.
    pub(crate) auto_renew: bool,
    pub(super) max_hold: Option<Duration>,
    pub(super) group: Option<Arc<str>>,
    /// True if an unanswered acquire request with this owner id could still reach the server. The
    /// release then leaves a tombstone, so that the server rejects that request.
    pub(crate) needs_tombstone: bool,
    /// The deadline of the grant, as [`Instant`] nanoseconds. It only increases. It can exceed
    /// `max_hold_expiry`, because a successor inherits the grant but has its own `max_hold`.
    deadline: AtomicU64,
    /// The instant at which `max_hold` expires. The deadline never exceeds it.
    max_hold_expiry: Instant,
    /// The instant at which `min_hold` expires, in nanoseconds. If the lease is released before
    /// that instant, the lock stays unavailable until then.
    min_hold_expiry: AtomicU64,
    /// The instant at which a lease without automatic renewal expires, in nanoseconds.
    ///
    /// It caps the deadline even if the backend's session lasts longer. Only a renewal moves it.
    fixed_expiry: AtomicU64,
    state: AtomicU8,
    is_loss_expected: AtomicBool,
    /// The number of [`LeasePin`]s.
    pins: AtomicU64,
    acquired_at: Instant,
    counters: Arc<Counters>,
    changed: Notify,
    /// Serializes releases. Otherwise a concurrent second release would find no lease on the server
    /// and report it as lost.
    pub(super) release_mutex: Mutex<()>,
    pub(super) releases_sent: AtomicU64,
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
        let max_hold_expiry = options.max_hold.map_or(Instant::NEVER, |max| now.plus(max));
        let fixed_expiry =
            if options.renew { Instant::NEVER } else { deadline(grant.sent, options.ttl) };
        HeldLease {
            waiter,
            token: grant.token,
            fencing_token: grant.token,
            turn_entry: None,
            confirmations: OnceLock::new(),
            is_revoked: AtomicBool::new(false),
            request_timeout,
            auto_renew: options.renew,
            max_hold: options.max_hold,
            group: options.group.clone(),
            needs_tombstone,
            deadline: AtomicU64::new(grant.deadline.min(fixed_expiry).as_nanos()),
            max_hold_expiry,
            min_hold_expiry: AtomicU64::new(now.plus(options.min_hold).as_nanos()),
            fixed_expiry: AtomicU64::new(fixed_expiry.as_nanos()),
            state: AtomicU8::new(LeaseState::Held as u8),
            is_loss_expected: AtomicBool::new(false),
            pins: AtomicU64::new(0),
            acquired_at: now,
            counters,
            changed: Notify::new(),
            release_mutex: Mutex::new(()),
            releases_sent: AtomicU64::new(0),
        }
    }

    /// Makes this lease the holder of a turn, if there is an `entry`.
    pub(super) fn in_turn(self, entry: Option<QueueEntry>, fencing_token: Token) -> Self {
        HeldLease { fencing_token, turn_entry: entry.map(|entry| Some(entry).into()), ..self }
    }

    pub(super) fn lock_turn_entry(&self) -> Option<MutexGuard<'_, Option<QueueEntry>>> {
        Some(self.turn_entry.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn take_turn_entry(&self) -> Option<QueueEntry> {
        self.lock_turn_entry()?.take()
    }

    /// Makes this lease the last one of its turn. Does nothing after its release.
    pub(crate) fn end_turn(&self) {
        drop(self.take_turn_entry());
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    /// Returns the instant at which the holder got the lease.
    pub(crate) fn acquired_at(&self) -> Instant {
        self.acquired_at
    }

    /// Counts a renewal that failed.
    pub(super) fn record_renewal_failure(&self) {
        self.counters.record_renewal_failure();
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.grant_deadline().min(self.max_hold_expiry)
    }

    pub(super) fn grant_deadline(&self) -> Instant {
        Instant::from_nanos(self.deadline.load(Ordering::Acquire))
    }

    /// Returns the part of `min_hold` that remains at `now`. A release blocks the lock for that
    /// long.
    pub(super) fn remaining_cooldown(&self, now: Instant) -> Duration {
        now.until(Instant::from_nanos(self.min_hold_expiry.load(Ordering::Acquire)))
    }

    /// Disables `min_hold`, so that a release starts no cooldown.
    pub(crate) fn skip_min_hold(&self) {
        self.min_hold_expiry.store(0, Ordering::Release);
    }

    /// Keeps the loss of this lease out of the log.
    pub(crate) fn expect_loss(&self) {
        self.is_loss_expected.store(true, Ordering::Release);
    }

    pub(super) fn is_loss_expected(&self) -> bool {
        self.is_loss_expected.load(Ordering::Acquire)
    }

    /// Returns a copy of this lease with new options. `max_hold`, `min_hold` and the ttl of a
    /// non-renewing lease are counted from `now`.
    pub(crate) fn with_options(&self, options: &LockOptions, now: Instant) -> Self {
        let copy = self.with_same_grant(options, now, self.counters.clone());
        copy.in_turn(self.take_turn_entry(), self.fencing_token)
    }

    /// Returns a lease that begins at `now`, with this lease's grant and the grant's deadline.
    pub(super) fn with_same_grant(
        &self,
        options: &LockOptions,
        now: Instant,
        counters: Arc<Counters>,
    ) -> Self {
        let deadline = self.grant_deadline();
        let grant = Grant { token: self.token, sent: now, deadline };
        let waiter = self.waiter.clone();
        let lease = HeldLease::new(
            waiter,
            grant,
            options,
            self.request_timeout,
            self.needs_tombstone,
            now,
            counters,
        );
        HeldLease { confirmations: self.confirmations.clone(), ..lease }
    }

    /// Returns true if the deadline hasn't reached the `max_hold` limit yet.
    pub(crate) fn can_extend(&self) -> bool {
        self.deadline() < self.max_hold_expiry
    }

    /// Returns `max_hold` if that limit has ended the lease.
    pub(super) fn reached_max_hold(&self) -> Option<Duration> {
        let is_over = !self.can_extend() && self.max_hold_expiry <= Instant::now();
        self.max_hold.filter(|_| is_over && !self.is_revoked())
    }

    /// Returns the request that makes the lease last for `ttl` from now. It never shortens the
    /// lease.
    pub(crate) fn renewal_request(&self, ttl: Duration, now: Instant) -> Renewal {
        let mut renewal = Renewal::new(self.waiter.clone(), self.token);
        let ttl_until = |end| now.until(end) + 2 * drift_margin(now.until(end));
        // Don't ask for time beyond `max_hold`. The server never shortens a lease, so the excess
        // would block other waiters.
        let ttl = ttl.min(ttl_until(self.max_hold_expiry).max(self.waiter.ttl));
        // Request a ttl that covers at least the current deadline. After a failover, the new
        // primary may have missed the renewal that set this deadline, and would expire the lease
        // too soon.
        let is_deadline_later = deadline(now, ttl) < self.deadline();
        renewal.ttl = if is_deadline_later { ttl_until(self.deadline()) } else { ttl };
        renewal
    }

    /// Extends the deadline after a successful renewal that was sent at `sent`. Does nothing if the
    /// lease has ended.
    pub(crate) fn extend(&self, ttl: Duration, sent: Instant, validity: Validity, now: Instant) {
        let wanted = deadline(sent, ttl);
        self.fixed_expiry.fetch_max(wanted.as_nanos(), Ordering::AcqRel);
        // Count only `ttl`, even if the request added a clock drift margin to it. Otherwise those
        // margins would accumulate in the deadline with each renewal.
        self.extend_deadline_to(validity.deadline(sent, ttl).min(wanted), now);
    }

    /// Extends the deadline to `until`, but not beyond `max_hold` or the expiry of a non-renewing
    /// lease.
    pub(crate) fn extend_deadline_to(&self, until: Instant, now: Instant) {
        let fixed_expiry = Instant::from_nanos(self.fixed_expiry.load(Ordering::Acquire));
        let deadline = until.min(self.max_hold_expiry).min(fixed_expiry);
        // A lease that has passed its deadline stays lost, even if the backend still stores it.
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
            self.mark_lost(LossReason::Expired);
        }
        self.stored_state()
    }

    fn stored_state(&self) -> LeaseState {
        match self.state.load(Ordering::Acquire) {
            0 => LeaseState::Held,
            1 => LeaseState::Lost,
            2 => LeaseState::Releasing,
            3 => LeaseState::Released,
            _ => LeaseState::Detached,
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
            // Getting the engine can fail only in a forked child. A child never holds its parent's
            // lease, so report the lease as lost.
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
                LeaseState::Releasing | LeaseState::Released | LeaseState::Detached => {
                    return LeaseEnd::Released;
                }
                LeaseState::Held => {}
            }
            let left = Instant::now().until(self.deadline());
            let _ = timeout(left, changed).await;
        }
    }

    /// Marks the lease as lost, unless it was released.
    ///
    /// The watchdog logs the loss later. Logging here could deadlock, because the caller may hold a
    /// mutex that the user's log handler needs.
    pub(crate) fn mark_lost(&self, reason: LossReason) {
        self.is_revoked.fetch_or(reason == LossReason::Revoked, Ordering::AcqRel);
        if self.transition(LeaseState::Held, LeaseState::Lost) {
            self.counters.record_loss(reason);
            self.counters.record_hold(self.acquired_at.until(Instant::now()));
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
            self.counters.record_hold(self.acquired_at.until(now));
            self.changed.notify_waiters();
        }
        state
    }

    /// Marks a releasing lease as released or lost, according to the backend's reply.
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

    /// Marks a held lease as detached. Returns false if the lease has ended.
    pub(super) fn mark_detached(&self) -> bool {
        let is_detached = self.is_held() && self.transition(LeaseState::Held, LeaseState::Detached);
        if is_detached {
            self.counters.record_hold(self.acquired_at.until(Instant::now()));
            self.changed.notify_waiters();
        }
        is_detached
    }

    pub(crate) fn pin(self: &Arc<Self>) -> LeasePin {
        self.pins.fetch_add(1, Ordering::AcqRel);
        LeasePin(self.clone())
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.pins.load(Ordering::Acquire) > 0
    }

    fn transition(&self, from: LeaseState, to: LeaseState) -> bool {
        self.state
            .compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

/// Keeps a lease from being detached, until it is dropped.
pub(crate) struct LeasePin(Arc<HeldLease>);

impl Drop for LeasePin {
    fn drop(&mut self) {
        self.0.pins.fetch_sub(1, Ordering::AcqRel);
    }
}
