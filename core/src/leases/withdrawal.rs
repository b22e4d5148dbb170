//! Removes waiters from the backend. That continues in the background when the caller stops waiting.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::client_inner::{ClientInner, ClientRef};
use super::local_queues::QueueEntry;
use super::overdue::keep_withdrawing;
use super::release::{SpawnOnDrop, closed_for_a_while};
use super::retry::Retry;
use crate::backend::{ReplyFuture, reply_within};
use crate::error::{Error, Result};
use crate::protocol::messages::{AcquireReply, LockRequest, ReleaseReply};
use crate::protocol::timing::RETRY_TIME;
use crate::runtime::clock::{self, Instant, with_timeout};

/// The maximum time that a failed acquire waits for the backend to remove it from the queue.
///
/// A wait for a busy lock must end within 50 ms of its timeout. The remaining 15 ms cover timer
/// rounding and waking the caller's thread.
pub(crate) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_millis(35);
/// The maximum time for which a withdrawal keeps the next local waiter from the backend. Without
/// this wait, a crowd that leaves would send two requests for each of its waiters.
pub(super) const MAX_LEAVING_TIME: Duration = Duration::from_millis(250);

/// A request to remove a cancelled or timed-out waiter from the backend.
pub(crate) struct Withdrawal {
    pub(crate) waiter: Arc<LockRequest>,
    /// The acquire request whose reply is pending.
    pub(crate) in_flight: Option<ReplyFuture<AcquireReply>>,
    /// True if an unanswered acquire request may still reach the server. The server must then store
    /// a tombstone, so that it rejects that request.
    pub(crate) tombstone: bool,
    pub(crate) request_timeout: Duration,
    /// The waiter's entry in its local queue and its request slot, unless the waiter continues with
    /// a new owner id.
    pub(crate) entries: [Option<QueueEntry>; 2],
}

impl Withdrawal {
    /// Removes the waiter from the backend, and waits up to [`WITHDRAWAL_TIMEOUT`] for the reply.
    /// After that, the request continues in the background.
    pub(crate) async fn run(self, client: &Arc<ClientInner>) {
        let work = SpawnOnDrop::new(client, self.into_future(client));
        let _ = with_timeout(WITHDRAWAL_TIMEOUT, work).await;
    }

    pub(crate) fn run_in_background(self, client: &Arc<ClientInner>) {
        client.spawn_cleanup(self.into_future(client));
    }

    fn into_future(
        self,
        client: &Arc<ClientInner>,
    ) -> impl Future<Output = Result<ReleaseReply>> + Send + use<> + 'static {
        let client = ClientRef::new(client.clone());
        let Withdrawal { waiter, in_flight, tombstone, request_timeout: timeout, entries } = self;
        let withdraw = async move {
            // `reply` outlives this wait, because dropping a request makes Redis reconnect first.
            let mut reply = pin!(async {
                let Some(in_flight) = in_flight else { return true };
                matches!(with_timeout(timeout, in_flight).await, Some(Ok(_)))
            });
            let has_reply = tokio::select! {
                biased;
                has_reply = &mut reply => has_reply,
                () = closed_for_a_while(&client) => false,
            };
            let tombstone = tombstone || !has_reply;
            let reply = send_withdrawal(&client, &waiter, tombstone, timeout).await;
            client.registry.unregister(waiter.owner);
            if reply.as_ref().is_err_and(Error::is_transient) {
                keep_withdrawing(&client, [waiter].into(), tombstone);
            }
            reply
        };
        async move {
            let mut withdraw = pin!(withdraw);
            let early_reply = clock::timeout(MAX_LEAVING_TIME, withdraw.as_mut()).await;
            drop(entries);
            match early_reply {
                Ok(reply) => reply,
                Err(_) => withdraw.await,
            }
        }
    }
}

/// Withdraws the followers of one request. `first_round` is dropped once each has had an attempt.
///
/// Between two rounds, only one of them is retried, so that an outage costs few requests.
pub(super) async fn withdraw_all(
    client: &ClientInner,
    waiters: &[Arc<LockRequest>],
    tombstone: bool,
    first_round: impl Send,
) -> Result<ReleaseReply> {
    let timeout = client.settings.retry_interval();
    let mut left = withdraw_once(client, waiters, tombstone).await;
    drop(first_round);
    while let Some((first, others)) = left.split_first() {
        let reply = send_withdrawal(client, first, tombstone, timeout).await;
        if reply.as_ref().is_err_and(Error::is_transient) {
            keep_withdrawing(client, left.into(), tombstone);
            return reply;
        }
        left = withdraw_once(client, others, tombstone).await;
    }
    Ok(ReleaseReply::Released)
}

/// Sends one request for each waiter, and returns the waiters that need another.
async fn withdraw_once(
    client: &ClientInner,
    waiters: &[Arc<LockRequest>],
    tombstone: bool,
) -> Vec<Arc<LockRequest>> {
    let timeout = client.settings.retry_interval();
    let send = |it| reply_within(timeout, "", client.backend.release(it, None, tombstone));
    let replies = join_all(waiters.iter().map(send)).await;
    let failed =
        waiters.iter().zip(replies).filter(|it| it.1.as_ref().is_err_and(Error::is_transient));
    failed.map(|(waiter, _)| waiter.clone()).collect()
}

async fn send_withdrawal(
    client: &ClientInner,
    waiter: &Arc<LockRequest>,
    tombstone: bool,
    timeout: Duration,
) -> Result<ReleaseReply> {
    // An unanswered request may have taken the lock, which would then stay for a whole ttl.
    let settings = &client.settings;
    let until = Instant::now().plus(waiter.ttl.min(RETRY_TIME).max(settings.request_timeout));
    let retry = Retry { timeout, settings, until, lease: None };
    let reply = retry.run(|| client.backend.release(waiter, None, tombstone)).await;
    reply.map_err(|e| e.for_lock(&waiter.name))
}
