//! Tells a backlog of renewals from an outage.
//!
//! If the client or the server is short of processor time, thousands of renewals wait for each other.
//! Retries would multiply that work until all leases are lost. So their delay, and the timeout of a
//! batch, count from the last reply to a request that was sent no later. A reply to a later request
//! doesn't count, because it may come from another shard or connection.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::instant::Instant;

/// The most leases in a round that is retried as usual. A few retries cost little, and they can
/// overtake the backlog on another connection, which a lease with a short ttl may need.
const MAX_SMALL_ROUND: usize = 32;

/// A round consists of the requests that are sent at one instant, for leases of one ttl.
pub(super) type Round = (Instant, Duration);

/// The large rounds that may be in flight, each with its last sign of progress.
#[derive(Default)]
pub(super) struct Backlog(BTreeMap<Round, Instant>);

impl Backlog {
    /// Records the requests that are sent now, by the ttls of their leases.
    pub(super) fn record_requests(&mut self, ttls: impl Iterator<Item = Duration>, now: Instant) {
        let mut counts = BTreeMap::new();
        ttls.for_each(|ttl| *counts.entry(ttl).or_insert(0) += 1);
        for (ttl, _) in counts.into_iter().filter(|(_, count)| *count > MAX_SMALL_ROUND) {
            self.0.retain(|(sent, ttl), _| now < sent.plus(*ttl));
            self.0.insert((now, ttl), now);
        }
    }

    pub(super) fn record_reply(&mut self, sent: Instant, now: Instant) {
        self.0.range_mut((sent, Duration::ZERO)..).for_each(|(_, progress)| *progress = now);
    }

    /// Returns the time of a round's retry, if the backlog has moved it beyond `now`.
    pub(super) fn later_retry(
        &self,
        round: Round,
        delay: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let progress = self.0.get(&round).filter(|&&progress| progress > round.0)?;
        Some(progress.plus(delay)).filter(|&retry| retry > now)
    }

    /// Returns the end of a batch's timeout. That is within half the batch's longest `ttl`, because
    /// the progress may be another shard's, and a silent connection must be replaced in time.
    pub(super) fn timeout_end(&self, sent: Instant, timeout: Duration, ttl: Duration) -> Instant {
        let round = self.0.range((sent, Duration::ZERO)..=(sent, ttl)).next();
        round.map_or(sent, |(_, progress)| *progress).plus(timeout).min(sent.plus(ttl / 2))
    }
}
