//! Decides when an acquire gives up, and with which error.
//!
//! - **The caller's timeout rules.** An acquire retries until that timeout. Without one, it
//!   tolerates an outage of [`RETRY_TIME`].
//! - **Slow is not busy.** `Timeout` needs a reply that shows another holder or waiter. So the
//!   first attempt always gets a whole request timeout. `try_acquire` is an acquire with a timeout
//!   of zero.
//! - **Unsent is not slow.** While the backend knows that it can't send, a call other than a job ends
//!   at its timeout, but gets [`MIN_OUTAGE_WAIT`].
//! - **A job waits for its answer**, for the time of [`job_wait`]. If all its instances gave up in a
//!   stall, none would run it.
//! - **A pause for safety is no outage.** After a restart or failover of Redis, the first attempt gets
//!   the longest such pause more, so that `try_acquire` still has its answer. So does a later outage.
//! - **A wait in the client is no outage.** Each reply to a call ahead starts that request timeout
//!   again.
//! - **A wait for room has a limit**, or the backlog of a slow server would only grow. The limit is
//!   the caller's timeout, or [`MAX_TRY_WAIT`] for a try, but at least one request timeout.
//! - **A first connection is an outage like any other**, but gets at least [`connect_wait`].

use std::time::Duration;

use crate::diagnostics::describe::HumanDuration;
use crate::error::Error;
use crate::protocol::contact::Contact;
use crate::protocol::instant::Instant;
use crate::protocol::timing::RETRY_TIME;
use crate::protocol::waiter::WaitConfig;

/// The time for which a try waits for room. A healthy server needs seconds for thousands of tries.
const MAX_TRY_WAIT: Duration = Duration::from_secs(30);
/// The longest time for which a healthy Redis holds grants back, unless its grace period is longer.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The least time for which a call waits for a primary. A planned switch takes less.
const MIN_OUTAGE_WAIT: Duration = Duration::from_secs(1);
/// The least time for which a job waits for its answer, however short its `min_hold` is.
const MIN_JOB_WAIT: Duration = Duration::from_secs(5);

/// Returns the time for which a job waits for its first reply.
///
/// The server may only be silent for this instance. After `min_hold`, the cooldown of another
/// instance's run could be over, and a grant would repeat the job.
pub(crate) fn job_wait(min_hold: Duration) -> Duration {
    if min_hold.is_zero() { RETRY_TIME } else { min_hold.clamp(MIN_JOB_WAIT, RETRY_TIME) }
}

/// Returns the least time for which a call waits for its client's first connection. It ends with
/// the cooldown, as [`job_wait`] does.
pub(crate) fn connect_wait(connect_timeout: Duration, min_hold: Duration) -> Duration {
    if min_hold.is_zero() {
        connect_timeout
    } else {
        connect_timeout.min(min_hold.max(MIN_JOB_WAIT))
    }
}

/// The state of one acquire's timeouts.
pub(crate) struct Timeouts {
    pub(super) config: WaitConfig,
    pub(super) started: Instant,
    /// The last reply that this call knows of.
    pub(super) last_reply: Option<Instant>,
    /// The start of the wait for a first reply. `None` once the lock is known to be busy.
    unanswered_since: Option<Instant>,
    /// True if the lock was known to be busy when the call left its local queue, and no request has
    /// returned an error since.
    pub(super) was_busy_locally: bool,
    outage: Option<Outage>,
    /// The backend's reason why it can't send a request now, and since when this call knows it.
    pub(super) known_outage: Option<(Error, Instant)>,
    /// The longest stall with its grace. On a saturated machine, a sum would remove the limit.
    longest_stall: Duration,
    /// The time that is added once the call has met a pause.
    pause: Duration,
}

/// The failed requests since the last reply.
struct Outage {
    /// The time of the first failure. The time since the last reply would wrongly include a
    /// suspension of this machine.
    start: Instant,
    /// True if the servers have announced that they will recover.
    is_recovering: bool,
    last_error: Error,
}

impl Timeouts {
    pub(super) fn new(config: WaitConfig, now: Instant) -> Self {
        Timeouts {
            config,
            started: now,
            last_reply: None,
            unanswered_since: Some(now),
            was_busy_locally: false,
            outage: None,
            known_outage: None,
            longest_stall: Duration::ZERO,
            pause: Duration::ZERO,
        }
    }

    /// Records that the call leaves its local queue, and makes its own first attempt.
    pub(super) fn record_first_attempt(&mut self, now: Instant) {
        self.was_busy_locally = self.unanswered_since.is_none();
        self.unanswered_since.get_or_insert(self.outage.as_ref().map_or(now, |it| it.start));
    }

    /// Records a reply that tells this call to wait.
    pub(super) fn record_busy(&mut self) {
        (self.unanswered_since, self.outage) = (None, None);
    }

    pub(super) fn record_failure(&mut self, last_error: Error, now: Instant) {
        let (start, was_recovering) =
            self.outage.as_ref().map_or((now, false), |it| (it.start, it.is_recovering));
        let is_recovering = was_recovering || last_error.is_recovering();
        if let Some(left) = last_error.pause() {
            self.pause = self.pause.max(MAX_PAUSE).max(left);
        }
        self.outage = Some(Outage { start, is_recovering, last_error });
    }

