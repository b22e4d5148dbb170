//! Repeats the withdrawals that an outage has outlasted, until the backend replies.
//!
//! A frozen server runs an unanswered acquire when it continues, however late that is. The lock
//! would then have no holder, but block everyone for a whole ttl.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::Semaphore;

use super::client_inner::ClientInner;
use crate::backend::reply_within;
use crate::protocol::messages::{LockRequest, Release};
use crate::protocol::timing::MAX_BACKOFF;
use crate::runtime::clock::sleep;

/// The most overdue withdrawals of one client. The oldest ones stay, because the requests of later
/// calls rarely get past the handshake of a frozen server.
const MAX_OVERDUE: usize = 4_096;
/// The most overdue withdrawals that are in flight, or pause after a failure.
const MAX_ACTIVE: usize = 8;

/// Limits the memory and the requests that overdue withdrawals cost in a long outage.
pub(super) struct OverdueLimits {
    room: Arc<Semaphore>,
    /// This semaphore is FIFO, so a dead node of a cluster can't starve the other nodes' names.
    active: Arc<Semaphore>,
}

impl OverdueLimits {
    pub(super) fn new() -> Self {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        OverdueLimits { room: semaphore(MAX_OVERDUE), active: semaphore(MAX_ACTIVE) }
    }
}

/// Continues the withdrawal of one request's waiters in the background. It ends with its client, and
/// delays no close or exit.
pub(super) fn keep_withdrawing(
    client: &ClientInner,
    mut waiters: VecDeque<Arc<LockRequest>>,
    tombstone: bool,
) {
    let Ok(room) = client.overdue.room.clone().try_acquire_owned() else { return };
    let (active, backend) = (client.overdue.active.clone(), client.backend.clone());
    let (timeout, closing) = (client.settings.late_reply_timeout(), client.closing.clone());
    let withdraw = async move {
        while let Some(waiter) = waiters.pop_front()
            && let Ok(_turn) = active.acquire().await
        {
            let reply =
                reply_within(timeout, "", backend.release(Release::new(&waiter, None, tombstone)))
                    .await;
            if reply.is_err_and(|error| error.is_transient()) {
                waiters.push_back(waiter);
                sleep(MAX_BACKOFF).await;
            }
        }
        drop(room);
    };
    client.engine.spawn(async move { closing.run_until_cancelled(withdraw).await.unwrap_or(()) });
}
