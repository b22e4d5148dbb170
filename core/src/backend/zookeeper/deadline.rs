//! Calculates how long a session and its leases are guaranteed to last.
//!
//! Only the ZooKeeper leader expires sessions. It resets a session's timer when a follower reports
//! that the session was active, which happens every half tick. A write that the follower forwards
//! to the leader doesn't reset the timer.
//!
//! So one acknowledged write only proves that the session was alive when the leader received it.
//! Extending the deadline takes two writes at least a quarter of the session timeout apart, which
//! guarantees a follower's report between them. The session then lasts for at least its timeout
//! after the first of the two was sent.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::timing::deadline;
use crate::runtime::clock::Instant;

/// The maximum number of writes whose send time is stored within one `min_write_gap`. Ignoring
/// further writes is safe, because that can only make the deadline earlier.
const MAX_SEND_TIMES_PER_WRITE_GAP: u32 = 16;

/// Derives a session's deadline from the send times of its acknowledged writes.
#[derive(Debug)]
pub(super) struct DeadlineTracker {
    /// The session timeout that the ensemble granted.
    timeout: Duration,
    /// The ttl of the locks in this session.
    ttl: Duration,
    /// The instant from which `timeout` is counted. The server last reset the session's timer no
    /// earlier than this.
    timeout_start: Instant,
    last_write: Instant,
    /// The instant at which a connection last broke. The deadline doesn't depend on it.
    pub(super) broken_at: Option<Instant>,
    /// The send times of recent writes, oldest first. Each is a candidate for `timeout_start`.
    samples: VecDeque<Instant>,
}

impl DeadlineTracker {
    /// Creates a tracker for a session that was requested at `requested_at`. The session's timer
    /// can't have started before then, so the first deadline counts from that instant.
    pub(super) fn new(requested_at: Instant, timeout: Duration, ttl: Duration) -> Self {
        DeadlineTracker {
            timeout,
            ttl,
            timeout_start: requested_at,
            last_write: requested_at,
            broken_at: None,
            samples: VecDeque::from([requested_at]),
        }
    }

    /// Returns how far apart two writes must be to prove that the leader reset the session's timer.
    fn min_write_gap(&self) -> Duration {
        self.timeout / 4
    }

    /// Records an acknowledged write that was sent at `sent`. A write that the ZooKeeper leader
    /// processed counts even if it returned an error. Never call this for a read, ping or sync.
    pub(super) fn record_write(&mut self, sent: Instant) {
        self.last_write = self.last_write.max(sent);
        while let Some(&sample) = self.samples.front()
            && sample.plus(self.min_write_gap()) <= sent
        {
            self.timeout_start = self.timeout_start.max(sample);
            if self.samples.get(1).is_none_or(|next| next.plus(self.min_write_gap()) > sent) {
                break;
            }
            self.samples.pop_front();
        }
        let is_apart = |sample: &Instant| {
            sample.plus(self.min_write_gap() / MAX_SEND_TIMES_PER_WRITE_GAP) <= sent
                && *sample < sent
        };
        if self.samples.back().is_none_or(is_apart) {
            self.samples.push_back(sent);
        }
    }

    /// Returns the instant until which all leases in this session are guaranteed to last.
    pub(super) fn deadline(&self) -> Instant {
        deadline(self.timeout_start, self.timeout).min(deadline(self.last_write, self.ttl))
    }

    /// Returns true unless the deadline still counts from before a broken connection.
    pub(super) fn has_recovered(&self) -> bool {
        self.broken_at.is_none_or(|broken_at| broken_at <= self.timeout_start)
    }

