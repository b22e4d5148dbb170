//! Ends a client's own leases when that client force-releases their name.

use super::client_inner::ClientInner;
use crate::backend::EventSink;
use crate::name::Name;
use crate::protocol::owner::OwnerId;
use crate::token::Token;

/// The grants that a client had before its forced release. Dropping this value revokes them.
///
/// A failed or cancelled request counts too, because it may still reach the server. But drop the
/// request first: a revoked grant is released, so a running request could end the next holder's.
pub(crate) struct BrokenGrants<'a> {
    client: &'a ClientInner,
    owners: Vec<OwnerId>,
}

impl<'a> BrokenGrants<'a> {
    /// Collects the grants of a name, or only the one that the backend knows by `token`.
    pub(crate) fn new(client: &'a ClientInner, name: &Name, token: Option<Token>) -> Self {
        let mut leases = client.registry.leases();
        leases.retain(|held| held.waiter.name == *name && token.is_none_or(|it| held.token == it));
        BrokenGrants { client, owners: leases.iter().map(|held| held.waiter.owner).collect() }
    }
}

impl Drop for BrokenGrants<'_> {
    fn drop(&mut self) {
        if !self.client.is_forked() {
            self.owners.iter().for_each(|owner| self.client.registry.on_revoked(*owner));
        }
    }
}
