//! The leases of one acquire: one for each name of its lock.

use std::sync::Arc;

use futures_util::future::select_all;

use super::held_lease::{HeldLease, LeaseEnd, State};
use super::release::release_in_background;
use super::{Shared, SharedRef};
use crate::runtime::clock::Instant;

/// At least one lease. The holder has all of them or none.
#[derive(Clone)]
pub(crate) struct Parts(Vec<Arc<HeldLease>>);

impl Parts {
    pub(crate) fn new(held: Arc<HeldLease>) -> Self {
        Parts(vec![held])
    }

    pub(crate) fn first(&self) -> &HeldLease {
        &self.0[0]
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<HeldLease>> {
        self.0.iter()
    }

    /// Replaces each lease.
    pub(crate) fn replace(&mut self, other: impl Fn(&Arc<HeldLease>) -> Arc<HeldLease>) {
        self.0.iter_mut().for_each(|held| *held = other(held));
    }

    /// Moves all leases of `other` into this value.
    pub(crate) fn append(&mut self, other: &mut Parts) {
        self.0.append(&mut other.0);
    }

    /// Returns a lease that was lost, if there is one.
    pub(crate) fn lost(&self) -> Option<&HeldLease> {
        self.0.iter().find(|held| held.is_lost()).map(|held| &**held)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.0.iter().all(|held| held.is_held())
    }

    /// Returns the common state. One lost lease makes it [`State::Lost`].
    pub(crate) fn state(&self) -> State {
        match self.lost() {
            Some(_) => State::Lost,
            None => self.first().state(),
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.0.iter().map(|held| held.deadline()).min().unwrap_or(Instant::NEVER)
    }

    /// Waits until one of the leases ends. Cancel-safe.
    pub(crate) async fn ended(&self) -> LeaseEnd {
        if let [held] = &*self.0 {
            return held.ended().await;
        }
        select_all(self.0.iter().map(|held| Box::pin(held.ended()))).await;
        if self.lost().is_some() { LeaseEnd::Lost } else { LeaseEnd::Released }
    }

    /// Releases all leases as soon as one of them is lost.
    pub(crate) fn lose_together(&self, shared: &Arc<Shared>) {
        let (parts, shared) = (self.clone(), SharedRef::new(shared.clone()));
        shared.engine.spawn(async move {
            if parts.ended().await == LeaseEnd::Lost {
                parts.iter().for_each(|held| release_in_background(&shared, held));
            }
        });
    }
}
