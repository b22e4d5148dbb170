//! A grant on its way from one caller of a turn to the next; see [`crate::protocol::turn`].

use std::sync::Arc;

use super::client_inner::{ClientInner, ClientRef};
use super::held_lease::HeldLease;
use super::release::release_each;

/// Owns a grant between a release and the successor's claim. Dropping it releases the grant on the
/// backend, in the background.
pub(super) struct Offer {
    client: ClientRef,
    /// The released lease. It stays in the registry, where a revocation still finds it.
    pub(super) previous: Arc<HeldLease>,
    is_accepted: bool,
}

impl Offer {
    pub(super) fn new(client: &Arc<ClientInner>, previous: &Arc<HeldLease>) -> Self {
        let client = ClientRef::new(client.clone());
        Offer { client, previous: previous.clone(), is_accepted: false }
    }

    /// Leaves the release of the grant to the successor's lease.
    pub(super) fn accept(mut self) {
        self.is_accepted = true;
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        if self.is_accepted || self.client.is_forked() {
            return;
        }
        self.client.registry.unregister(self.previous.waiter.owner);
        release_each(&self.client, std::slice::from_ref(&self.previous));
    }
}
