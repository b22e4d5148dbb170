//! The rules by which a waiter waits for its turn: events go in, actions come out.
//!
//! This code does no I/O and reads no clock. It contains the rules for exclusion, deadlines and
//! order (G1, G2, G5). Tests check them with plain numbers.

use std::time::Duration;

use crate::diagnostics::describe::timeout;
use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::messages::{AcquireMode, AcquireReply, Queued};
use crate::protocol::timing::{PollSchedule, claim_window, deadline};
use crate::runtime::clock::{Instant, STOPPED};
use crate::token::Token;

/// The shortest and longest pause between two looks while a foreign client holds the lock.
///
/// Only the first in line looks this often. A foreign client wakes no waiter.
const FOREIGN_POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));
/// The pause before a waiter asks a full queue again.
const FULL_QUEUE: Duration = Duration::from_secs(2);
/// The longest silence that a waiter tolerates from a backend that has answered before.
const OUTAGE: Duration = Duration::from_secs(30);
/// A backend that is silent for this long isn't just slow.
const SILENCE: Duration = Duration::from_millis(250);
/// The pause after an error. Each further error doubles it, up to a look period.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);

/// The time limits of one acquire and of its requests.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    pub(crate) name: Name,
    pub(crate) ttl: Duration,
    pub(crate) pace: PollSchedule,
    /// The caller's time limit.
    pub(crate) timeout: Option<Duration>,
    /// The time limit for the first answer.
    pub(crate) connect: Duration,
    /// The longest time for one request.
    pub(crate) request: Duration,
}

impl Limits {
    /// Returns how long a waiter waits for an answer.
    ///
    /// A try has only one request, so it waits as long as possible. A grant that takes longer than
    /// the ttl doesn't count.
    fn patience(&self, first: AcquireMode) -> Duration {
        match first {
            AcquireMode::Try => self.longest_patience(),
            _ => self.pace.request_limit(self.ttl, self.request),
        }
    }

    fn longest_patience(&self) -> Duration {
        self.ttl.min(self.request)
    }
}

/// Something that happened to a waiter.
#[derive(Debug)]
pub(crate) enum Event {
    /// The waiter got an owner id.
    ///
    /// The jitter lengthens the time between its looks, so that waiters don't look in step.
    Begun { jitter: Duration },
    /// The backend answered the request under way.
    Answer(Result<AcquireReply>),
    /// The backend reported something without a request.
    Notification(Notification),
    /// The time to wait is over.
    Time,
    /// The caller no longer wants the lock.
    Cancelled,
}

/// A notice from the backend to one waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notification {
    /// The lock was granted with this token.
    Granted(u64),
    /// A look may find something new.
    Changed,
    /// Nothing new, but the client may be closed.
    Woken,
}

/// The next step of a waiter.
#[derive(Debug)]
pub(crate) enum Action {
    /// Sends the look, if there is one, in place of the request under way. Then waits for an event
    /// until this instant.
    Wait(Option<AcquireMode>, Instant),
    /// Holds the lock.
    Hold(Grant),
    /// Begins again with a new owner id.
    BeginAgain,
    /// Reports that the lock is taken.
    Busy,
    /// Withdraws and reports the error.
    Fail(Error),
}

/// A lease that begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) token: Token,
    /// The instant before the waiter sent the request from which the grant counts.
    pub(crate) sent: Instant,
    pub(crate) deadline: Instant,
    /// The grant came by a handover, so it lasts only for a claim window.
    pub(crate) handed_over: bool,
}

/// The wait of one acquire, which may use several owner ids.
pub(crate) struct Wait {
    limits: Limits,
    /// The request for a place in the queue: [`AcquireMode::Enqueue`] or [`AcquireMode::Try`].
    first: AcquireMode,
    started: Instant,
    /// The time limit of one request. It doubles after each slower request: the server may be slow.
    patience: Duration,
    was_answered: bool,
    /// The instant of the first missing answer since the backend last answered.
    ///
    /// The time of that last answer doesn't count: a machine that was suspended sent no requests
    /// meanwhile.
    silent_since: Option<Instant>,
    last_error: Option<Error>,
    attempt: Attempt,
}

/// The part of the wait that belongs to one owner id.
struct Attempt {
    outstanding: Option<(AcquireMode, Instant)>,
    next_look: Instant,
    /// True if a new look may find something that the request under way misses.
    must_look: bool,
    jitter: Duration,
    backoff: Duration,
    /// The last answer "queued", and the instant before its request was sent.
    queued: Option<(Instant, Queued)>,
    /// The highest token that the backend pushed.
    pushed: u64,
    foreign_poll: Duration,
    /// The instant at which the waiter wanted to wake up.
    alarm: Instant,
    leftover: Leftover,
}

