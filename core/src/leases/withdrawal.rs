//! Removes waiters from the backend. That continues in the background when the caller stops waiting.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client_inner::{ClientInner, ClientRef};
use super::overdue::keep_withdrawing;
use super::release::closed_for_a_while;
use super::retry::Retry;
use crate::backend::reply_within;
use crate::error::{Error, Result};
use crate::protocol::messages::{LockRequest, Release, ReleaseReply};
use crate::protocol::timing::RETRY_TIME;
use crate::runtime::clock::{self, Instant};

/// The maximum time that a failed acquire waits for the backend to remove it from the queue.
///
/// A wait for a busy lock must end within 50 ms of its timeout. The remaining 15 ms cover timer
/// rounding and waking the caller's thread.
pub(crate) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_millis(35);
/// The maximum time for which a withdrawal keeps the next local waiter from the backend. Without
/// this wait, a crowd that leaves would send two requests for each of its waiters.
pub(super) const MAX_LEAVING_TIME: Duration = Duration::from_millis(250);

/// The removal of one request's waiters from the backend: a waiter that gives up, or its followers.
pub(super) struct Withdrawal {
    pub(super) waiters: Arc<[Arc<LockRequest>]>,
    /// The request's pending reply. It gives the number of waiters that the server may have stored,
    /// or `None` if the request may still reach the server.
    pub(super) reply: BoxFuture<'static, Option<usize>>,
    /// True if an earlier request may still reach the server. The server must then store a tombstone,
    /// so that it rejects that request.
    pub(super) tombstone: bool,
    pub(super) request_timeout: Duration,
}

impl Withdrawal {
    /// Removes the waiters, and keeps their `entries` in the local queues meanwhile, for up to
    /// [`MAX_LEAVING_TIME`].
    pub(super) fn leave_queue<E: Send + 'static>(
        self,
        client: &Arc<ClientInner>,
        entries: E,
    ) -> impl Future<Output = Result<ReleaseReply>> + Send + use<E> + 'static {
        let withdraw = self.send(ClientRef::new(client.clone()), None);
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

    /// Removes the waiters. The `first_round` of followers is dropped once each has had an attempt.
    /// Between two rounds, only one of them is retried, so that an outage costs few requests.
    pub(super) async fn send(
        self,
        client: ClientRef,
        first_round: Option<TaskTrackerToken>,
    ) -> Result<ReleaseReply> {
        // `reply` outlives this wait, because dropping a request makes Redis reconnect first.
        let Withdrawal { waiters, mut reply, tombstone, request_timeout } = self;
        let stored = tokio::select! {
            biased;
            stored = &mut reply => stored,
            () = closed_for_a_while(&client) => None,
        };
        let tombstone = tombstone || stored.is_none();
        let mut left = waiters[..stored.unwrap_or(waiters.len())].to_vec();
        if first_round.is_some() {
            left = withdraw_once(&client, &left, tombstone).await;
            drop(first_round);
        }
        let mut result = Ok(ReleaseReply::Released);
        while let Some((first, others)) = left.split_first() {
            result = send_withdrawal(&client, first, tombstone, request_timeout).await;
            client.registry.unregister(first.owner);
            if result.as_ref().is_err_and(Error::is_transient) {
                keep_withdrawing(&client, left.into(), tombstone);
                break;
            }
            left = withdraw_once(&client, others, tombstone).await;
        }
        result
    }
}

/// Sends one request for each waiter, and returns the waiters that need another.
async fn withdraw_once(
    client: &ClientInner,
    waiters: &[Arc<LockRequest>],
    tombstone: bool,
) -> Vec<Arc<LockRequest>> {
    let timeout = client.settings.retry_interval();
    let send =
        |it| reply_within(timeout, "", client.backend.release(Release::new(it, None, tombstone)));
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
    let reply = retry.run(|| client.backend.release(Release::new(waiter, None, tombstone))).await;
    reply.map_err(|e| e.for_lock(&waiter.name))
}
