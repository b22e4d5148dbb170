//! The interface of the backends: acquire, renew, release and inspect.
//!
//! The wait loop, deadlines, watchdog, cleanup and validation exist once, above this trait.
//!
//! A backend turns each call into one request and its reply. It never retries, because only the
//! caller knows how much time is left.
//!
//! The clock of a client never decides which client holds a lock.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;
use crate::token::Token;

#[cfg(feature = "file")]
mod file;
mod lazy;
#[cfg(feature = "memory")]
mod memory;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "redis")]
mod redis;
pub(crate) mod select;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(feature = "zookeeper")]
mod zookeeper;

/// The reply to a request in flight.
///
/// It owns all its data, so a cancelled caller can pass it to a background task. Dropping it loses
/// the reply but doesn't undo the request.
pub(crate) type ReplyFuture<T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'static>>;

/// Receives the events that a backend reports without a request, such as a grant.
pub(crate) trait EventSink: Send + Sync {
    /// The backend granted the lock to this waiter.
    fn granted(&self, owner: OwnerId, token: u64);

    /// The lock of this waiter may have changed, so the waiter should poll.
    fn changed(&self, owner: OwnerId);

    /// The connection may have missed grants, so every waiter should poll.
    fn all_changed(&self);

    /// The session of this lease lasts at least until this instant.
    fn extended(&self, owner: OwnerId, until: Instant);

    /// The lease ended early, by a forced release or the end of its session.
    fn revoked(&self, owner: OwnerId);

    /// Returns true if this owner id belongs to an active waiter.
    fn is_waiting(&self, owner: OwnerId) -> bool;
}

/// A backend. Every method makes one request, and the caller applies the timeout.
///
/// The backend reports all other events to the [`EventSink`] that it was created with.
pub(crate) trait Backend: Send + Sync + 'static {
    /// Returns an owner id for a new waiter.
    fn new_owner_id(&self) -> OwnerId {
        OwnerId::random()
    }

    /// Makes one attempt to acquire the lock for a waiter.
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply>;

    /// Releases a lease, or withdraws a waiter if `token` is `None`.
    ///
    /// A withdrawal also releases a lease that the waiter has just got.
    ///
    /// With `tombstone`, the backend records that the owner id has ended. It then rejects an
    /// acquire request that arrives late.
    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> ReplyFuture<ReleaseReply>;

    /// Releases a lease like [`release`](Backend::release), but keeps its name taken for
    /// `cooldown`.
    ///
    /// Never called for backends without `min_hold`.
    fn release_after(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        tombstone: bool,
        _cooldown: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        self.release(waiter, Some(token), tombstone)
    }

    /// Renews leases. Returns one result for each, in the same order. An outer error applies to all
    /// of them.
    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>>;

    /// Returns the index of the shard that stores this name.
    ///
    /// Each shard can fail by itself, so each gets its own request for renewals.
    fn shard(&self, _name: &Name) -> usize {
        0
    }

    /// Returns the state of a name.
    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo>;

    /// Returns all names that have a holder or a waiter.
    fn list(&self) -> ReplyFuture<Vec<LockInfo>>;

    /// Returns the guarantees of the deployment, as reported by its servers.
    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>>;

    /// Returns the setting that makes the backend delete held locks, if there is one.
    fn eviction_risk(&self) -> ReplyFuture<Option<Guarantee>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns true if [`list`](Backend::list) is cheap enough for waiters to call it.
    fn can_list_often(&self) -> ReplyFuture<bool> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Ends all current leases of the name, including those of other clients. Returns false if
    /// there were none.
    fn force_release(&self, name: &Name) -> ReplyFuture<bool>;

    /// Closes the connections. No request follows.
    fn close(&self) -> ReplyFuture<()>;
}
