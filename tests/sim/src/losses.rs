//! The events that can end a lease early, and the few of them that excuse a second holder.
//!
//! After each loss, a lease may be missing on the servers, and its release may fail. But the check
//! of exclusion also needs an [`Excuse`]. Transactions never get one; see `database.rs`.

use std::collections::BTreeMap;

use crate::executor::{Process, Time, now};
use crate::outages::GRACE_PERIOD;
use crate::redis::Data;
use crate::safety::stored_expiry;
use crate::workload::Call;
use crate::world::{World, trace};

/// A cause for which the guarantees allow a second holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A client has called `force_release` for this name.
    ForceRelease,
    /// A rival entered after `FLUSHALL`, before the holder had restored its key.
    Flush,
    /// A server's clock has jumped forward.
    ClockJump,
    /// All servers of a quorum have lost their data.
    EmptyQuorum,
    /// The old primary accepted writes while a sentinel still named it.
    WritablePrimary,
    /// The holder was paused during the grace period.
    PausedHolder,
    /// The holder couldn't reach a server, or any sentinel, during the grace period.
    CutOffHolder,
    /// The user lacked `INFO` or another command during the grace period.
    DeniedCommand,
    /// The server had no memory for a restore during the grace period.
    FullMemory,
}

impl Excuse {
    /// All excuses. If several apply, the first one counts.
    pub const ALL: [Excuse; 9] = [
        Excuse::ForceRelease,
        Excuse::Flush,
        Excuse::ClockJump,
        Excuse::EmptyQuorum,
        Excuse::WritablePrimary,
        Excuse::PausedHolder,
        Excuse::CutOffHolder,
        Excuse::DeniedCommand,
        Excuse::FullMemory,
    ];
}

pub(crate) enum Cause {
    Excused(Excuse),
    /// A restart or a failover has replaced this data. Only an [`Obstacle`] excuses a second holder.
    NewRun(Data),
    Eviction,
}

struct Loss {
    cause: Cause,
    /// The only name that the loss concerns, if it doesn't concern all.
    name: Option<&'static str>,
    start: Time,
    end: Time,
}

/// A fault that keeps one client, or all, from restoring leases.
struct Obstacle {
    excuse: Excuse,
    client: Option<Process>,
    start: Time,
    end: Time,
}

#[derive(Default)]
pub(crate) struct Losses {
    losses: Vec<Loss>,
    obstacles: Vec<Obstacle>,
    /// The value of the primary's run key, and the end of the grace period that it has begun.
    newest_run: (String, Time),
    /// The number of second holders that each excuse has allowed.
    pub(crate) uses: BTreeMap<Excuse, u64>,
}

/// A loss that lasts until this guard is dropped.
pub(crate) struct LossGuard<'a>(&'a World, usize);

impl<'a> LossGuard<'a> {
    pub(crate) fn begin(world: &'a World, cause: Cause, name: Option<&'static str>) -> Self {
        let losses = &mut world.losses.borrow_mut().losses;
        losses.push(Loss { cause, name, start: now(), end: Time::MAX });
        LossGuard(world, losses.len() - 1)
    }
}

impl Drop for LossGuard<'_> {
    fn drop(&mut self) {
        trace!(self.0, "calls that began until now may have lost their leases");
        self.0.losses.borrow_mut().losses[self.1].end = now();
    }
}

impl Loss {
    /// Returns true for one ttl if the call began before the end of this loss. That includes the
    /// later callers of its turn, because a turn only reports a loss.
    fn may_concern(&self, call: &Call) -> bool {
        self.name.is_none_or(|name| call.names.contains(&name))
            && call.turn_began <= self.end
            && now().saturating_sub(self.end) <= call.longest_ttl.mul_f64(1.02)
    }
}

impl Losses {
    /// Records a loss of any name that takes no time.
    pub(crate) fn add(&mut self, cause: Cause) {
        self.losses.push(Loss { cause, name: None, start: now(), end: now() });
    }

    /// Records a fault that hinders one client or all from now until `end`.
    pub(crate) fn add_obstacle(&mut self, excuse: Excuse, client: Option<Process>, end: Time) {
        self.obstacles.push(Obstacle { excuse, client, start: now(), end });
    }

    /// Ends the obstacles whose `end` was `Time::MAX`.
    pub(crate) fn end_open_obstacles(&mut self) {
        self.obstacles.iter_mut().filter(|it| it.end == Time::MAX).for_each(|it| it.end = now());
    }

    /// Notes the start of a grace period, if the primary's `data` shows a new one.
    pub(crate) fn observe_run(&mut self, data: &Data) {
        if let Some(run) = data.get("fencelock:~fl1:r").filter(|it| it.text != self.newest_run.0) {
            self.newest_run = (run.text.clone(), now() + GRACE_PERIOD);
        }
    }

    pub(crate) fn may_have_ended(&self, call: &Call) -> bool {
        self.losses.iter().any(|loss| loss.may_concern(call))
    }

    /// Returns true if one fault may have taken a grant of `call` before `rival` got the lock, and a
    /// later one may have brought it back. That grant then returns last, with the earlier token.
    pub(crate) fn may_have_revived(&self, call: &Call, rival: &Call) -> bool {
        self.losses.iter().any(|loss| (call.began..=rival.returned).contains(&loss.end))
            && self.losses.iter().any(|loss| loss.name.is_none() && rival.returned < loss.end)
    }

    /// Returns the reason for which a rival may hold `name` alongside `call`.
    pub(crate) fn excuse(&self, call: &Call, name: &str) -> Option<Excuse> {
        // After an eviction, the data only protects the lease by a deadline or a foreign value.
        let may_be_evicted = |before: Time| {
            let mut evictions = self.losses.iter().filter(|it| matches!(it.cause, Cause::Eviction));
            evictions.any(|it| it.may_concern(call) && it.end <= before)
        };
        let excuse = |loss: &Loss| match &loss.cause {
            Cause::Excused(excuse) => loss.name.is_none_or(|it| it == name).then_some(*excuse),
            Cause::NewRun(data) => {
                let was_protected =
                    stored_expiry(data, name, &call.tag).is_some() || may_be_evicted(loss.start);
                self.obstacle_in_grace_period(call.process, loss.start).filter(|_| was_protected)
            }
            Cause::Eviction => None,
        };
        self.losses.iter().filter(|loss| loss.may_concern(call)).filter_map(excuse).min()
    }

    fn obstacle_in_grace_period(&self, client: Process, lost_at: Time) -> Option<Excuse> {
        // Without the permission or the memory for a run key, the grace period has no known end.
        let has_begun = lost_at + GRACE_PERIOD <= self.newest_run.1;
        let grace_end = if has_begun { self.newest_run.1 } else { now() };
        let hinders = |it: &&Obstacle| {
            it.client.is_none_or(|it| it == client) && it.start <= grace_end && lost_at <= it.end
        };
        self.obstacles.iter().filter(hinders).map(|it| it.excuse).min()
    }
}
