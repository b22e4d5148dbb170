//! Ends leases by force, including those of the calling client.

use super::client_inner::ClientInner;
use crate::backend::EventSink;
use crate::error::Result;
use crate::name::Name;
use crate::protocol::owner::OwnerId;
use crate::token::Token;

/// Ends the lease with this token, or all leases of the name. Returns false if there were none.
///
/// A failed request may have ended the lease. It isn't retried, because the retry could end the next
/// holder's lease too, or with a token report that it has ended nothing.
pub(crate) async fn force_release(
    client: &ClientInner,
    name: &Name,
    token: Option<Token>,
) -> Result<bool> {
    // The server only knows the first token of a turn, and only exclusive leases take turns.
    let has_turns = client.settings.capabilities.has_turns;
    let is_target = |first: Token, is_exclusive: bool| {
        token.is_none_or(|token| first == token || is_exclusive && first.has_in_block(token))
    };
    let mut own = client.registry.leases();
    own.retain(|held| {
        held.waiter.name == *name && is_target(held.token, has_turns && held.waiter.limit == 1)
    });
    let _own = BrokenGrants { client, owners: own.iter().map(|held| held.waiter.owner).collect() };
    let has_ended = client.backend.force_release(name, token).await?;
    let Some(token) = token.filter(|_| has_turns && !has_ended) else { return Ok(has_ended) };
    let holders = client.backend.inspect(name).await?.holders;
    let mut firsts = holders.iter().filter(|it| it.limit == Some(1)).filter_map(|it| it.token);
    match firsts.find(|first| *first != token && is_target(*first, true)) {
        Some(first) => client.backend.force_release(name, Some(first)).await,
        None => Ok(false),
    }
}

/// The grants that a client had before its forced release. Dropping this value revokes them.
///
/// A failed or cancelled request counts too, because it may still reach the server. But drop the
/// request first: a revoked grant is released, so a running request could end the next holder's.
struct BrokenGrants<'a> {
    client: &'a ClientInner,
    owners: Vec<OwnerId>,
}

impl Drop for BrokenGrants<'_> {
    fn drop(&mut self) {
        if !self.client.is_forked() {
            self.owners.iter().for_each(|owner| self.client.registry.on_revoked(*owner));
        }
    }
}