    /// Records the replies and errors that the calls ahead of a local call have seen.
    pub(super) fn record_contact(&mut self, contact: &Contact, now: Instant) {
        self.last_reply = self.last_reply.max(contact.last_reply);
        let since = self.outage.as_ref().map_or(self.started, |outage| outage.start);
        // An earlier reply counts too, until the reply to a queued waiter's next poll is overdue.
        let poll_interval = self.config.schedule.poll_interval(Duration::MAX);
        let max_age = poll_interval * 11 / 10 + self.config.request_timeout;
        let is_current = |time: Instant| contact.failure.is_none() && time.until(now) < max_age;
        if let Some(time) = contact.last_reply.filter(|&time| time >= since || is_current(time)) {
            let unanswered_since = self.unanswered_since.filter(|_| !contact.is_busy);
            self.unanswered_since = unanswered_since.map(|since| since.max(time));
            self.outage = None;
        }
        if let Some(failure) = &contact.failure {
            self.record_failure(failure.duplicate(), now);
        }
    }

    /// Gives the backend the time back for which this process was stalled. The stall may have begun
    /// before the first attempt was sent, so that attempt gets at least `grace` from now.
    pub(super) fn record_stall(&mut self, stall: Duration, grace: Duration, now: Instant) {
        self.longest_stall = self.longest_stall.max(stall + grace);
        if let Some(outage) = &mut self.outage {
            outage.start = outage.start.plus(stall);
        }
        self.unanswered_since = self.unanswered_since.map(|since| since.plus(stall));
        let missing = self.end().until(now.plus(grace));
        self.unanswered_since = self.unanswered_since.map(|since| since.plus(missing));
    }

    /// Returns the end of the caller's timeout.
    pub(super) fn caller_deadline(&self) -> Instant {
        self.config.timeout.map_or(Instant::NEVER, |timeout| self.started.plus(timeout))
    }

    /// Returns the instant at which the acquire gives up, unless a reply arrives first.
    pub(super) fn end(&self) -> Instant {
        let WaitConfig { timeout, connect_timeout, request_timeout, min_wait, .. } = self.config;
        let is_recovering = self.outage.as_ref().is_some_and(|outage| outage.is_recovering);
        let outage_start = self.unanswered_since.or(self.outage.as_ref().map(|it| it.start));
        let end = match (timeout, outage_start.map(|start| start.plus(self.pause))) {
            // By default, a quorum's server recovers for the whole retry time.
            (None, Some(start)) if is_recovering => start.plus(RETRY_TIME + connect_timeout),
            (None, Some(start)) => start.plus(RETRY_TIME),
            _ => self.caller_deadline(),
        };
        let Some(since) = self.unanswered_since else { return end };
        let first_reply = since.plus(min_wait.max(self.pause + request_timeout));
        let known = self.known_outage.as_ref().filter(|_| min_wait.is_zero());
        end.max(known.map_or(first_reply, |(_, at)| at.plus(MIN_OUTAGE_WAIT).min(first_reply)))
    }

    /// Returns the error to fail with, if the acquire must give up.
    pub(super) fn take_error(&mut self, now: Instant) -> Option<Error> {
        if now < self.end() {
            return None;
        }
        if let Some((error, _)) = self.known_outage.take() {
            self.record_failure(error, now);
        }
        let WaitConfig { ref name, timeout, retry_interval, .. } = self.config;
        let timed_out = Error::timeout(name, timeout.unwrap_or_default());
        // After a longer outage, the last reply no longer shows that the lock is busy.
        let is_brief = |outage: &Outage| outage.start.until(now) < retry_interval.min(RETRY_TIME);
        // A call that has spent its time behind a busy lock doesn't blame one slow reply.
        let unanswered_since = self.unanswered_since.filter(|_| !self.was_busy_locally);
        Some(match (unanswered_since, self.outage.take()) {
            (None, None) => timed_out,
            (None, Some(outage)) if is_brief(&outage) => timed_out.with_source(outage.last_error),
            (_, Some(Outage { last_error, .. })) if !last_error.is_missing_reply() => {
                last_error.gave_up_after(self.started.until(now)).for_lock(name)
            }
            _ => self.no_reply_error(now).for_lock(name),
        })
    }

    /// Returns the end of a local call's wait for room. Until a call ahead gets a reply, the server
    /// counts as silent, and only [`end`](Self::end) applies.
    pub(super) fn room_deadline(&self, is_try: bool) -> Instant {
        let timeout = if is_try { Some(MAX_TRY_WAIT) } else { self.config.timeout };
        let Some(timeout) = timeout.filter(|_| self.last_reply > Some(self.started)) else {
            return Instant::NEVER;
        };
        self.started.plus(timeout.max(self.config.request_timeout) + self.longest_stall)
    }

    /// Returns the error of a call that has reached its [`room_deadline`](Self::room_deadline).
    pub(super) fn no_room_error(&mut self, last_queued: Option<Instant>, now: Instant) -> Error {
        let WaitConfig { name, server, timeout, .. } = &self.config;
        let waited = self.started.until(now);
        match self.outage.take() {
            Some(outage) => outage.last_error.gave_up_after(waited).for_lock(name),
            // The last reply doesn't show that a semaphore is full, because it may be a grant.
            None if last_queued >= Some(self.started) => {
                Error::timeout(name, timeout.unwrap_or_default())
            }
            None => Error::unavailable(format!(
                "no request was sent to {server} within {}, because this client has more calls \
                 than the server answers; make fewer calls, or give a burst a longer timeout",
                HumanDuration(waited)
            ))
            .for_lock(name),
        }
    }

    /// Describes the whole wait, because the timeout of one attempt means nothing to the caller.
    fn no_reply_error(&self, now: Instant) -> Error {
        let since = self.last_reply.map_or(self.started, |time| time.max(self.started));
        let mut error = Error::no_reply(&self.config.server, since.until(now));
        if since > self.started {
            error = error.gave_up_after(self.started.until(now));
        }
        error.and("; check that it is running, and raise request_timeout if it is only slow")
    }
}
