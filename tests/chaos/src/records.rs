//! Records of leases from several processes, and checks of them.

use fencelock::Lease;
use serde::{Deserialize, Serialize};

/// A lease as its holder saw it. Times are instants of [`clock::now`](crate::clock::now).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The fencing token.
    pub token: u64,
    /// The owner id.
    pub owner: String,
    /// Time at which acquire was called.
    pub requested: u64,
    /// Time at which acquire returned.
    pub acquired: u64,
    /// Time at which the lease ended: the holder called release or found the lease lost.
    pub ended: u64,
}

impl LeaseRecord {
    /// Makes the record of a lease that was requested, acquired and ended at these instants.
    pub fn new(lease: &Lease, requested: u64, acquired: u64, ended: u64) -> Self {
        LeaseRecord { token: lease.token().get(), owner: lease.owner(), requested, acquired, ended }
    }
}

/// Returns a message for each lease that began while an earlier one was still held.
pub fn overlaps(records: &mut [LeaseRecord]) -> Vec<String> {
    records.sort_by_key(|r| r.acquired);
    let mut messages = Vec::new();
    let mut last_to_end: Option<&LeaseRecord> = None;
    for record in records.iter().filter(|r| r.acquired < r.ended) {
        if let Some(before) = last_to_end.filter(|before| record.acquired < before.ended) {
            messages.push(format!("held at the same time: {before:?} and {record:?}"));
        }
        if last_to_end.is_none_or(|before| before.ended < record.ended) {
            last_to_end = Some(record);
        }
    }
    messages
}

/// Returns a message for each pair of leases with equal tokens, or with tokens in the wrong order.
pub fn misordered_tokens(records: &mut [LeaseRecord]) -> Vec<String> {
    records.sort_by_key(|r| r.token);
    let wrong = |a: &LeaseRecord, b: &LeaseRecord| a.token == b.token || a.acquired > b.acquired;
    let pairs = records.windows(2).filter(|w| wrong(&w[0], &w[1]));
    pairs.map(|w| format!("tokens do not increase: {:?} and {:?}", w[0], w[1])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(token: u64, acquired: u64, ended: u64) -> LeaseRecord {
        LeaseRecord { token, owner: String::new(), requested: 0, acquired, ended }
    }

    #[test]
    fn leases_that_touch_do_not_overlap_but_those_that_cross_do() {
        assert!(overlaps(&mut [record(2, 10, 20), record(1, 0, 10)]).is_empty());
        assert_eq!(
            overlaps(&mut [record(1, 0, 30), record(2, 10, 12), record(3, 20, 40)]).len(),
            2
        );
    }

    #[test]
    fn tokens_must_increase_in_the_order_of_the_leases() {
        assert!(misordered_tokens(&mut [record(2, 10, 20), record(1, 0, 10)]).is_empty());
        assert_eq!(misordered_tokens(&mut [record(1, 10, 20), record(2, 0, 10)]).len(), 1);
        assert_eq!(misordered_tokens(&mut [record(1, 0, 5), record(1, 6, 10)]).len(), 1);
    }
}
