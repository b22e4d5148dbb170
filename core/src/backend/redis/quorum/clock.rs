//! The quorum clock, which is the median of the servers' clocks. fencelock uses it to order
//! waiters, and to detect a server whose clock has jumped ahead.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::runtime::clock::Instant;

/// The maximum amount by which a server's clock may be ahead of the quorum clock. A server that
/// exceeds this is taken out of service, because its votes would expire early.
pub(super) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

/// A time in microseconds.
pub(super) type Micros = u64;

pub(super) struct QuorumClock {
    nodes: Mutex<Vec<OffsetEstimate>>,
}

/// The offset between a node's clock and the local clock, taken from the reply with the shortest
/// round trip.
#[derive(Clone, Copy, Default)]
struct OffsetEstimate {
    offset: Option<i64>,
    round_trip: Duration,
}

impl QuorumClock {
    pub(super) fn new(nodes: usize) -> Self {
        QuorumClock { nodes: Mutex::new(vec![OffsetEstimate::default(); nodes]) }
    }

    /// Records the server time from a reply. Returns false if it is more than `MAX_CLOCK_SKEW`
    /// ahead of the quorum clock. A lagging clock is accepted, because it can't be told apart from
    /// a delayed reply.
    pub(super) fn record_server_time(
        &self,
        node: usize,
        time: Micros,
        sent: Instant,
        received: Instant,
    ) -> bool {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let round_trip = sent.until(received);
        let middle = sent.plus(round_trip / 2);
        let estimate = &mut nodes[node];
        // Only a reply with a shorter round trip replaces the estimate. Increase the stored round
        // trip a little each time, so that the estimate is eventually refreshed and follows clock
        // drift.
        estimate.round_trip += estimate.round_trip / 1000;
        if estimate.offset.is_none() || round_trip <= estimate.round_trip {
            *estimate = OffsetEstimate { offset: Some(clock_offset(time, middle)), round_trip };
        }
        let median = median_offset(&nodes).unwrap_or_default();
        clock_offset(time, received) - median <= MAX_CLOCK_SKEW.as_micros() as i64
    }

    /// Returns false if the timestamp in a pub/sub message is more than `MAX_CLOCK_SKEW` ahead of
    /// the quorum clock. Such a message has no round trip to measure, so it doesn't update the
    /// offset estimate.
    pub(super) fn is_timestamp_plausible(&self, time: Micros, received: Instant) -> bool {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let median = median_offset(&nodes).unwrap_or_default();
        clock_offset(time, received) - median <= MAX_CLOCK_SKEW.as_micros() as i64
    }

    /// Returns the quorum clock's time at this instant, or `None` before any node has replied.
    pub(super) fn time_at(&self, instant: Instant) -> Option<Micros> {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        median_offset(&nodes)?.checked_add_unsigned(instant_to_micros(instant))?.try_into().ok()
    }

    /// Returns the nodes whose clocks are within `MAX_CLOCK_SKEW` of the quorum clock.
    pub(super) fn nodes_in_sync(&self) -> Vec<usize> {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(median) = median_offset(&nodes) else { return Vec::new() };
        let agrees = |estimate: &OffsetEstimate| {
            let skew = estimate.offset?.abs_diff(median);
            Some(u128::from(skew) <= MAX_CLOCK_SKEW.as_micros())
        };
        (0..nodes.len()).filter(|&n| agrees(&nodes[n]) == Some(true)).collect()
    }
}

/// Returns the median of the nodes' clock offsets. An unresponsive node counts with its last known
/// offset.
fn median_offset(nodes: &[OffsetEstimate]) -> Option<i64> {
    let mut known: Vec<_> = nodes.iter().filter_map(|estimate| estimate.offset).collect();
    known.sort_unstable();
    known.get(known.len().checked_sub(1)? / 2).copied()
}

fn clock_offset(time: Micros, instant: Instant) -> i64 {
    time as i64 - instant_to_micros(instant) as i64
}

fn instant_to_micros(instant: Instant) -> u64 {
    instant.as_nanos() / 1000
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
        assert!(clock.record_server_time(0, 5_000_000, at(0), at(10)));
        assert_eq!(clock.time_at(at(5)), Some(5_000_000));
        // A slower reply is less exact, so it doesn't replace the estimate.
        assert!(clock.record_server_time(0, 5_900_000, at(0), at(100)));
        assert_eq!(clock.time_at(at(5)), Some(5_000_000));
        assert!(clock.record_server_time(1, 5_300_000, at(0), at(10)));
        assert!(clock.record_server_time(2, 5_100_000, at(0), at(10)));
        assert_eq!(clock.time_at(at(5)), Some(5_100_000));
    }

    #[test]
    fn g1_only_a_clock_that_jumped_ahead_is_rejected() {
        let clock = QuorumClock::new(3);
        for node in 0..3 {
            assert!(clock.record_server_time(node, 100_000_000, at(0), at(2)));
        }
        assert!(clock.record_server_time(0, 101_000_000, at(1_000), at(1_002)));
        assert!(!clock.record_server_time(0, 132_000_000, at(2_000), at(2_002)));
        assert!(!clock.is_timestamp_plausible(132_000_000, at(2_002)));
        assert!(clock.record_server_time(1, 72_000_000, at(2_000), at(2_002)));
        assert!(
            clock.is_timestamp_plausible(100_500_000, at(60_000)),
            "a push that was long on its way"
        );
        assert_eq!(clock.nodes_in_sync(), [2]);
    }
}