/// The records that the backend may have of an owner id that ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leftover {
    /// Nothing.
    None,
    /// A place in the queue or a grant.
    Place,
    /// Also a request that got no answer. The request can still arrive, so the withdrawal leaves a
    /// mark.
    Unanswered,
}

impl Attempt {
    fn new(jitter: Duration) -> Self {
        Attempt {
            outstanding: None,
            next_look: Instant::from_nanos(0),
            must_look: false,
            jitter,
            backoff: FIRST_BACKOFF,
            queued: None,
            pushed: 0,
            foreign_poll: FOREIGN_POLL.0,
            alarm: Instant::NEVER,
            leftover: Leftover::None,
        }
    }
}

impl Wait {
    pub(crate) fn new(limits: Limits, first: AcquireMode, now: Instant) -> Self {
        Wait {
            patience: limits.patience(first),
            limits,
            first,
            started: now,
            was_answered: false,
            silent_since: None,
            last_error: None,
            attempt: Attempt::new(Duration::ZERO),
        }
    }

    /// Returns the time limit of one request.
    pub(crate) fn request_limit(&self) -> Duration {
        self.patience
    }

    /// Returns how long the wait has lasted.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        self.started.until(now)
    }

    /// Returns the records that the backend may have of the current owner id.
    pub(crate) fn leftover(&self) -> Leftover {
        self.attempt.leftover
    }

    /// Processes an event and returns the next action.
    pub(crate) fn on(&mut self, event: Event, now: Instant) -> Action {
        let end = match event {
            Event::Begun { jitter } => {
                self.attempt = Attempt::new(jitter);
                None
            }
            Event::Answer(Ok(look)) => self.answered(look, now),
            Event::Answer(Err(error)) => self.failed(error, now),
            Event::Notification(Notification::Granted(token)) => {
                self.attempt.pushed = self.attempt.pushed.max(token);
                self.claim(now)
            }
            Event::Notification(Notification::Changed) => {
                self.attempt.must_look = true;
                None
            }
            Event::Notification(Notification::Woken) | Event::Time => None,
            Event::Cancelled => Some(Action::Fail(Error::cancelled(&self.limits.name))),
        };
        end.unwrap_or_else(|| self.go_on(now))
    }

    fn answered(&mut self, look: AcquireReply, now: Instant) -> Option<Action> {
        let (_, sent) = self.attempt.outstanding.take()?;
        self.was_answered = true;
        self.silent_since = None;
        self.last_error = None;
        self.attempt.backoff = FIRST_BACKOFF;
        if matches!(look, AcquireReply::Busy | AcquireReply::Gone)
            && self.attempt.leftover == Leftover::Place
        {
            self.attempt.leftover = Leftover::None;
        }
        match look {
            AcquireReply::Granted(token, term) => {
                let deadline = term.deadline(sent, self.limits.ttl);
                let left = now.until(deadline);
                Some(if !left.is_zero() {
                    // The backend may have granted the lock by a handover, before this request.
                    let handed_over = left < self.limits.ttl / 2;
                    Action::Hold(Grant { token, sent, deadline, handed_over })
                } else if self.first == AcquireMode::Try {
                    Action::Busy
                } else {
                    Action::BeginAgain
                })
            }
            AcquireReply::Queued(queued) => {
                self.attempt.queued = Some((sent, queued));
                self.attempt.next_look = now.plus(self.look_after(queued));
                self.claim(now)
            }
            AcquireReply::Busy => Some(Action::Busy),
            AcquireReply::Gone => Some(Action::BeginAgain),
            AcquireReply::Full => {
                self.attempt.next_look = now.plus(FULL_QUEUE + self.attempt.jitter);
                None
            }
        }
    }

    /// Handles an error. The waiter tries again only if that can help.
    fn failed(&mut self, error: Error, now: Instant) -> Option<Action> {
        let (mode, _) = self.attempt.outstanding.take()?;
        if error.was_applied() {
            self.attempt.leftover = Leftover::Unanswered;
        } else if error.is_transient() {
            return self.unanswered(mode, error, now, self.attempt.backoff);
        } else if self.attempt.queued.is_none() && self.attempt.leftover == Leftover::Place {
            // The backend answered and wrote nothing.
            self.attempt.leftover = Leftover::None;
        }
        Some(Action::Fail(error.of_lock(&self.limits.name)))
    }

    fn unanswered(
        &mut self,
        mode: AcquireMode,
        error: Error,
        now: Instant,
        pause: Duration,
    ) -> Option<Action> {
        if mode != AcquireMode::Poll {
            self.attempt.leftover = Leftover::Unanswered;
        }
        if mode == AcquireMode::Try {
            return Some(Action::Fail(error.of_lock(&self.limits.name)));
        }
        self.silent_since.get_or_insert(now);
        self.last_error = Some(error);
        self.attempt.next_look = now.plus(pause);
        self.attempt.backoff =
            (self.attempt.backoff * 2).min(self.poll_interval().max(FIRST_BACKOFF));
        None
    }

    /// Returns a pushed grant that counts. If too little of its time is left, the waiter looks
    /// again instead.
    ///
    /// A push counts only after an answer "queued", and only with a token that a later grant can
    /// have. An older grant may have expired, and another waiter may hold the lock.
    ///
    /// The grant's time runs from the request of that answer, because the grant came later. The
    /// arrival of the push tells nothing, because the push may have been under way for long.
    fn claim(&mut self, now: Instant) -> Option<Action> {
        let (sent, queued) = self.attempt.queued?;
        let token =
            Token::new(self.attempt.pushed).filter(|token| token.get() >= queued.min_token)?;
        let window = claim_window(self.limits.ttl);
        let deadline = deadline(sent, window);
        if now.until(deadline) < window / 3 {
            self.attempt.must_look = true;
            return None;
        }
        Some(Action::Hold(Grant { token, sent, deadline, handed_over: true }))
    }

    fn go_on(&mut self, now: Instant) -> Action {
        let is_first_look = self.attempt.leftover == Leftover::None;
        if !is_first_look {
            // The process was stopped. Answers that arrived meanwhile come first, before any time
            // limit.
            if self.attempt.outstanding.is_some() && self.attempt.alarm.until(now) >= STOPPED {
                self.attempt.alarm = now.plus(STOPPED);
                return Action::Wait(None, self.attempt.alarm);
            }
            if let Some(error) = self.out_of_time(now) {
                return Action::Fail(error);
            }
        }
        let limit = self.patience;
        if let Some((mode, _)) =
            self.attempt.outstanding.take_if(|(_, sent)| now >= sent.plus(limit))
        {
            self.patience = (limit * 2).min(self.limits.longest_patience());
            let error = Error::no_reply(limit);
            if let Some(end) = self.unanswered(mode, error, now, Duration::ZERO) {
                return end;
            }
        }
        let mut look = None;
        let is_due = self.attempt.must_look || now >= self.attempt.next_look;
        if self.attempt.outstanding.is_none() && is_due {
            self.attempt.must_look = false;
            let mode = if self.attempt.queued.is_some() { AcquireMode::Poll } else { self.first };
            look = Some(mode);
            self.attempt.outstanding = Some((mode, now));
            if self.attempt.leftover == Leftover::None {
                self.attempt.leftover = Leftover::Place;
            }
        }
        let due = match self.attempt.outstanding {
            Some((_, sent)) => sent.plus(self.patience),
            None => self.attempt.next_look,
        };
        self.attempt.alarm = due.min(self.times_out_at()).min(self.gives_up_at());
        Action::Wait(look, self.attempt.alarm)
    }

    fn times_out_at(&self) -> Instant {
        self.limits.timeout.map_or(Instant::NEVER, |timeout| self.started.plus(timeout))
    }

    fn gives_up_at(&self) -> Instant {
        match self.silent_since {
            _ if !self.was_answered => self.started.plus(self.limits.connect),
            Some(since) => since.plus(OUTAGE),
            None => Instant::NEVER,
        }
    }

    /// Returns the error of a wait that has reached a time limit.
    ///
    /// A backend that never answered counts as unavailable, even if the caller's time limit came
    /// first.
    fn out_of_time(&mut self, now: Instant) -> Option<Error> {
        let waited = self.started.until(now);
        let timed_out = now >= self.times_out_at();
        let is_hasty = self.limits.timeout.is_some_and(|timeout| timeout < SILENCE);
        let may_be_slow = is_hasty && self.last_error.is_none();
        if timed_out && (self.was_answered || may_be_slow) {
            let error = timeout(&self.limits.name, self.limits.timeout.unwrap_or(waited));
            return Some(match self.last_error.take() {
                Some(source) => error.with_source(source),
                None => error,
            });
        }
        if timed_out || now >= self.gives_up_at() {
            let error = self.last_error.take().unwrap_or_else(|| Error::no_reply(waited));
            return Some(error.of_lock(&self.limits.name));
        }
        None
    }

    fn poll_interval(&self) -> Duration {
        self.limits.pace.poll_interval(self.limits.ttl)
    }

    /// Returns the time from an answer "queued" to the next look.
    fn look_after(&mut self, queued: Queued) -> Duration {
        let period = self.poll_interval();
        if queued.first && queued.foreign {
            let poll = self.attempt.foreign_poll;
            self.attempt.foreign_poll = (poll * 2).min(FOREIGN_POLL.1);
            return poll.min(period);
        }
        match queued.remaining {
            // A dead holder wakes no waiter.
            Some(left) if queued.first && left < period => left + Duration::from_millis(1),
            // The server has passed over only some of many dead waiters. The next look continues
            // soon.
            Some(Duration::ZERO) => FOREIGN_POLL.0.min(period),
            _ => period + self.attempt.jitter,
        }
    }
}

#[cfg(test)]
mod tests;
