//! Lets the backend watch the leases that last, and makes a holder ask the server after a hint.

use super::RegistryState;
use crate::backend::Watch;
use crate::protocol::instant::Instant;
use crate::protocol::messages::Renewal;
use crate::protocol::owner::OwnerId;

/// The watch on one lease.
pub(super) enum WatchState {
    /// The watch begins at this instant, so that a short lease costs nothing.
    Planned(Instant),
    /// The watch has begun, if the backend has watches.
    Begun { _watch: Option<Watch> },
}

impl RegistryState {
    /// Begins the watches that are due. `watch` must not call back into the registry.
    pub(in crate::leases) fn begin_watches(
        &mut self,
        now: Instant,
        watch: impl Fn(Renewal) -> Option<Watch>,
    ) {
        while self.planned_watches.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, owner)) = self.planned_watches.pop_first()
            && let Some(lease) = self.lease(owner)
        {
            let request = Renewal::new(lease.held.waiter.clone(), lease.held.token);
            lease.watch = WatchState::Begun { _watch: watch(request) };
        }
    }

    /// Schedules a request for a lease that the server may have dropped.
    ///
    /// A request that is already on its way may be too early to show the loss. Its reply then
    /// starts the next one, so hints never put a second request in flight.
    pub(super) fn suspect_loss(&mut self, owner: OwnerId, now: Instant) {
        let Some(lease) = self.lease(owner).filter(|lease| !lease.is_kept) else { return };
        lease.suspected_at = now;
        if lease.regular_due.is_none() {
            let due = lease.due;
            lease.regular_due = Some(due);
            self.reschedule(owner, due.min(now));
        }
    }
}
