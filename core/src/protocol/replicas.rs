//! Decides when a write on a Redis primary counts, with `replicas=auto`.
//!
//! - **A grant waits for one replica**, because a failover would otherwise lose it.
//! - **A silent replica doesn't stop all locks.** The wait only guards against a primary that is cut
//!   off, so after [`SILENCE`] the sentinels or the cluster can vouch for the primary instead.
//! - **A primary that lacks a replica may have been replaced.** In a planned failover, only one
//!   sentinel knows that for a second or two. So the primary is in doubt until all have been heard.

use std::time::Duration;

use crate::protocol::instant::Instant;

/// The time without progress after which a replica counts as dead. A live one reports each second.
const SILENCE: Duration = Duration::from_secs(3);
/// The longest time for which a primary is in doubt because it lacks a replica.
pub(crate) const DOUBT: Duration = Duration::from_secs(3);
/// The time without a report after which the sentinels' word that no failover runs no longer excuses
/// a missing replica.
const CALM_TIME: Duration = Duration::from_secs(1);
/// The time for which a grant relies on the last report, instead of asking for another.
const MAX_REPORT_AGE: Duration = Duration::from_millis(100);

/// The positions of a primary and its online replicas in the replication stream, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) written: u64,
    /// The highest offset that a replica has acknowledged, or 0 if no replica counts.
    ///
    /// A replica has the offset 0 while it loads a snapshot, and so can't acknowledge anything. It
    /// also has that offset in the first seconds after it has connected.
    pub(crate) acknowledged: u64,
    pub(crate) replicas: usize,
}

/// The sentinels' opinion of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opinion {
    pub(crate) backing: Backing,
    /// The number of replicas that the primary should have, if a sentinel tells it.
    pub(crate) replicas: Option<usize>,
    /// An instant at or after which each live sentinel has said that no failover runs.
    pub(crate) calm_at: Option<Instant>,
}

/// The support that a primary has among the sentinels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backing {
    /// At least half of the sentinels name the primary, and are in touch with it.
    Majority,
    Minority,
    /// A sentinel is promoting a replica, or has done so.
    Failover,
}

/// The writes that a failover can undo.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Write {
    Renewal,
    Release,
    Grant { is_acknowledged: bool },
}

/// The reason why a write that the primary has applied doesn't count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Risk {
    /// A sentinel is replacing the primary.
    FailingOver,
    /// The primary has just lost a replica, which may be its successor.
    MayBeReplaced,
    /// Neither a replica nor most sentinels vouch for the primary.
    CutOff,
}

/// The questions that follow an attempt in the same write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Questions {
    pub(crate) wait: bool,
    pub(crate) report: bool,
}

/// The replicas of one run, as a client has seen them.
#[derive(Debug, Default)]
pub(crate) struct ReplicaWatch {
    last: Report,
    reported_at: Option<Instant>,
    /// The last fall in the number of replicas that no verdict has seen, between these two reports.
    fall: Option<(Instant, Instant)>,
    /// The number of expected replicas that the primary lacked at the last verdict.
    missing: usize,
    /// The time at which `missing` is forgotten, because the replica may have returned and left again.
    /// It is only set after a doubt that has cost no pause.
    forget_at: Option<Instant>,
    doubt_since: Option<Instant>,
    /// The first report since which the replicas are behind, and have made no progress.
    behind_since: Option<Instant>,
    has_had_replica: bool,
    /// True if the cluster has given the silent replicas up.
    pub(crate) is_given_up: bool,
    /// True if one short wait wasn't enough for the last attempt.
    pub(crate) is_slow: bool,
}

impl ReplicaWatch {
    pub(crate) fn observe(&mut self, report: Report, now: Instant) {
        if report.replicas < self.last.replicas {
            self.fall = self.reported_at.map(|before| (before, now));
        }
        if report.acknowledged != self.last.acknowledged {
            self.observe_progress();
        }
        if (1..report.written).contains(&report.acknowledged) {
            self.behind_since.get_or_insert(now);
        }
        if self.forget_at > Some(now) {
            self.forget_at = Some(now.plus(CALM_TIME));
        }
        self.has_had_replica |= report.acknowledged > 0;
        (self.last, self.reported_at) = (report, Some(now));
    }

    pub(crate) fn observe_progress(&mut self) {
        (self.behind_since, self.is_given_up) = (None, false);
    }

    /// Returns the questions for the next attempt.
    ///
    /// A wait blocks its connection, also after a reply that grants nothing. So it only follows an
    /// attempt that `is_alone` there, and only while the replica is quick. An answer from the only
    /// replica also shows that none was promoted, whereas several replicas must be counted.
    pub(crate) fn questions(&self, is_alone: bool, now: Instant) -> Questions {
        let wait = is_alone && !self.is_slow && self.last.acknowledged > 0;
        let is_fresh = self.reported_at.is_some_and(|time| time.until(now) < MAX_REPORT_AGE);
        let is_known = is_fresh && self.last.replicas == usize::from(wait);
        Questions { wait, report: !is_known }
    }

    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        self.behind_since.is_some_and(|since| since.until(now) >= SILENCE)
    }

    /// Decides whether a write counts under Sentinel.
    ///
    /// A primary that this client has never seen with a replica needs no majority, because a
    /// failover often takes a sentinel's host along with the old primary.
    pub(crate) fn judge(
        &mut self,
        write: Write,
        opinion: Opinion,
        now: Instant,
    ) -> Result<(), Risk> {
        self.update_doubt(opinion, now);
        match (write, opinion.backing) {
            (_, Backing::Failover) => Err(Risk::FailingOver),
            (Write::Renewal, _) => Ok(()),
            _ if self.doubt_since.is_some() => Err(Risk::MayBeReplaced),
            (Write::Grant { is_acknowledged: false }, Backing::Minority)
                if self.has_had_replica =>
            {
                Err(Risk::CutOff)
            }
            _ => Ok(()),
        }
    }

    /// Returns the start of the doubt, if the last verdict has found the primary in doubt.
    pub(crate) fn doubt_since(&self) -> Option<Instant> {
        self.doubt_since
    }

    /// Begins a doubt for each new lack of a replica, and ends it once the sentinels are calm.
    ///
    /// The replica may have left long ago if the previous report is old. That fall therefore only
    /// counts if the sentinels don't tell how many replicas there should be.
    fn update_doubt(&mut self, opinion: Opinion, now: Instant) {
        if let Some((before, after)) = self.fall.take()
            && (before.until(after) < DOUBT || opinion.replicas.is_none())
        {
            self.doubt_since = Some(after);
        }
        if self.forget_at.take_if(|time| *time <= now).is_some() {
            self.missing = 0;
        }
        if let Some(expected) = opinion.replicas.filter(|_| self.reported_at.is_some()) {
            let missing = expected.saturating_sub(self.last.replicas);
            if missing > std::mem::replace(&mut self.missing, missing) {
                self.doubt_since = Some(now);
            }
        }
        let Some(since) = self.doubt_since else { return };
        if opinion.backing != Backing::Failover && opinion.calm_at >= Some(since) {
            (self.doubt_since, self.forget_at) = (None, Some(now.plus(CALM_TIME)));
        } else if since.until(now) >= DOUBT {
            (self.doubt_since, self.forget_at) = (None, None);
        }
    }
}

#[cfg(test)]
mod tests;
