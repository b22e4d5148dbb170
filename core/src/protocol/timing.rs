//! Deadlines with their margin, and the pace of waiters.
//!
//! Only this module turns a granted period into a local deadline (guarantee G2).

use std::time::Duration;

use crate::runtime::clock::Instant;

/// Returns the time to subtract from a period, because clocks run at different rates.
pub(crate) fn margin(period: Duration) -> Duration {
    period / 100 + Duration::from_millis(2)
}

/// Returns the instant until which a grant of `period` certainly lasts.
///
/// `sent` must be taken before the request is sent.
pub(crate) fn deadline(sent: Instant, period: Duration) -> Instant {
    sent.plus(period.saturating_sub(margin(period)))
}

/// Returns the claim window (W): the time that a handover grants at first.
///
/// It is short, so that a dead waiter is soon passed over.
pub(crate) fn claim_window(ttl: Duration) -> Duration {
    ttl.min(Duration::from_secs(5))
}

/// The term of a grant or a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// A full ttl, counted from an instant before the request was sent.
    FullTtl,
    /// Until this instant, with the margin already subtracted.
    ///
    /// Backends with sessions use it, because they know more about a session than one request
    /// tells.
    Until(Instant),
}

impl Validity {
    /// Returns the instant until which a lease of this ttl certainly lasts.
    pub(crate) fn deadline(self, sent: Instant, ttl: Duration) -> Instant {
        match self {
            Validity::FullTtl => deadline(sent, ttl),
            Validity::Until(instant) => instant,
        }
    }
}

/// The pace of a waiter. It depends on the cost of a look in its backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PollSchedule {
    max_poll_interval: Duration,
    max_waiter_ttl: Duration,
}

impl PollSchedule {
    /// The pace if a look is cheap.
    pub(crate) const FAST: PollSchedule = PollSchedule {
        max_poll_interval: Duration::from_secs(2),
        max_waiter_ttl: Duration::from_secs(6),
    };
    /// The pace if each look is a write that a majority of servers must confirm.
    ///
    /// A sign of life outlives an election between two looks.
    pub(crate) const SLOW: PollSchedule = PollSchedule {
        max_poll_interval: Duration::from_secs(10),
        max_waiter_ttl: Duration::from_secs(25),
    };

    /// Returns the time between two looks of a waiter (P). Each look is also a sign of life.
    pub(crate) fn poll_interval(self, ttl: Duration) -> Duration {
        (ttl / 3).min(self.max_poll_interval)
    }

    /// Returns how long a sign of life counts (D). It outlasts two looks, so one may get lost.
    pub(crate) fn waiter_ttl(self, ttl: Duration) -> Duration {
        ttl.min(self.max_waiter_ttl)
    }

    /// Returns the time limit of one request for a lock of this ttl. Two attempts fit into a sign
    /// of life.
    pub(crate) fn request_limit(self, ttl: Duration, request_timeout: Duration) -> Duration {
        self.poll_interval(ttl).min(request_timeout)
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
    fn g4_windows_and_paces_stay_inside_their_bounds() {
        for (ttl, window, look, life) in [
            (ms(30_000), ms(5_000), ms(2_000), ms(6_000)),
            (ms(6_000), ms(5_000), ms(2_000), ms(6_000)),
            (ms(3_000), ms(3_000), ms(1_000), ms(3_000)),
        ] {
            assert_eq!(claim_window(ttl), window);
            assert_eq!(PollSchedule::FAST.poll_interval(ttl), look);
            assert_eq!(PollSchedule::FAST.waiter_ttl(ttl), life);
            assert!(PollSchedule::FAST.request_limit(ttl, ms(2_000)) * 2 < life);
        }
    }

    #[test]
    fn g4_a_sparing_sign_of_life_outlives_an_election_between_two_looks() {
        for (ttl, look, life) in [
            (ms(60_000), ms(10_000), ms(25_000)),
            (ms(24_000), ms(8_000), ms(24_000)),
            (ms(3_000), ms(1_000), ms(3_000)),
        ] {
            assert_eq!(PollSchedule::SLOW.poll_interval(ttl), look);
            assert_eq!(PollSchedule::SLOW.waiter_ttl(ttl), life);
        }
    }

    #[test]
    fn g2_a_term_counts_from_the_send_instant_unless_the_backend_says_until_when() {
        let sent = Instant::from_nanos(1_000_000_000);
        assert_eq!(Validity::FullTtl.deadline(sent, ms(30_000)), sent.plus(ms(29_698)));
        let until = sent.plus(ms(700));
        assert_eq!(Validity::Until(until).deadline(sent, ms(30_000)), until);
    }
}
