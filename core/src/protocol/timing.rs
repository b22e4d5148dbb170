//! Computes lease deadlines, including a margin for clock drift, and how often waiters poll.
//!
//! No other module converts a ttl that the backend granted into a local deadline (guarantee G2).

use std::time::Duration;

use crate::protocol::instant::Instant;

/// The longest outage that a call without a timeout tolerates.
pub(crate) const RETRY_TIME: Duration = Duration::from_secs(30);
/// The age from which the server reports the loss of a lease. A shorter lease pays nothing for that.
pub(crate) const WATCH_DELAY: Duration = Duration::from_millis(250);
/// The delay after a failed request. Each further failure doubles it, up to [`MAX_BACKOFF`].
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Returns the safety margin for clock drift between client and server: 1% of `period` plus 2 ms.
pub(crate) fn drift_margin(period: Duration) -> Duration {
    period / 100 + Duration::from_millis(2)
}

/// Returns the local deadline for a grant of `period`, with the drift margin subtracted.
///
/// Read `sent` from the clock before sending the request, so that the deadline precedes the
/// server's expiry.
pub(crate) fn deadline(sent: Instant, period: Duration) -> Instant {
    sent.plus(period.saturating_sub(drift_margin(period)))
}

/// Returns the claim window: the time that a waiter has to claim a lock that is reserved for it.
///
/// It is short, because a dead waiter blocks the lock for this long.
pub(crate) fn claim_window(ttl: Duration) -> Duration {
    ttl.min(Duration::from_secs(1))
}

/// Returns the end of a timeout in which a waiter may give way to others: the second half, but at
/// most a second.
pub(crate) fn last_stretch(timeout: Duration) -> Duration {
    (timeout / 2).min(Duration::from_secs(1))
}

/// The time for which a grant or a renewal is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// Valid for a full ttl, counted from just before the request was sent.
    FullTtl,
    /// Valid until this instant. The margin for clock drift is already subtracted.
    ///
    /// A backend uses it if a session or a stored expiry decides how long the lease lasts.
    Until(Instant),
}

impl Validity {
    /// Returns the local deadline for a lease whose request was sent at `sent`.
    pub(crate) fn deadline(self, sent: Instant, ttl: Duration) -> Instant {
        match self {
            Validity::FullTtl => deadline(sent, ttl),
            Validity::Until(instant) => instant,
        }
    }
}

/// Limits how often waiters poll the backend, and how long their queue entries survive without a
/// poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PollSchedule {
    max_poll_interval: Duration,
    max_waiter_ttl: Duration,
}

impl PollSchedule {
    /// The schedule for backends where a poll is cheap.
    pub(crate) const FAST: PollSchedule = PollSchedule {
        max_poll_interval: Duration::from_secs(2),
        max_waiter_ttl: Duration::from_secs(6),
    };
    /// The schedule for backends where each poll is a write that a majority of servers must
    /// confirm.
    ///
    /// A queue entry lasts 15 s longer than the poll interval, so that it survives while the
    /// servers elect a new primary.
    pub(crate) const SLOW: PollSchedule = PollSchedule {
        max_poll_interval: Duration::from_secs(10),
        max_waiter_ttl: Duration::from_secs(25),
    };

    /// Returns the time between two polls of a waiter. Each poll also keeps the waiter's queue
    /// entry alive.
    pub(crate) fn poll_interval(self, ttl: Duration) -> Duration {
        (ttl / 3).min(self.max_poll_interval)
    }

    /// Returns how long a queue entry survives without a poll. That is more than two poll
    /// intervals, so one lost poll is harmless.
    pub(crate) fn waiter_ttl(self, ttl: Duration) -> Duration {
        ttl.min(self.max_waiter_ttl)
    }

    /// Returns the timeout for one request. It is at most one poll interval, so that a waiter can
    /// retry before its queue entry expires.
    pub(crate) fn request_timeout(self, ttl: Duration, max: Duration) -> Duration {
        self.poll_interval(ttl).min(max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn g2_the_deadline_is_the_send_instant_plus_the_period_less_its_margin() {
        let sent = Instant::from_nanos(1_000_000_000);
        // 30 s - (300 ms + 2 ms)
        assert_eq!(deadline(sent, ms(30_000)), sent.plus(ms(29_698)));
        assert_eq!(deadline(sent, ms(100)), sent.plus(ms(97)));
        assert_eq!(deadline(sent, ms(1)), sent);
    }

    #[test]
    fn g4_claim_windows_and_poll_intervals_stay_within_their_bounds() {
        for (ttl, window, poll_interval, waiter_ttl) in [
            (ms(30_000), ms(1_000), ms(2_000), ms(6_000)),
            (ms(6_000), ms(1_000), ms(2_000), ms(6_000)),
            (ms(600), ms(600), ms(200), ms(600)),
        ] {
            assert_eq!(claim_window(ttl), window);
            assert_eq!(PollSchedule::FAST.poll_interval(ttl), poll_interval);
            assert_eq!(PollSchedule::FAST.waiter_ttl(ttl), waiter_ttl);
            assert!(PollSchedule::FAST.request_timeout(ttl, ms(2_000)) * 2 < waiter_ttl);
        }
    }

    #[test]
    fn g4_the_longer_waiter_ttl_outlasts_an_election_between_two_polls() {
        for (ttl, poll_interval, waiter_ttl) in [
            (ms(60_000), ms(10_000), ms(25_000)),
            (ms(24_000), ms(8_000), ms(24_000)),
            (ms(3_000), ms(1_000), ms(3_000)),
        ] {
            assert_eq!(PollSchedule::SLOW.poll_interval(ttl), poll_interval);
            assert_eq!(PollSchedule::SLOW.waiter_ttl(ttl), waiter_ttl);
        }
    }

    #[test]
    fn g2_validity_counts_from_the_send_instant_unless_the_backend_gives_a_deadline() {
        let sent = Instant::from_nanos(1_000_000_000);
        assert_eq!(Validity::FullTtl.deadline(sent, ms(30_000)), sent.plus(ms(29_698)));
        let until = sent.plus(ms(700));
        assert_eq!(Validity::Until(until).deadline(sent, ms(30_000)), until);
    }
}
