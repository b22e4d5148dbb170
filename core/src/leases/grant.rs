//! Turns a grant into a lease.

use std::sync::Arc;
use std::time::Duration;

use super::client_inner::ClientInner;
use super::counters::Counters;
use super::held_lease::HeldLease;
use super::local_queues::QueueEntry;
use crate::mutex::Mutex;
use crate::options::LockOptions;
use crate::protocol::lease::{Event, LeaseMachine};
use crate::protocol::messages::LockRequest;
use crate::protocol::waiter::Grant;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The origin of a grant.
pub(super) enum Origin<'a> {
    Backend {
        waiter: Arc<LockRequest>,
        grant: Grant,
        timeout: Duration,
        needs_tombstone: bool,
    },
    /// The previous caller of a turn, with the token for its successor.
    Turn(&'a HeldLease, Token),
}

impl ClientInner {
    /// Creates the lease of a grant, and registers it with the watchdog.
    pub(super) fn hold(
        &self,
        origin: Origin<'_>,
        options: &LockOptions,
        counters: Arc<Counters>,
        turn_entry: Option<QueueEntry>,
        now: Instant,
    ) -> Arc<HeldLease> {
        let (limits, is_in_session) = (options.limits(), self.settings.capabilities.uses_sessions);
        let (mut held, previous);
        match origin {
            Origin::Backend { waiter, grant, timeout, needs_tombstone } => {
                let machine = LeaseMachine::new(waiter, grant, limits, timeout, is_in_session, now);
                (held, previous) = (HeldLease::new(machine, counters), None);
                held.needs_tombstone = needs_tombstone;
            }
            Origin::Turn(from, token) => {
                let machine = from.machine().successor(limits, now);
                (held, previous) = (HeldLease::new(machine, counters), Some(from));
                (held.fencing_token, held.needs_tombstone) = (token, from.needs_tombstone);
                held.confirmations = from.confirmations.clone();
            }
        }
        held.machine().outlasts_outage = !self.settings.restart_grace.is_zero();
        held.group = options.group.clone();
        held.turn_entry = turn_entry.map(|entry| Mutex::new(Some(entry)));
        let held = Arc::new(held);
        self.registry.add_lease(&held, now);
        // A revocation since the claim has only reached the previous lease.
        if previous.is_some_and(|previous| previous.machine().is_revoked) {
            let is_forgotten = held.waiter.history.is_forgotten();
            let event = if is_forgotten { Event::Forgotten } else { Event::Revoked };
            self.registry.report(held.waiter.owner, event);
        }
        held
    }
}
