//! The requests that a client sends to a backend, and their replies.

use std::sync::Arc;
use std::time::Duration;

use crate::name::Name;
use crate::protocol::owner::{OwnerId, OwnerMetadata};
use crate::protocol::timing::Validity;
use crate::token::Token;

/// The holder limit of a shared lease, which admits any number of other shared leases.
pub(crate) const NO_LIMIT: u32 = u32::MAX;

/// Returns a limit as `inspect` shows it: `None` for a shared lease.
pub(crate) fn reported_limit(limit: u32) -> Option<u32> {
    (limit != NO_LIMIT).then_some(limit)
}

/// One waiter's request for a lock. Once granted, the lease keeps the same owner id.
#[derive(Debug)]
pub(crate) struct LockRequest {
    pub(crate) owner: OwnerId,
    pub(crate) name: Name,
    pub(crate) ttl: Duration,
    /// The maximum number of concurrent holders that this waiter allows: 1 for an exclusive lock,
    /// [`NO_LIMIT`] for a shared one.
    pub(crate) limit: u32,
    pub(crate) metadata: OwnerMetadata,
}

/// The kind of an acquire request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireMode {
    /// Takes the lock or joins the queue. It is idempotent: an owner id gets only one queue entry.
    Enqueue,
    /// Checks for a grant and renews the heartbeat. It never creates a queue entry.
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
    /// The lock isn't free (only for [`AcquireMode::Try`]).
    Busy,
    /// The backend no longer accepts this owner id, so the waiter must restart with a new one.
    Gone,
    /// The queue is full for now.
    Full,
}

/// The details of an [`AcquireReply::Queued`] reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    /// The time until the lease that blocks this waiter may expire. `None` if that lease never ends
    /// by itself.
    pub(crate) remaining: Option<Duration>,
    /// The smallest token that a later grant can have.
    pub(crate) min_token: u64,
    /// True if no other waiter is known to be ahead in the queue.
    pub(crate) first: bool,
    /// True if the holder uses another library, so its release won't wake the waiter.
    pub(crate) foreign: bool,
}

/// The reply to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseReply {
    /// The lease was released, by this request or an earlier one.
    Released,
    /// The lease had already expired or been revoked.
    Lost,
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
}

impl Renewal {
    /// Creates a renewal with the lease's original ttl.
    pub(crate) fn new(waiter: Arc<LockRequest>, token: Token) -> Self {
        Renewal { ttl: waiter.ttl, waiter, token }
    }
}

/// The reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewReply {
    /// The lease was renewed.
    Renewed(Validity),
    /// The lease has ended. This reply is final.
    Lost,
}
