//! The rules for a Redis that restarts or fails over, and so may have forgotten leases.
//!
//! A *run* is one life of one primary, which ends at a restart or a promotion.
//!
//! - **Holders go first.** No client asks for a grant during the grace period of a run. The server
//!   keeps the start of that period, and a client that has used another run counts from its arrival.
//! - **A forgotten lease is lost, but keeps its lock.** If a run lacks a lease that another run has
//!   confirmed, the client restores the key while the holder may be working. After a flush, only a
//!   running block gets its key back, because a test that leaves a lease must not block the next.
//! - **So does a lease that an outage has outlasted**, if the first run that answers is in its grace period.
//! - **A lost lease stays lost**, because a rival may have come and gone without leaving a record.
//!
//! NFS and Chubby have such a grace period too.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use crate::mutex::Mutex;
use crate::protocol::instant::Instant;
use crate::protocol::messages::{ReleaseReply, RenewReply};
use crate::token::Token;

/// The time that holders get to restore their leases, unless the option `restart_grace` is set.
pub(crate) const DEFAULT_GRACE_PERIOD: Duration = Duration::from_millis(1500);

/// One run, as a client knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Run {
    /// Tells this run from the client's other runs. It is 0 if the server doesn't name its run.
    number: u32,
    grace_end: Instant,
    /// The earliest time at which any client may have got a grant from this run.
    opened_at: Instant,
}

impl Run {
    /// Returns a run whose `grace` period began `age` before `now`.
    pub(crate) fn new(number: u32, grace: Duration, age: Duration, now: Instant) -> Self {
        let opened_at = now.plus(grace).minus(age);
        Run { number, grace_end: opened_at, opened_at }
    }

    /// Returns this run for a client that counts the grace period from its own arrival.
    pub(crate) fn with_full_grace(self, grace: Duration, now: Instant) -> Self {
        Run { grace_end: now.plus(grace), ..self }
    }

    pub(crate) fn number(self) -> u32 {
        self.number
    }

    /// Returns true if this run and the one with that number are both known, and differ.
    fn differs_from(self, number: u32) -> bool {
        number != self.number && number != 0 && self.number != 0
    }

    /// Returns the rest of the grace period.
    pub(crate) fn grace_left(self, now: Instant) -> Duration {
        now.until(self.grace_end)
    }
}

/// The facts that the runs have told about one owner id. All leases of a turn share them.
#[derive(Debug, Default)]
pub(crate) struct GrantHistory {
    /// The number of the last run that had the grant.
    confirmed_by: AtomicU32,
    is_forgotten: AtomicBool,
    /// The time of the first release that the confirming run has accepted, even if it didn't count.
    released_at: OnceLock<Instant>,
    /// The first attempt that has waited for a replica, with its replication offset.
    first_write: Mutex<Option<(Run, Token, u64)>>,
}

impl GrantHistory {
    pub(crate) fn confirm(&self, run: Run) {
        self.confirmed_by.store(run.number, Ordering::Release);
    }

    /// Returns the number of the last run that had the grant.
    pub(crate) fn confirmed_by(&self) -> u32 {
        self.confirmed_by.load(Ordering::Acquire)
    }

    /// Records that the grant is lost. Call this before its key is restored.
    pub(crate) fn forget(&self) {
        self.is_forgotten.store(true, Ordering::Release);
    }

    /// Returns true if the grant's key may be a restored one, which proves nothing.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.is_forgotten.load(Ordering::Acquire)
    }

    /// Returns the meaning of this run's reply to a renewal. The renewal may have overtaken a restore,
    /// so `last` is the result of [`confirmed_by`](Self::confirmed_by) from before it was sent.
    pub(crate) fn judge_renewal(&self, reply: RenewReply, run: Run, last: u32) -> RenewReply {
        match reply {
            RenewReply::Renewed(_) => {
                self.confirm(run);
                if self.is_forgotten() { RenewReply::Kept } else { reply }
            }
            _ if run.differs_from(last) => RenewReply::Forgotten,
            // Only the names of both runs tell a flush from a restart.
            RenewReply::Flushed if run.number == 0 || last == 0 => RenewReply::Forgotten,
            _ => reply,
        }
    }

    /// Returns the meaning of this run's reply to a restore.
    pub(crate) fn judge_restore(&self, reply: RenewReply, run: Run) -> RenewReply {
        let RenewReply::Renewed(_) = reply else { return reply };
        self.confirm(run);
        RenewReply::Kept
    }

    /// Returns the meaning of this run's reply to a release that was `sent` at that time.
    pub(crate) fn judge_release(
        &self,
        reply: ReleaseReply,
        run: Run,
        sent: Instant,
    ) -> ReleaseReply {
        if reply == ReleaseReply::Released && !self.is_new_to(run) {
            self.released_at.get_or_init(|| sent);
        }
        let has_ended_in_time = self.released_at.get().is_some_and(|at| *at < run.opened_at);
        match reply {
            _ if self.is_forgotten() => ReleaseReply::Lost,
            // This run may have granted the later lease during the work, without ever having this one.
            ReleaseReply::Superseded if self.is_new_to(run) && !has_ended_in_time => {
                ReleaseReply::Unknown
            }
            _ => reply,
        }
    }

    /// Returns true if another run than this one was the last to confirm the grant.
    pub(crate) fn is_new_to(&self, run: Run) -> bool {
        run.differs_from(self.confirmed_by())
    }

    /// Returns the replication offset from which on a replica has this grant.
    ///
    /// Each retry writes again, so a replica that lags by more than one attempt would never have
    /// the newest write. The first one is enough, because a retry only moves the expiry.
    pub(crate) fn first_offset(&self, run: Run, token: Token, offset: u64) -> u64 {
        let mut first = self.first_write.lock();
        first.take_if(|it| (it.0, it.1) != (run, token));
        first.get_or_insert((run, token, offset)).2
    }
}

#[cfg(test)]
mod tests;