    /// Returns the time between two heartbeats.
    ///
    /// Three intervals are just longer than `min_write_gap`, so the deadline counts from at most
    /// four intervals ago. The other seven cover an outage of half the timeout, and the reconnect.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.timeout.min(self.ttl) / 11
    }

    /// Returns the time that a new lease needs. After an outage, the deadline may stand still for
    /// three heartbeat intervals.
    pub(super) fn min_time_for_grant(&self) -> Duration {
        self.timeout.min(self.ttl) / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = ms(4_000);

    const fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(0).plus(ms(1_000_000 + millis))
    }

    #[test]
    fn a_session_recovers_from_a_broken_connection_with_its_second_write() {
        let mut tracker = DeadlineTracker::new(at(0), TIMEOUT, TIMEOUT);
        assert!(tracker.has_recovered());
        tracker.broken_at = Some(at(100));
        for (sent, has_recovered) in [(2_000, false), (2_999, false), (3_000, true)] {
            tracker.record_write(at(sent));
            assert_eq!(tracker.has_recovered(), has_recovered, "at {sent}");
        }
    }

    /// Returns the deadline for this `timeout_start`: 42 ms before the timeout of 4 s.
    fn deadline_from(timeout_start: u64) -> Instant {
        at(timeout_start + 3_958)
    }

    fn tracker(ttl: Duration) -> DeadlineTracker {
        DeadlineTracker::new(at(0), TIMEOUT, ttl)
    }

    #[test]
    fn g2_a_new_sessions_deadline_counts_from_its_request() {
        assert_eq!(tracker(TIMEOUT).deadline(), deadline_from(0));
    }

    #[test]
    fn g1_the_deadline_counts_from_the_earlier_of_two_acknowledged_writes() {
        let mut tracker = tracker(TIMEOUT);
        tracker.record_write(at(1_000));
        assert_eq!(tracker.deadline(), deadline_from(0));
        tracker.record_write(at(2_000));
        assert_eq!(tracker.deadline(), deadline_from(1_000));
        tracker.record_write(at(3_000));
        assert_eq!(tracker.deadline(), deadline_from(2_000));
    }

    #[test]
    fn g1_two_writes_that_are_close_together_prove_nothing() {
        let mut tracker = tracker(TIMEOUT);
        tracker.record_write(at(1_500));
        tracker.record_write(at(2_499));
        assert_eq!(tracker.deadline(), deadline_from(0));
        tracker.record_write(at(2_500));
        assert_eq!(tracker.deadline(), deadline_from(1_500));
    }

    #[test]
    fn g1_a_long_silence_between_two_writes_makes_only_the_earlier_one_count() {
        let mut tracker = tracker(TIMEOUT);
        tracker.record_write(at(1_000));
        tracker.record_write(at(60_000));
        assert_eq!(tracker.deadline(), deadline_from(1_000));
        tracker.record_write(at(61_000));
        assert_eq!(tracker.deadline(), deadline_from(60_000));
    }

    #[test]
    fn g2_replies_out_of_order_never_move_the_deadline_back() {
        let mut tracker = tracker(TIMEOUT);
        tracker.record_write(at(1_000));
        tracker.record_write(at(3_000));
        let deadline = tracker.deadline();
        assert_eq!(deadline, deadline_from(1_000));
        tracker.record_write(at(2_000));
        assert_eq!(tracker.deadline(), deadline);
        tracker.record_write(at(4_000));
        assert_eq!(tracker.deadline(), deadline_from(3_000));
    }

    #[test]
    fn g2_where_the_ensemble_grants_more_than_the_ttl_the_ttl_counts_from_the_last_write() {
        let mut tracker = tracker(ms(1_000));
        // 12 ms before the ttl of 1 s.
        assert_eq!(tracker.deadline(), at(988));
        tracker.record_write(at(250));
        assert_eq!(tracker.deadline(), at(1_238));
        assert_eq!(tracker.heartbeat_interval(), ms(1_000) / 11);
    }

    #[test]
    fn g2_where_the_ensemble_grants_less_than_the_ttl_its_own_timeout_counts() {
        let mut tracker = tracker(ms(30_000));
        tracker.record_write(at(1_000));
        assert_eq!(tracker.deadline(), deadline_from(0));
        assert_eq!(tracker.heartbeat_interval(), TIMEOUT / 11);
    }

    #[test]
    fn g2_the_deadline_outlasts_half_the_timeout_and_a_reconnect_at_each_phase() {
        for start in 0..4_000 {
            let mut tracker = tracker(TIMEOUT);
            let interval = tracker.heartbeat_interval().as_millis() as usize;
            let after_outage = (start + 2_000 + 400..12_000).step_by(interval);
            for now in (0..start).step_by(interval).chain(after_outage) {
                assert!(at(now) < tracker.deadline(), "an outage from {start} ms, at {now} ms");
                tracker.record_write(at(now));
            }
        }
    }

    #[test]
    fn g2_steady_heartbeats_keep_half_the_timeout_with_few_samples() {
        for beat in [1, 7, 250, 999, 1_000] {
            let mut tracker = tracker(TIMEOUT);
            let mut now = 0;
            while now < 40_000 {
                now += beat;
                tracker.record_write(at(now));
                // The time that is left just before the next heartbeat, with one sample skipped.
                let left = at(now + beat).until(tracker.deadline());
                assert!(
                    left >= ms(4_000 - 42 - 1_000 - 1_000 - 2 * 63 - beat.min(1_000)),
                    "{beat} {now} {left:?}"
                );
                assert!(
                    tracker.samples.len() <= MAX_SEND_TIMES_PER_WRITE_GAP as usize + 3,
                    "{}",
                    tracker.samples.len()
                );
            }
        }
    }
}
