//! The requests that a client sends to a backend, and their replies.

use std::sync::Arc;
use std::time::Duration;

use crate::name::Name;
use crate::protocol::owner::{OwnerId, OwnerMetadata};
use crate::protocol::runs::GrantHistory;
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The holder limit of a shared lease, which admits any number of other shared leases.
pub(crate) const NO_LIMIT: u32 = u32::MAX;

/// Converts a holder limit to the form that `inspect` reports, where [`NO_LIMIT`] is `None`.
pub(crate) fn reported_limit(limit: u32) -> Option<u32> {
    (limit != NO_LIMIT).then_some(limit)
}

/// One waiter's request for a lock. If it is granted, the resulting lease keeps the request's owner
/// id.
#[derive(Debug)]
pub(crate) struct LockRequest {
    pub(crate) owner: OwnerId,
    pub(crate) name: Name,
    pub(crate) ttl: Duration,
    /// The maximum number of concurrent holders that this waiter allows: 1 for an exclusive lock,
    /// [`NO_LIMIT`] for a shared one.
    pub(crate) limit: u32,
    pub(crate) metadata: OwnerMetadata,
    /// True if this acquire has lost a queue entry before. Its claim window is then up to 6 s,
    /// so that a slow waiter doesn't starve.
    pub(crate) missed_claim: bool,
    pub(crate) history: GrantHistory,
}

/// The exclusive lease that a transfer replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Predecessor {
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    /// True if an acquire request with this owner id could still reach the server.
    pub(crate) needs_tombstone: bool,
}

/// The kind of an acquire request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireMode {
    /// Takes the lock or joins the queue. It is idempotent: an owner id gets only one queue entry.
    Enqueue,
    /// Claims the lock if it is reserved for this waiter, and otherwise keeps the queue entry
    /// alive. Never creates a queue entry.
    Poll,
    /// Takes the lock if it is free and has no waiters. Never queues.
    Try,
}

/// The reply to an acquire request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireReply {
    /// The waiter has the lock.
    Granted(Token, Validity),
    /// The waiter is in the queue.
    Queued(Queued),
    /// The lock isn't free for an [`AcquireMode::Try`], or the lease to transfer has ended.
    Busy,
    /// The backend no longer accepts this owner id, so the waiter must restart with a new one.
    Gone,
    /// The queue has no room for now, and the request stored nothing.
    Full,
}

/// The grants of the names that follow a waiter's name in one request, from the first follower on.
pub(crate) type FollowerGrants = Vec<(Token, Validity)>;

/// The details of an [`AcquireReply::Queued`] reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    /// The remaining ttl of the lease that blocks this waiter. `None` if that lease has no expiry.
    ///
    /// After a recent grant, a backend may report the rest of that grant's claim window instead.
    /// The waiter's poll then finds any later reservation before it expires.
    pub(crate) remaining: Option<Duration>,
    /// True if no other waiter is known to be ahead in the queue.
    pub(crate) first: bool,
    /// True if the holder uses another library, so its release won't wake the waiter.
    pub(crate) foreign: bool,
}

/// One attempt to release a lease, or to withdraw a waiter.
#[derive(Clone, Debug)]
pub(crate) struct Release {
    pub(crate) waiter: Arc<LockRequest>,
    /// `None` for a waiter. If it gets the lock before this request arrives, that lease ends too.
    pub(crate) token: Option<Token>,
    /// True if the backend must record that the owner id has ended, and so reject a delayed acquire.
    pub(crate) tombstone: bool,
    /// The time for which the lock stays unavailable. It is zero on a backend without `min_hold`.
    pub(crate) cooldown: Duration,
}

impl Release {
    /// Creates a release without a cooldown.
    pub(crate) fn new(waiter: &Arc<LockRequest>, token: Option<Token>, tombstone: bool) -> Self {
        Release { waiter: waiter.clone(), token, tombstone, cooldown: Duration::ZERO }
    }
}

/// The reply to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseReply {
    /// The lease was released, either by this request or by a previous attempt to release it.
    Released,
    /// The lease had already expired or been revoked.
    Lost,
    /// A later lease has replaced this one, and no loss is recorded. Either an earlier attempt has
    /// released the lease, or the server has gone back to data from before its grant.
    Superseded,
    /// The backend can no longer tell if the lease was released or lost.
    Unknown,
}

/// One lease to renew.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    pub(crate) waiter: Arc<LockRequest>,
    pub(crate) token: Token,
    /// The new ttl, counted from now. The backend keeps the current expiry if that is later.
    pub(crate) ttl: Duration,
    /// True if the client only asks whether the grant exists, and won't move its deadline.
    pub(crate) is_confirmation: bool,
    /// True if the lease's last request had no success, or the server may have dropped the lease.
    pub(crate) is_urgent: bool,
    /// True for the restore of a lease that has missed its deadline, which only a run in its grace
    /// period accepts.
    pub(crate) is_late: bool,
}

impl Renewal {
    /// Creates a renewal with the lease's original ttl.
    pub(crate) fn new(waiter: Arc<LockRequest>, token: Token) -> Self {
        let (is_confirmation, is_urgent, is_late) = Default::default();
        Renewal { ttl: waiter.ttl, waiter, token, is_confirmation, is_urgent, is_late }
    }
}

/// The reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewReply {
    /// The lease was renewed.
    Renewed(Validity),
    /// The lease has ended, so retrying the renewal can't succeed.
    Lost,
    /// The server lacks the lease because it has [lost data](crate::protocol::runs).
    Forgotten,
    /// The run that had the lease has no trace of it, and hasn't evicted it.
    Flushed,
    /// The lease stays lost, but its restored key now lasts for the ttl.
    Kept,
}
