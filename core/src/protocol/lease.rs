//! The state machine of a lease, from its grant to its end: events go in, steps come out.
//!
//! This code implements the guarantees for deadlines and losses (G2, G6). It does no I/O and reads
//! no clock. `docs/how-it-works.md` draws the states, and no event leads back to an earlier one.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::deadline::{Deadline, Limits};
use crate::error::Error;
use crate::protocol::instant::Instant;
use crate::protocol::loss::{LossCause, RenewalHistory};
use crate::protocol::messages::{LockRequest, ReleaseReply, RenewReply, Renewal};
use crate::protocol::timing::{Validity, deadline, drift_margin};
use crate::protocol::waiter::Grant;
use crate::token::Token;

mod deadline;

/// The shortest delay between two renewals of a lease.
const MIN_RENEWAL_DELAY: Duration = Duration::from_millis(5);
/// The maximum delay before a failed renewal is retried.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The most time by which a renewal is advanced, so that it can share a request with others.
const MAX_RENEWAL_ADVANCE: Duration = Duration::from_secs(1);
/// The longest delay before a lease without automatic renewal gets its full ttl back.
const MAX_REFILL_DELAY: Duration = Duration::from_millis(500);

/// The state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Held,
    /// Another name of the lock is lost. The holder may still be working, so this name stays locked
    /// until its release or its deadline. It is only renewed if that other name is `Kept`.
    RunningOut,
    /// The lease is lost, because a [run](crate::protocol::runs) has forgotten it or an outage has
    /// outlasted it. The client restores and renews its key, because the holder may still be working.
    Kept,
    /// The lease is lost, and the client has yet to release anything that the server has left of it.
    Clearing,
    Releasing,
    Lost,
    Released,
    /// The backend keeps the lease for a resume, and this client no longer touches it.
    Detached,
}

impl State {
    /// All states, in the order of their numbers.
    pub(crate) const ALL: [State; 8] = {
        use State::*;
        [Held, RunningOut, Kept, Clearing, Releasing, Lost, Released, Detached]
    };

    pub(crate) fn is_held(self) -> bool {
        matches!(self, State::Held | State::RunningOut)
    }

    pub(crate) fn is_lost(self) -> bool {
        matches!(self, State::Kept | State::Clearing | State::Lost)
    }

    /// Returns true if the lease keeps others out for a holder that may still be working.
    pub(crate) fn has_lock(self) -> bool {
        self.is_held() || self == State::Kept
    }
}

/// An input of the [`LeaseMachine`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event<'a> {
    /// Only time has passed.
    Clock,
    /// The lease is [due](LeaseMachine::due).
    Timer,
    /// The retry of the [awaited](LeaseMachine::awaited) request is only due at this instant.
    RetryPostponed(Instant),
    /// The backend has replied to the request of an [`Action::Send`].
    Reply(Request, Result<RenewReply, &'a Error>),
    /// The holder's own renewal for this ttl, which was sent at this instant, has succeeded.
    Renewed(Duration, Instant, Validity),
    /// An attempt of the holder's renewal or release has failed.
    Failed(&'a Error),
    /// The lease's session lasts until this instant. One heartbeat doesn't renew a session, so its
    /// backend says when an outage is over.
    SessionExtended {
        until: Instant,
        has_recovered: bool,
    },
    /// The connection that keeps the lease's session alive has broken.
    SessionFailed(&'a Error),
    /// The server may have dropped the lease.
    Hint,
    /// A connection has ended or a new run has begun, so all holders ask the server at `ask_at`.
    Incident {
        ask_at: Instant,
    },
    /// The server no longer has the lease.
    Revoked,
    /// The server lacks the lease since a restart, a failover or an eviction.
    Forgotten,
    /// The server lacks the lease since a flush.
    Flushed,
    /// A lock with several names has taken its last one, so the user's limits begin to count.
    AllTaken(Limits),
    OtherNameLost {
        is_kept: bool,
    },
    /// The holder has been told of the loss, so it may never release the lease, except in a block.
    Told,
    /// The client is closed by force. At the process's exit, that loss is expected.
    Closed {
        is_exit: bool,
    },
    Detach,
    /// The holder begins its release.
    Release,
    ReleaseReply(ReleaseReply),
    /// The client is ready to log a loss, and to release a lost lease.
    CleanUp,
}

impl Event<'_> {
    /// Returns the event for a reply that isn't `Renewed`.
    pub(crate) fn of_loss(reply: RenewReply) -> Self {
        match reply {
            RenewReply::Lost => Event::Revoked,
            RenewReply::Flushed => Event::Flushed,
            _ => Event::Forgotten,
        }
    }
}

/// One request of the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) purpose: Purpose,
    number: u32,
    pub(crate) sent: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A success adds this time, counted from the request.
    Renew(Duration),
    /// Asks whether the server has the lease, and moves no deadline.
    Check,
    /// Stores a forgotten lease again, and renews it if it has renewals.
    Restore,
}

