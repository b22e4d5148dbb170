//! Tracks this client's owner ids, from their first request to their release.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, MutexGuard};

use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::LockRequest;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

const MAX_SERVERS: usize = 5;

/// The callers of each name, in the order of their arrival.
#[derive(Default)]
pub(super) struct Callers(Mutex<BTreeMap<Name, Vec<Caller>>>);

struct Caller {
    owner: OwnerId,
    waits_until: Instant,
    unanswered: Unanswered,
}

/// Counts a caller's requests for a vote that may still reach each server.
#[derive(Clone, Default)]
pub(super) struct Unanswered(Arc<[AtomicU32; MAX_SERVERS]>);

impl Unanswered {
    pub(super) fn add(&self, voter: usize) {
        self.0[voter].fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn remove(&self, voter: usize) {
        self.0[voter].fetch_sub(1, Ordering::AcqRel);
    }

    pub(super) fn needs_tombstone(&self, voter: usize) -> bool {
        self.0[voter].load(Ordering::Acquire) > 0
    }
}

impl Callers {
    /// Adds or updates a caller, which counts as a waiter until `waits_until`.
    pub(super) fn update(&self, request: &LockRequest, waits_until: Instant) -> Unanswered {
        let (mut names, owner) = (self.names(), request.owner);
        let callers = names.entry(request.name.clone()).or_default();
        if let Some(caller) = callers.iter_mut().find(|caller| caller.owner == owner) {
            caller.waits_until = waits_until;
            return caller.unanswered.clone();
        }
        let unanswered = Unanswered::default();
        callers.push(Caller { owner, waits_until, unanswered: unanswered.clone() });
        unanswered
    }

    /// Removes a caller. Returns `None` if it was removed before.
    pub(super) fn remove(&self, request: &LockRequest) -> Option<Unanswered> {
        let mut names = self.names();
        let callers = names.get_mut(&request.name)?;
        let caller = callers.extract_if(.., |caller| caller.owner == request.owner).next()?;
        if callers.is_empty() {
            names.remove(&request.name);
        }
        Some(caller.unanswered)
    }

    pub(super) fn first_waiter(&self, name: &Name) -> Option<OwnerId> {
        let now = Instant::now();
        Some(self.names().get(name)?.iter().find(|caller| now < caller.waits_until)?.owner)
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<Name, Vec<Caller>>> {
        self.0.lock()
    }
}
