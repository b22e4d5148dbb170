//! Decides if a connection to Redis is alive, and when to open the next one.
//!
//! A missing reply means a dead connection or a slow server, so only silence counts: any byte from
//! the server makes the connection healthy again. A caller reports its timeout by dropping its request.
//!
//! ```text
//! healthy ── a request is dropped ──▶ suspect ── SILENCE_TIMEOUT ──▶ replacing
//!    ▲  └──────────── a request is overdue ─────────────────────────────▲ │
//!    └─────────────────────────── data arrives ───────────────────────────┘
//! ```
//!
//! A broken socket or a demoted server leads from each state to *down*, which is final.

use std::time::Duration;

use crate::protocol::instant::Instant;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The silence since a dropped request was sent, after which its connection is replaced. The timeout
/// alone proves nothing, because requests for locks with a short ttl time out very early.
const SILENCE_TIMEOUT: Duration = ms(250);
/// The time that a request may take to reach the socket. One that is dropped sooner doesn't count.
const MAX_WRITE_DELAY: Duration = ms(10);
/// The idle time after which a socket is read before its next use, since it may have had no reader.
const IDLE_TIME: Duration = ms(50);
/// The time between two checks of a silent connection while its replacement connects.
pub(crate) const RECOVERY_CHECK_INTERVAL: Duration = ms(25);
/// The time after which a request with WAIT takes the main connection, if its own isn't ready. A
/// holder would otherwise miss the grace period because one attempt to connect hangs.
pub(crate) const STAND_IN_DELAY: Duration = ms(100);
/// The least silence after which a probe also asks on a new connection.
pub(crate) const MIN_PATIENCE: Duration = ms(500);
/// The time after which an unanswered WAIT stops keeping a dead connection open.
pub(crate) const WAIT_REPLY_TIMEOUT: Duration = ms(60_000);
/// The time for which a message proves that the subscription is alive.
pub(crate) const MAX_MESSAGE_AGE: Duration = ms(250);
/// The timeout for the repeated SUBSCRIBE that tests the subscription.
pub(crate) const SUBSCRIPTION_TIMEOUT: Duration = ms(2_000);
/// The timeout on the connection that tracks keys. It is long, so that a slow server gets no further
/// connections.
pub(crate) const TRACKING_TIMEOUT: Duration = ms(30_000);
/// The timeout for connecting to a primary under Sentinel, which may soon name another one.
pub(crate) const PRIMARY_CONNECT_TIMEOUT: Duration = ms(1_000);
/// The time for which a connection is kept while neither the primary nor any sentinel replies.
/// Reconnecting wouldn't help, because only a sentinel can supply the address.
pub(crate) const SENTINEL_OUTAGE_TIMEOUT: Duration = ms(30_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Healthy,
    /// A request has timed out in silence, but new requests may still use the connection.
    Suspect,
    /// New requests wait for another connection, unless this one replies first.
    Replacing,
    Down,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Sent,
    /// A caller has stopped waiting for the request that it sent at this moment.
    Dropped(Moment),
    /// The socket has failed, or leads to the wrong server.
    Broke,
}

/// An instant, and the number of times that data had arrived on the connection by then.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    pub(crate) time: Instant,
    pub(crate) reads: u64,
}

/// The machine of one connection.
#[derive(Debug)]
pub(crate) struct Health {
    /// The silence after which a request counts as timed out, although its caller still waits.
    overdue_after: Duration,
    /// The first request since data last arrived, and the first dropped one.
    unanswered: Option<Moment>,
    dropped: Option<Moment>,
    last_used: Instant,
    is_down: bool,
}

impl Health {
    /// A request is overdue just before its retry, so that the retry gets a new connection.
    pub(crate) fn new(retry_interval: Duration, now: Instant) -> Self {
        let overdue_after = (retry_interval * 9 / 10).max(SILENCE_TIMEOUT);
        Health { overdue_after, unanswered: None, dropped: None, last_used: now, is_down: false }
    }

    pub(crate) fn handle(&mut self, event: Event, now: Moment) {
        // Timeouts differ, so an earlier request can be dropped after a later one.
        let keep_first = |first: &mut Option<Moment>, sent: Moment| {
            first.take_if(|it| {
                it.reads < sent.reads || sent.time < it.time && it.reads == sent.reads
            });
            first.get_or_insert(sent);
        };
        match event {
            Event::Sent => keep_first(&mut self.unanswered, now),
            Event::Dropped(sent) if sent.time.until(now.time) < MAX_WRITE_DELAY => {}
            Event::Dropped(sent) => keep_first(&mut self.dropped, sent),
            Event::Broke => self.is_down = true,
        }
    }

    pub(crate) fn state(&self, now: Moment) -> State {
        let silence = |sent: Option<Moment>| {
            sent.filter(|it| it.reads == now.reads).map(|it| it.time.until(now.time))
        };
        match (silence(self.unanswered), silence(self.dropped)) {
            _ if self.is_down => State::Down,
            (Some(silence), _) if silence >= self.overdue_after => State::Replacing,
            (_, Some(silence)) if silence >= SILENCE_TIMEOUT => State::Replacing,
            (_, Some(_)) => State::Suspect,
            (_, None) => State::Healthy,
        }
    }

    /// Records that a request wants the connection. Returns true if the caller must read the socket
    /// before it trusts the [`state`](Self::state), because a reply or a disconnect may be unread.
    pub(crate) fn begin_use(&mut self, now: Moment) -> bool {
        let last_used = std::mem::replace(&mut self.last_used, now.time);
        last_used.until(now.time) > IDLE_TIME || self.state(now) != State::Healthy
    }
}

/// Returns the silence after which a probe also asks on a new connection. A slow server gets twice
/// the time that its last reply took.
pub(crate) fn patience(last_reply: Option<Duration>) -> Duration {
    MIN_PATIENCE.max(last_reply.unwrap_or_default() * 2)
}

/// The delay before the next attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) delay: Duration,
    pub(crate) max: Duration,
    /// The factor after a failure, in eighths.
    growth: u32,
}

impl Backoff {
    /// This delay stays small next to the outage, because a lease may only have a sixth of its ttl
    /// left. Its limit lets a holder reach a restarted server early in the grace period.
    pub(crate) const REQUESTS: Self = Backoff { delay: ms(20), max: ms(250), growth: 9 };
    pub(crate) const SUBSCRIPTION: Self = Backoff { delay: ms(50), max: ms(1_000), growth: 16 };
    pub(crate) const TRACKING: Self = Backoff { delay: ms(50), max: ms(2_000), growth: 16 };
    /// The time between two questions for a cluster's layout.
    pub(crate) const LAYOUT: Self = Backoff { delay: ms(100), max: ms(1_000), growth: 16 };

    pub(crate) fn after_failure(self) -> Self {
        Backoff { delay: (self.delay * self.growth / 8).min(self.max), ..self }
    }
}

#[cfg(test)]
mod tests;