/// The result of an event.
#[derive(Debug)]
pub(crate) struct Step {
    /// The state in which the event found the lease, once the clock had been applied.
    pub(crate) found: State,
    /// The cause that explains the loss, unless an earlier step has given one.
    pub(crate) cause: Option<LossCause>,
    /// True if only the clock has ended the lease.
    pub(crate) has_expired: bool,
    pub(crate) report: Option<Report>,
    pub(crate) action: Option<Action>,
}

/// News for the log and the statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Loss,
    /// A renewal has failed for the first time since the last success, which is worth a warning.
    FirstFailure,
    Failure,
}

/// A request that the client must send.
#[derive(Debug)]
pub(crate) enum Action {
    Send(Request, Renewal),
    /// Releases a lost lease. One attempt is enough unless it `is_stored`, as after a forced close,
    /// because the server has otherwise dropped the lease, or soon will.
    Release {
        is_stored: bool,
    },
}

/// The reason to ask the server early, until a reply shows that it has the lease.
#[derive(Clone, Copy, Debug)]
struct PendingCheck {
    /// An earlier request doesn't count.
    since: Instant,
    /// An outage is only worth a warning once it has cost this regular renewal.
    regular_due: Instant,
    /// True if a hint waits for the reply to the request in flight.
    has_hint: bool,
}

/// The rules of one lease.
#[derive(Debug)]
pub(crate) struct LeaseMachine {
    state: State,
    pub(crate) waiter: Arc<LockRequest>,
    pub(crate) token: Token,
    pub(crate) request_timeout: Duration,
    /// True if a session keeps the lease, so that it needs no renewals of its own.
    is_in_session: bool,
    pub(crate) deadline: Deadline,
    /// The instant of the next [`Event::Timer`].
    pub(crate) due: Instant,
    requests_sent: u32,
    lacks_reply: bool,
    /// The send time of the newest request, and the delay of its retry, until its reply or its error.
    in_flight: Option<(Instant, Duration)>,
    check: Option<PendingCheck>,
    /// True if the lease needs one renewal although it has no automatic ones, because the wait for
    /// further names has used up part of its ttl.
    needs_refill: bool,
    /// True if the lease is `Kept`, and the server lacks its key.
    needs_restore: bool,
    /// True if the lease has missed its deadline, so that the first reply to a restore decides.
    is_late: bool,
    /// True if the backend's next run may take a lease back that has missed its deadline.
    pub(crate) outlasts_outage: bool,
    /// True if renewals continue while the lease keeps its lock after a loss.
    outlasts_loss: bool,
    /// True if the end of a running block will release the lease, as dropping Rust's guard does.
    pub(crate) is_in_block: bool,
    is_told: bool,
    /// True if the server has ended the grant, even after this lease's release.
    pub(crate) is_revoked: bool,
    /// True if the server probably still has a lease that is `Clearing`.
    is_stored: bool,
    /// True if the log must report a loss, and hasn't yet.
    pub(crate) reports_loss: bool,
    pub(crate) history: RenewalHistory,
}

