//! Calculates how long a session and its leases are certain to live.
//!
//! The leader ends sessions. A follower reports a session's requests only when the leader asks,
//! every half tick. A write that the follower forwards doesn't count as such a report.
//!
//! So one answered write only proves that the session was still alive when the leader received it.
//! The deadline needs two answered writes, far enough apart for a report in between. The session
//! then lives for its timeout from the earlier one.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::timing::deadline;
use crate::runtime::clock::Instant;

/// The maximum number of marks in one gap. A mark that is left out only makes the deadline earlier.
const MARKS_PER_GAP: u32 = 16;

/// The send times of answered writes, and the deadline that follows from them.
#[derive(Debug)]
pub(super) struct Stamps {
    /// The timeout that the ensemble has granted.
    timeout: Duration,
    /// The ttl of the locks in this session.
    ttl: Duration,
    /// The session is certain to live for its timeout from this instant.
    base: Instant,
    last: Instant,
    /// The send times that are still too new for `base`, and the newest one before them. Ascending.
    marks: VecDeque<Instant>,
}

impl Stamps {
    /// Begins with a session that was requested at `opened`. Creating a session is a write that
    /// reaches the leader's table directly.
    pub(super) fn new(opened: Instant, timeout: Duration, ttl: Duration) -> Self {
        Stamps { timeout, ttl, base: opened, last: opened, marks: VecDeque::from([opened]) }
    }

    /// Returns the minimum time between the two writes.
    fn gap(&self) -> Duration {
        self.timeout / 4
    }

    /// Records the answer to a write that was sent at `sent`. An error counts too, because the
    /// write passed through the leader's log. Reads, pings and sync aren't writes.
    pub(super) fn answered(&mut self, sent: Instant) {
        self.last = self.last.max(sent);
        while let Some(&mark) = self.marks.front()
            && mark.plus(self.gap()) <= sent
        {
            self.base = self.base.max(mark);
            if self.marks.get(1).is_none_or(|next| next.plus(self.gap()) > sent) {
                break;
            }
            self.marks.pop_front();
        }
        let is_apart =
            |mark: &Instant| mark.plus(self.gap() / MARKS_PER_GAP) <= sent && *mark < sent;
        if self.marks.back().is_none_or(is_apart) {
            self.marks.push_back(sent);
        }
    }

    /// Returns the instant until which each lease of this session is certain to last.
    pub(super) fn deadline(&self) -> Instant {
        deadline(self.base, self.timeout).min(deadline(self.last, self.ttl))
    }

    /// Returns the time between two writes.
    pub(super) fn beat_period(&self) -> Duration {
        self.timeout.min(self.ttl) / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const P: Duration = ms(4_000);

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(0).plus(ms(1_000_000 + millis))
    }

    /// Returns the deadline of a session with this `base`: 42 ms before its timeout of 4 s.
    fn from(base: u64) -> Instant {
        at(base + 3_958)
    }

    fn stamps(ttl: Duration) -> Stamps {
        Stamps::new(at(0), P, ttl)
    }

    #[test]
    fn g2_a_fresh_session_lives_from_before_it_was_asked_for() {
        assert_eq!(stamps(P).deadline(), from(0));
    }

    #[test]
    fn g1_a_session_lives_on_the_earlier_of_two_answered_writes_and_not_on_the_last() {
        let mut stamps = stamps(P);
        stamps.answered(at(1_000));
        assert_eq!(stamps.deadline(), from(0));
        stamps.answered(at(2_000));
        assert_eq!(stamps.deadline(), from(1_000));
        stamps.answered(at(3_000));
        assert_eq!(stamps.deadline(), from(2_000));
    }

    #[test]
    fn g1_two_writes_that_are_close_together_prove_nothing() {
        let mut stamps = stamps(P);
        stamps.answered(at(1_500));
        stamps.answered(at(2_499));
        assert_eq!(stamps.deadline(), from(0));
        stamps.answered(at(2_500));
        assert_eq!(stamps.deadline(), from(1_500));
    }

    #[test]
    fn g1_a_long_silence_between_two_writes_makes_only_the_earlier_one_count() {
        let mut stamps = stamps(P);
        stamps.answered(at(1_000));
        stamps.answered(at(60_000));
        assert_eq!(stamps.deadline(), from(1_000));
        stamps.answered(at(61_000));
        assert_eq!(stamps.deadline(), from(60_000));
    }

    #[test]
    fn g2_answers_out_of_order_never_move_the_deadline_back() {
        let mut stamps = stamps(P);
        stamps.answered(at(1_000));
        stamps.answered(at(3_000));
        let deadline = stamps.deadline();
        assert_eq!(deadline, from(1_000));
        stamps.answered(at(2_000));
        assert_eq!(stamps.deadline(), deadline);
        stamps.answered(at(4_000));
        assert_eq!(stamps.deadline(), from(3_000));
    }

    #[test]
    fn g2_where_the_ensemble_grants_more_than_the_ttl_the_ttl_counts_from_the_last_write() {
        let mut stamps = stamps(ms(1_000));
        // 12 ms before the ttl of 1 s.
        assert_eq!(stamps.deadline(), at(988));
        stamps.answered(at(250));
        assert_eq!(stamps.deadline(), at(1_238));
        assert_eq!(stamps.beat_period(), ms(250));
    }

    #[test]
    fn g2_where_the_ensemble_grants_less_than_the_ttl_its_own_timeout_counts() {
        let mut stamps = stamps(ms(30_000));
        stamps.answered(at(1_000));
        assert_eq!(stamps.deadline(), from(0));
        assert_eq!(stamps.beat_period(), ms(1_000));
    }

    #[test]
    fn g2_steady_beats_keep_half_the_timeout_at_least_and_few_marks() {
        for beat in [1, 7, 250, 999, 1_000] {
            let mut stamps = stamps(P);
            let mut now = 0;
            while now < 40_000 {
                now += beat;
                stamps.answered(at(now));
                // The time that is left just before the next beat, with one mark left out.
                let left = at(now + beat).until(stamps.deadline());
                assert!(
                    left >= ms(4_000 - 42 - 1_000 - 1_000 - 2 * 63 - beat.min(1_000)),
                    "{beat} {now} {left:?}"
                );
                assert!(stamps.marks.len() <= MARKS_PER_GAP as usize + 3, "{}", stamps.marks.len());
            }
        }
    }
}
