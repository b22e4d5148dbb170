//! The quorum clock: the median of the servers' clocks. It orders waiters, and reveals a server
//! with a clock that has jumped ahead.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::runtime::clock::Instant;

/// The maximum lead of a server's clock. A server further ahead gives no votes, because it would
/// end leases early.
pub(super) const TOLERANCE: Duration = Duration::from_secs(1);

/// A time in microseconds.
pub(super) type Micros = u64;

pub(super) struct Clock {
    nodes: Mutex<Vec<Estimate>>,
}

/// The lead of one node's clock over this machine's clock, measured by the node's quickest reply.
#[derive(Clone, Copy, Default)]
struct Estimate {
    ahead: Option<i64>,
    round_trip: Duration,
}

impl Clock {
    pub(super) fn new(nodes: usize) -> Self {
        Clock { nodes: Mutex::new(vec![Estimate::default(); nodes]) }
    }

    /// Records the time in a reply. Returns false if the node's clock is too far ahead. A clock
    /// that is behind is accepted, because a delayed reply looks the same.
    pub(super) fn says(&self, node: usize, time: Micros, sent: Instant, received: Instant) -> bool {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let round_trip = sent.until(received);
        let middle = sent.plus(round_trip / 2);
        let estimate = &mut nodes[node];
        // An old estimate slowly gives way to new ones, because clocks run at different rates.
        estimate.round_trip += estimate.round_trip / 1000;
        if estimate.ahead.is_none() || round_trip <= estimate.round_trip {
            *estimate = Estimate { ahead: Some(difference(time, middle)), round_trip };
        }
        let common = common(&nodes).unwrap_or_default();
        difference(time, received) - common <= TOLERANCE.as_micros() as i64
    }

    /// The time of a push must not be too far ahead of the quorum clock. Returns false if it is. A
    /// push has no round trip, so it doesn't improve the estimate.
    pub(super) fn trusts(&self, time: Micros, received: Instant) -> bool {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let common = common(&nodes).unwrap_or_default();
        difference(time, received) - common <= TOLERANCE.as_micros() as i64
    }

    /// Returns the quorum clock's time at this instant, or `None` before any node has answered.
    pub(super) fn at(&self, instant: Instant) -> Option<Micros> {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        common(&nodes)?.checked_add_unsigned(micros(instant))?.try_into().ok()
    }

    /// Returns the nodes with clocks that agree with the quorum clock.
    pub(super) fn agreeing(&self) -> Vec<usize> {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(common) = common(&nodes) else { return Vec::new() };
        let agrees = |estimate: &Estimate| {
            let apart = estimate.ahead?.abs_diff(common);
            Some(u128::from(apart) <= TOLERANCE.as_micros())
        };
        (0..nodes.len()).filter(|&n| agrees(&nodes[n]) == Some(true)).collect()
    }
}

/// Returns the median of the last known values, including those of silent nodes.
fn common(nodes: &[Estimate]) -> Option<i64> {
    let mut known: Vec<_> = nodes.iter().filter_map(|estimate| estimate.ahead).collect();
    known.sort_unstable();
    known.get(known.len().checked_sub(1)? / 2).copied()
}

fn difference(time: Micros, instant: Instant) -> i64 {
    time as i64 - micros(instant) as i64
}

fn micros(instant: Instant) -> u64 {
    instant.as_nanos() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn g5_the_quickest_reply_of_each_node_counts_and_the_middle_one_of_all_nodes() {
        let clock = Clock::new(3);
        assert_eq!(clock.at(at(0)), None);
        assert!(clock.says(0, 5_000_000, at(0), at(10)));
        assert_eq!(clock.at(at(5)), Some(5_000_000));
        // A slower reply is less exact, so it doesn't replace the estimate.
        assert!(clock.says(0, 5_900_000, at(0), at(100)));
        assert_eq!(clock.at(at(5)), Some(5_000_000));
        assert!(clock.says(1, 5_300_000, at(0), at(10)));
        assert!(clock.says(2, 5_100_000, at(0), at(10)));
        assert_eq!(clock.at(at(5)), Some(5_100_000));
    }

    #[test]
    fn g1_a_clock_that_jumped_ahead_is_seen_and_one_that_is_behind_or_late_is_not_blamed() {
        let clock = Clock::new(3);
        for node in 0..3 {
            assert!(clock.says(node, 100_000_000, at(0), at(2)));
        }
        assert!(clock.says(0, 101_000_000, at(1_000), at(1_002)));
        assert!(!clock.says(0, 132_000_000, at(2_000), at(2_002)));
        assert!(!clock.trusts(132_000_000, at(2_002)));
        assert!(clock.says(1, 72_000_000, at(2_000), at(2_002)));
        assert!(clock.trusts(100_500_000, at(60_000)), "a push that was long on its way");
        assert_eq!(clock.agreeing(), [2]);
    }
}