impl LeaseMachine {
    pub(crate) fn new(
        waiter: Arc<LockRequest>,
        grant: Grant,
        limits: Limits,
        request_timeout: Duration,
        is_in_session: bool,
        now: Instant,
    ) -> Self {
        let (ttl, fixed) = (waiter.ttl, deadline(grant.sent, waiter.ttl));
        let mut lease = LeaseMachine {
            state: State::Held,
            waiter,
            token: grant.token,
            request_timeout,
            is_in_session,
            deadline: Deadline::new(grant.deadline, fixed, limits, now),
            due: Instant::NEVER,
            requests_sent: 0,
            lacks_reply: false,
            in_flight: None,
            check: None,
            needs_refill: false,
            needs_restore: false,
            is_late: false,
            outlasts_outage: false,
            outlasts_loss: true,
            is_in_block: true,
            is_told: false,
            is_revoked: false,
            is_stored: false,
            reports_loss: true,
            history: RenewalHistory::default(),
        };
        // A slow reply, or the earlier callers of a turn, have used up part of the interval.
        let renewal = lease.is_renewed().then(|| next_renewal(lease.granted_at(), ttl, now));
        lease.schedule(renewal.unwrap_or(Instant::NEVER));
        lease
    }

    /// Returns the lease of the next caller of a turn, which inherits the grant and its errors.
    pub(crate) fn successor(&self, limits: Limits, now: Instant) -> Self {
        let grant = Grant { token: self.token, sent: now, deadline: self.deadline.of_grant };
        let (waiter, timeout) = (self.waiter.clone(), self.request_timeout);
        let next = Self::new(waiter, grant, limits, timeout, self.is_in_session, now);
        LeaseMachine { history: self.history.clone(), ..next }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Returns the instant from which the grant's ttl counts.
    pub(crate) fn granted_at(&self) -> Instant {
        let ttl = self.waiter.ttl;
        self.deadline.of_grant.minus(ttl.saturating_sub(drift_margin(ttl))).min(self.deadline.began)
    }

    /// Returns the send time of the request in flight and the delay of its retry, unless a check needs
    /// a newer request.
    pub(crate) fn awaited(&self) -> Option<(Instant, Duration)> {
        self.in_flight.filter(|(sent, _)| self.check.is_none_or(|check| check.since <= *sent))
    }

    /// Returns the request that makes the lease last for `ttl` from now, and never shortens it.
    pub(crate) fn renewal(&self, ttl: Duration, now: Instant) -> Renewal {
        let ttl = self.deadline.ttl_to_request(ttl, self.waiter.ttl, now);
        Renewal { ttl, ..Renewal::new(self.waiter.clone(), self.token) }
    }

    pub(crate) fn handle(&mut self, event: Event<'_>, now: Instant) -> Step {
        let event = match self.without_stale_reply(event) {
            Event::Flushed if self.is_in_block => Event::Forgotten,
            Event::Flushed => Event::Revoked,
            event => event,
        };
        let mut step =
            Step { found: self.state, cause: None, has_expired: false, report: None, action: None };
        let is_given_up = self.is_late && !self.is_renewed();
        if self.state.has_lock() && (now >= self.deadline.get() || is_given_up) {
            step.cause = self.on_deadline(now);
            step.has_expired = !matches!(event, Event::Revoked | Event::Forgotten);
            step.found = self.state;
        }
        let state = self.state;
        match event {
            Event::Timer if state.has_lock() => step.action = self.next_request(now),
            Event::RetryPostponed(due) if state.has_lock() => self.schedule(due),
            Event::Reply(request, Ok(reply)) if state.has_lock() => {
                self.on_reply(request, reply, now)
            }
            Event::Reply(request, Err(error)) if state.has_lock() => {
                if self.check.is_none_or(|check| now >= check.regular_due) {
                    step.report = self.on_failure(error, request.sent, now);
                }
                // Otherwise, a later request has already taken the place of the retry.
                if request.number == self.requests_sent {
                    self.in_flight = None;
                    self.retry_within((self.waiter.ttl / 30).min(MAX_RETRY_DELAY), now);
                }
            }
            Event::Renewed(ttl, sent, validity) => self.on_renewed(ttl, sent, validity, now),
            Event::Failed(error) => self.record_error(error, now),
            Event::SessionExtended { until, has_recovered } => {
                self.extend(until, now);
                self.history.last_error.take_if(|_| has_recovered);
            }
            Event::SessionFailed(error) => step.report = self.on_failure(error, now, now),
            // A request in flight may be too early to show the loss. Its reply then starts the next
            // one, so hints never put a second request in flight.
            Event::Hint if state.has_lock() => match &mut self.check {
                Some(check) => (check.since, check.has_hint) = (now, true),
                None => self.ask_at(now, now),
            },
            Event::Incident { ask_at } if state.has_lock() => {
                self.ask_at(ask_at, now);
                self.check.iter_mut().for_each(|check| check.since = now);
            }
            Event::Revoked => {
                self.is_revoked = true;
                if state.has_lock() {
                    step.cause = self.lose(State::Clearing, LossCause::Revoked, now);
                }
            }
            Event::Forgotten => {
                if state.is_held() {
                    step.cause = self.lose(State::Kept, LossCause::Revoked, now);
                }
                self.begin_restore(now);
            }
            Event::AllTaken(limits) if state == State::Held => self.on_all_taken(limits, now),
            // The log and the holder's error only report the first loss of a lock.
            Event::OtherNameLost { is_kept } if state == State::Held => {
                (self.state, self.reports_loss) = (State::RunningOut, false);
                self.outlasts_loss &= is_kept;
                step.cause = Some(LossCause::OtherName);
            }
            Event::Told => self.is_told = true,
            Event::Closed { is_exit } if state.has_lock() => {
                self.reports_loss &= !is_exit || state == State::Kept;
                step.cause = self.lose(State::Clearing, LossCause::Closed, now);
                self.is_stored = true;
            }
            Event::Detach if state.is_held() => self.state = State::Detached,
            Event::Release if state.is_held() => self.state = State::Releasing,
            Event::Release if state == State::Kept => {
                (self.state, self.is_stored) = (State::Clearing, true);
            }
            Event::ReleaseReply(ReleaseReply::Released) if state == State::Releasing => {
                self.state = State::Released;
            }
            Event::ReleaseReply(_) if state == State::Releasing => {
                step.cause = self.lose(State::Lost, LossCause::Revoked, now);
                step.report = self.take_loss_report();
            }
            Event::CleanUp if state == State::Kept => step.report = self.take_loss_report(),
            Event::CleanUp if state == State::Clearing => {
                (self.state, step.report) = (State::Lost, self.take_loss_report());
                step.action = Some(Action::Release { is_stored: self.is_stored });
            }
            _ => {}
        }
        step
    }

    /// Turns a reply into the loss that it reports, or into nothing if it is from before a loss.
    fn without_stale_reply<'a>(&self, event: Event<'a>) -> Event<'a> {
        let Event::Reply(request, reply) = event else { return event };
        let (is_restore, is_kept) =
            (request.purpose == Purpose::Restore, self.state == State::Kept);
        match reply {
            _ if is_restore != (is_kept && self.needs_restore) => Event::Clock,
            Ok(loss @ (RenewReply::Lost | RenewReply::Flushed)) => Event::of_loss(loss),
            Ok(RenewReply::Forgotten) if self.is_late => Event::Revoked,
            Ok(RenewReply::Forgotten) if !is_restore => Event::Forgotten,
            Ok(RenewReply::Kept) if !is_kept => Event::Forgotten,
            _ => event,
        }
    }

    /// Loses a lease at its deadline. If the holder may still be working, the client keeps asking,
    /// because the outage may end with a new run. The deadline then only paces those requests.
    fn on_deadline(&mut self, now: Instant) -> Option<LossCause> {
        let keeps_asking =
            self.outlasts_outage && self.is_renewed() && self.deadline.may_renew(now);
        let state = if keeps_asking { State::Kept } else { State::Clearing };
        let cause = self.lose(state, LossCause::Revoked, now);
        if keeps_asking {
            self.deadline.raise(deadline(now, self.waiter.ttl));
            self.is_late = true;
            self.begin_restore(now);
        }
        cause
    }

    fn begin_restore(&mut self, now: Instant) {
        self.is_revoked = true;
        self.waiter.history.forget();
        if self.state.has_lock() && !std::mem::replace(&mut self.needs_restore, true) {
            let regular_due = self.deadline.get();
            self.due = now;
            self.check = Some(PendingCheck { since: now, regular_due, has_hint: false });
        }
    }

    /// Moves to a lost state, and returns the cause. After the deadline, only that deadline explains
    /// the loss.
    fn lose(&mut self, state: State, cause: LossCause, now: Instant) -> Option<LossCause> {
        (self.state, self.due) = (state, now);
        let (deadline, error) = (&self.deadline, self.history.last_error.clone());
        Some(match deadline.limits(now).max_hold {
            _ if now < deadline.get() => cause,
            Some(max_hold) if !deadline.can_rise() => LossCause::MaxHold(max_hold),
            _ if deadline.renews() || self.is_in_session && deadline.get() < deadline.fixed => {
                LossCause::NoRenewal(error)
            }
            _ => LossCause::Ttl(error),
        })
    }

    fn take_loss_report(&mut self) -> Option<Report> {
        std::mem::take(&mut self.reports_loss).then_some(Report::Loss)
    }

    fn is_renewed(&self) -> bool {
        let needs_renewal = match self.state {
            State::Held => self.deadline.renews() || self.needs_refill,
            _ if self.is_told && !self.is_in_block => false,
            state => state.has_lock() && self.deadline.renews() && self.outlasts_loss,
        };
        needs_renewal && !self.is_in_session
    }

    fn schedule(&mut self, due: Instant) {
        self.due = due.min(self.deadline.get());
    }

    fn ask_at(&mut self, due: Instant, now: Instant) {
        self.check.get_or_insert(PendingCheck {
            since: now,
            regular_due: self.due,
            has_hint: false,
        });
        self.due = self.due.min(due);
    }

    fn next_request(&mut self, now: Instant) -> Option<Action> {
        if !self.is_renewed() && self.check.is_none() {
            self.schedule(Instant::NEVER);
            return None;
        }
        let left = now.until(self.deadline.get());
        let (ttl, timeout) = match self.deadline.can_rise() {
            true => (self.waiter.ttl, self.request_timeout.min(left / 3)),
            // The lease lasts until `max_hold`, so this renewal only looks for a loss.
            false => (self.waiter.ttl.min(left), self.request_timeout),
        };
        let (purpose, renewal) = if self.is_renewed() {
            (Purpose::Renew(ttl), self.renewal(ttl, now))
        } else {
            // The server must keep the lease until its deadline, and no longer.
            let renewal = Renewal::new(self.waiter.clone(), self.token);
            let ttl = left + drift_margin(left);
            (Purpose::Check, Renewal { ttl, is_confirmation: true, ..renewal })
        };
        let purpose = if self.needs_restore { Purpose::Restore } else { purpose };
        let is_urgent = std::mem::replace(&mut self.lacks_reply, true) || self.check.is_some();
        let renewal = Renewal { is_urgent, is_late: self.is_late, ..renewal };
        self.requests_sent = self.requests_sent.wrapping_add(1);
        // If no reply arrives, a stalled server still gets another request before the deadline.
        self.retry_within(timeout, now);
        self.in_flight = Some((now, now.until(self.due)));
        Some(Action::Send(Request { purpose, number: self.requests_sent, sent: now }, renewal))
    }

    /// Schedules a retry. Once a lease has gone half its ttl without a renewal, jitter takes it out of
    /// its batch, which another lease may be blocking. Each retry has a new jitter, or two leases with
    /// nearly the same one would stay together until their deadline.
    fn retry_within(&mut self, mut delay: Duration, now: Instant) {
        if self.deadline.can_rise() && now.until(self.deadline.get()) < self.waiter.ttl / 2 {
            let seed = (self.waiter.owner, self.requests_sent);
            let random = BuildHasherDefault::<DefaultHasher>::new().hash_one(seed) as u8;
            delay -= delay * random.into() / 512;
        }
        self.schedule(now.plus(delay.max(MIN_RENEWAL_DELAY)));
    }

    fn on_reply(&mut self, request: Request, reply: RenewReply, now: Instant) {
        match (reply, request.purpose) {
            (RenewReply::Renewed(validity), Purpose::Renew(ttl)) => {
                self.on_renewed(ttl, request.sent, validity, now);
                self.needs_refill = false;
            }
            (RenewReply::Kept, _) => {
                self.extend(deadline(request.sent, self.waiter.ttl), now);
                (self.needs_restore, self.is_late) = (false, false);
            }
            _ => {}
        }
        (self.lacks_reply, self.in_flight) = (false, None);
        self.check.take_if(|check| check.since <= request.sent);
        let has_hint = self.check.as_mut().map(|check| std::mem::take(&mut check.has_hint));
        let due = match has_hint {
            Some(true) => now,
            Some(false) => self.due,
            None if self.is_renewed() => next_renewal(request.sent, self.waiter.ttl, now),
            None => Instant::NEVER,
        };
        self.schedule(due);
    }

    fn on_renewed(&mut self, ttl: Duration, sent: Instant, validity: Validity, now: Instant) {
        // Count only `ttl`, even if the request added a margin for clock drift to it. Otherwise those
        // margins would add up in the deadline.
        let wanted = deadline(sent, ttl);
        self.deadline.fixed = self.deadline.fixed.max(wanted);
        self.extend(validity.deadline(sent, ttl).min(wanted), now);
    }

    fn extend(&mut self, until: Instant, now: Instant) {
        if self.state == State::Held || self.is_renewed() {
            self.deadline.raise(until);
            (self.history.renewed_at, self.history.has_warned) = (now, false);
            self.history.last_error.take_if(|_| !self.is_in_session);
        }
    }

    fn on_all_taken(&mut self, limits: Limits, now: Instant) {
        let ttl = self.waiter.ttl;
        self.deadline = Deadline::new(self.deadline.of_grant, deadline(now, ttl), limits, now);
        self.needs_refill = !limits.renew && self.deadline.can_rise();
        // The delay saves a request if the lease is released quickly.
        let refill = now.plus((ttl / 10).min(MAX_REFILL_DELAY));
        self.schedule(match self.check {
            None if self.needs_refill => refill,
            None if !limits.renew => Instant::NEVER,
            _ => self.due,
        });
    }

    /// Records a failed renewal, unless the lease was renewed after that renewal was `sent`.
    fn on_failure(&mut self, error: &Error, sent: Instant, now: Instant) -> Option<Report> {
        if self.history.renewed_at > sent || !self.state.is_held() {
            return None;
        }
        self.record_error(error, now);
        let has_warned = std::mem::replace(&mut self.history.has_warned, true);
        Some(if has_warned { Report::Failure } else { Report::FirstFailure })
    }

    /// Remembers an error, unless the deadline has passed, because it then caused no loss.
    fn record_error(&mut self, error: &Error, now: Instant) {
        if now < self.deadline.get() {
            self.history.last_error = Some(Arc::new(error.duplicate()));
        }
    }
}

/// Returns the time of the renewal that follows the one that was `sent`. It is rounded down, by a
/// tenth of the interval at most, so that the leases of one ttl share their requests. With a request
/// for each lease, a slow server would exhaust the pool.
fn next_renewal(sent: Instant, ttl: Duration, now: Instant) -> Instant {
    let step = (ttl / 30).min(MAX_RENEWAL_ADVANCE).as_nanos() as u64;
    Instant::from_nanos(sent.plus(ttl / 3).as_nanos() / step * step).max(now)
}

#[cfg(test)]
pub(crate) mod tests;
