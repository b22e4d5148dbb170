//! The quorum clock, which is the median of the servers' clocks. It only makes tickets, so a wrong
//! estimate can change the order of waiters but never the number of holders.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::runtime::clock::Instant;

/// The tolerated difference between two servers' clocks, or between a ticket and the quorum clock.
pub(super) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

/// A time in microseconds.
pub(super) type Micros = u64;

pub(super) struct QuorumClock {
    /// The most exact sample of each node.
    samples: Mutex<Vec<Option<Sample>>>,
    last_ticket: Mutex<Micros>,
}

/// A reading of one server's clock.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// The server's clock minus the local clock, in microseconds.
    offset: i128,
    round_trip: Duration,
    received: Instant,
}

impl Sample {
    pub(super) fn new(time: Micros, sent: Instant, received: Instant) -> Self {
        let round_trip = sent.until(received);
        let offset = i128::from(time) - micros(sent.plus(round_trip / 2));
        Sample { offset, round_trip, received }
    }

    /// Returns the largest possible error of the offset at `now`, if the clocks drift by up to 1%.
    fn max_error(&self, now: Instant) -> Duration {
        self.round_trip / 2 + self.received.until(now) / 100
    }

    /// Returns the time by which this clock is certainly ahead of the other one.
    pub(super) fn lead_over(&self, other: &Sample) -> Duration {
        let now = self.received.max(other.received);
        let lead = Duration::from_micros((self.offset - other.offset).try_into().unwrap_or(0));
        lead.saturating_sub(self.max_error(now) + other.max_error(now))
    }
}

impl QuorumClock {
    pub(super) fn new(nodes: usize) -> Self {
        QuorumClock { samples: Mutex::new(vec![None; nodes]), last_ticket: Mutex::new(0) }
    }

    /// Records a node's sample, unless the previous one is still more exact and agrees with it.
    pub(super) fn record(&self, node: usize, sample: Sample) {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let now = sample.received;
        let is_better = |old: Sample| {
            let has_jumped = !(sample.lead_over(&old) + old.lead_over(&sample)).is_zero();
            has_jumped || sample.max_error(now) <= old.max_error(now)
        };
        if samples[node].is_none_or(is_better) {
            samples[node] = Some(sample);
        }
    }

    /// Returns the quorum clock's time at this instant, or `None` before any node has replied.
    pub(super) fn time_at(&self, instant: Instant) -> Option<Micros> {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let mut offsets: Vec<_> = samples.iter().flatten().map(|sample| sample.offset).collect();
        offsets.sort_unstable();
        let median = offsets.get(offsets.len().checked_sub(1)? / 2)?;
        // A ticket has 52 bits.
        Some((median + micros(instant)).clamp(0, (1 << 52) - 1) as Micros)
    }

    /// Returns the ticket for a new waiter. A small correction of the clock doesn't lower it, so the
    /// waiters of one client keep their order.
    pub(super) fn next_ticket(&self, now: Instant) -> Option<Micros> {
        let time = self.time_at(now)?;
        let mut last = self.last_ticket.lock().unwrap_or_else(PoisonError::into_inner);
        *last = if self.is_ticket_of(*last + 1, now) { time.max(*last + 1) } else { time };
        Some(*last)
    }

    /// Returns true if `ticket` is close to the quorum clock's time at this instant.
    pub(super) fn is_ticket_of(&self, ticket: Micros, instant: Instant) -> bool {
        let skew = self.time_at(instant).map(|time| Duration::from_micros(time.abs_diff(ticket)));
        skew.is_some_and(|skew| skew <= MAX_CLOCK_SKEW)
    }
}

fn micros(instant: Instant) -> i128 {
    i128::from(instant.as_nanos() / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn g5_the_quorum_clock_is_the_median_of_each_nodes_quickest_reply() {
        let clock = QuorumClock::new(3);
        assert_eq!(clock.time_at(at(0)), None);
        clock.record(0, Sample::new(5_000_000, at(0), at(10)));
        assert_eq!(clock.time_at(at(5)), Some(5_000_000));
        // A slower reply is less exact, so it doesn't replace the estimate.
        clock.record(0, Sample::new(5_060_000, at(0), at(100)));
        assert_eq!(clock.time_at(at(5)), Some(5_000_000));
        clock.record(1, Sample::new(5_300_000, at(0), at(10)));
        clock.record(2, Sample::new(5_100_000, at(0), at(10)));
        assert_eq!(clock.time_at(at(5)), Some(5_100_000));
    }

    #[test]
    fn g5_a_slow_reply_replaces_an_old_estimate_and_exposes_its_tickets() {
        const DAY: u64 = 86_400_000;
        let clock = QuorumClock::new(1);
        clock.record(0, Sample::new(0, at(0), at(0)));
        let ticket = clock.time_at(at(DAY)).unwrap();
        clock.record(0, Sample::new(ticket + 150_000, at(DAY), at(DAY + 200)));
        assert_eq!(clock.time_at(at(DAY)), Some(ticket + 50_000));
        assert!(clock.is_ticket_of(ticket, at(DAY)));
        clock.record(0, Sample::new(ticket + 60_000_000, at(DAY), at(DAY + 200)));
        assert!(!clock.is_ticket_of(ticket, at(DAY)));
        clock.record(0, Sample::new(ticket, at(DAY), at(DAY + 400)));
        assert!(clock.is_ticket_of(ticket, at(DAY)), "the clock jumped back");
    }

    #[test]
    fn g5_tickets_only_fall_if_the_clock_is_set_back_by_more_than_a_second() {
        let clock = QuorumClock::new(1);
        for (time, ticket) in
            [(9_000_000, 9_000_000), (8_500_000, 9_000_001), (7_000_000, 7_000_000)]
        {
            clock.record(0, Sample::new(time, at(0), at(0)));
            assert_eq!(clock.next_ticket(at(0)), Some(ticket));
        }
    }

    #[test]
    fn a_slow_reply_is_not_mistaken_for_clock_skew() {
        let quick = Sample::new(9_000_000, at(0), at(0));
        assert_eq!(quick.lead_over(&Sample::new(9_000_000, at(0), at(4_000))), Duration::ZERO);
        assert_eq!(quick.lead_over(&Sample::new(7_000_000, at(0), at(0))), MAX_CLOCK_SKEW * 2);
    }
}
