//! The requests that a client sends to a backend, and their replies.

use std::sync::Arc;
use std::time::Duration;

use crate::name::Name;
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::runtime::caller::OwnerMetadata;
use crate::token::Token;

/// The limit of a shared lease.
pub(crate) const NO_LIMIT: u32 = u32::MAX;

/// Returns a limit as `inspect` shows it.
pub(crate) fn shown_limit(limit: u32) -> Option<u32> {
    (limit != NO_LIMIT).then_some(limit)
}

/// An acquire that waits for its turn. It has its own owner id, which its lease keeps.
#[derive(Debug)]
pub(crate) struct LockRequest {
    pub(crate) owner: OwnerId,
    pub(crate) name: Name,
    pub(crate) ttl: Duration,
    /// The number of leases of the name that this waiter allows at the same time. 1 is an
    /// exclusive lock, [`NO_LIMIT`] a shared one.
    pub(crate) limit: u32,
    pub(crate) metadata: OwnerMetadata,
}

/// The kind of a waiter's look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireMode {
    /// Asks for a place in the queue. You can send it again: an owner id gets only one place.
    Enqueue,
    /// Looks again. An owner id that has no place doesn't get one.
    Poll,
    /// Takes the lock if it is free and no waiter waits. Never queues.
    Try,
}

/// The result of a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireReply {
    /// The waiter has the lock.
    Granted(Token, Validity),
    /// The waiter waits.
    Queued(Queued),
    /// The lock isn't free (only for [`AcquireMode::Try`]).
    Busy,
    /// The owner id has ended for good. The waiter starts again with a new one.
    Gone,
    /// The queue is full for now.
    Full,
}

/// The answer to a waiter that has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Queued {
    /// The time until a lease may end that keeps this waiter out. `None` if that lease never
    /// ends by itself.
    pub(crate) remaining: Option<Duration>,
    /// The smallest token that a later grant can have.
    pub(crate) min_token: u64,
    /// True if no waiter is known to wait before this one.
    pub(crate) first: bool,
    /// The holder is a foreign client, which won't wake the waiter.
    pub(crate) foreign: bool,
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseReply {
    /// The lease was released, by this request or an earlier one.
    Released,
    /// The lease had ended before.
    Lost,
    /// The backend no longer knows.
    Unknown,
}

/// One lease to renew.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    pub(crate) waiter: Arc<LockRequest>,
    pub(crate) token: Token,
    /// The new ttl, counted from now. It never makes a lease shorter.
    pub(crate) ttl: Duration,
}

impl Renewal {
    /// Renews the lease for its own ttl.
    pub(crate) fn new(waiter: Arc<LockRequest>, token: Token) -> Self {
        Renewal { ttl: waiter.ttl, waiter, token }
    }
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewReply {
    /// The lease was renewed.
    Renewed(Validity),
    /// The lease has ended. This answer is final.
    Lost,
}
