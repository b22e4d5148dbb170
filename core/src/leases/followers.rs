//! Lets the first request for one name of a lock also take the free names that follow it.
//!
//! That name goes the usual way, with its queue, retries and timeouts. Its followers are only asked
//! for once, but a late reply is awaited if the server has their request. If the reply is missing,
//! they are withdrawn, and the remaining names go one by one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::client_inner::{ClientInner, ClientRef};
use super::withdrawal::Withdrawal;
use crate::backend::{AcquireOne, Backend, FollowerPlan, ReplyFuture};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::messages::{AcquireMode, AcquireReply, FollowerGrants, LockRequest, Release};
use crate::protocol::owner::OwnerId;
use crate::protocol::runs::GrantHistory;
use crate::protocol::timing::Validity;
use crate::protocol::waiter::Grant;
use crate::runtime::clock::{Instant, with_timeout};
use crate::token::Token;

/// An acquire may ask for this many followers in vain for each name of its lock, and again for each
/// name that it has taken. So its work stays linear, however many names are busy.
const MISSES_PER_NAME: usize = 3;
/// The most followers that are asked for in separate requests at the same time.
const MAX_SEPARATE_FOLLOWERS: usize = 64;

/// The names that an acquire has yet to take. Dropping it gives back the followers in flight.
pub(super) struct Followers {
    client: ClientRef,
    names: std::vec::IntoIter<Name>,
    misses_left: usize,
    /// True if the next request is a name's first one, and that name isn't known to be busy.
    may_send: bool,
    has_missed_reply: bool,
    sent: Option<Sent>,
    withdrawals: TaskTracker,
}

/// The followers of one request.
struct Sent {
    requests: Arc<[Arc<LockRequest>]>,
    at: Instant,
    /// Closes without a value if the request's outcome is unknown.
    reply: oneshot::Receiver<FollowerGrants>,
    /// Cancelled once the request has ended, or was dropped.
    ended: CancellationToken,
}

impl Followers {
    pub(super) fn new(client: &Arc<ClientInner>, names: &[Name]) -> Self {
        Followers {
            client: ClientRef::new(client.clone()),
            names: Vec::from(names).into_iter(),
            misses_left: names.len() * MISSES_PER_NAME,
            may_send: true,
            has_missed_reply: false,
            sent: None,
            withdrawals: TaskTracker::new(),
        }
    }

    /// Returns the next name that the acquire doesn't hold.
    pub(super) fn next_name(&mut self) -> Option<Name> {
        self.names.next()
    }

    /// Sends a request for the current name. Only its first one has followers.
    pub(super) fn send(
        &mut self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
    ) -> ReplyFuture<AcquireReply> {
        let backend = self.client.backend.clone();
        if !std::mem::take(&mut self.may_send) || self.has_missed_reply {
            return self.send_alone(waiter, mode);
        }
        let next = self.names.as_slice();
        let (most, is_separate) = match backend.plan_followers(waiter, next) {
            FollowerPlan::Together(count) => (count, false),
            FollowerPlan::Separately if mode == AcquireMode::Enqueue => {
                (MAX_SEPARATE_FOLLOWERS, true)
            }
            // Two tries with separate requests could each get a part of the names, and both would fail.
            FollowerPlan::Separately => (0, false),
        };
        let next = &next[..next.len().min(most).min(self.misses_left)];
        // A follower must not pass the callers that wait in this client.
        let next = &next[..self.client.local_queues.count_unwanted(next)];
        if next.is_empty() {
            return backend.acquire_one(waiter, mode);
        }
        let requests: Arc<[_]> = next.iter().map(|name| follower(waiter, name)).collect();
        let request = match is_separate {
            true => Box::pin(ask_separately(backend.clone(), waiter.clone(), requests.clone())),
            false => backend.acquire(waiter, mode, &requests),
        };
        let ((sender, reply), waiter) = (oneshot::channel(), waiter.clone());
        self.misses_left -= requests.len();
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        self.sent = Some(Sent { requests, at: Instant::now(), reply, ended });
        Box::pin(async move {
            let _guard = guard;
            let (reply, grants) = match request.await {
                Ok((reply, grants)) => (Ok(reply), grants),
                Err(error) if may_have_written(&error) => return Err(error),
                // The error may be a follower's. If it is the waiter's, no name was granted.
                Err(_) => match backend.acquire_one(&waiter, mode).await {
                    Err(error) if !may_have_written(&error) => (Err(error), Vec::new()),
                    reply => return reply,
                },
            };
            let _ = sender.send(grants);
            reply
        })
    }

    /// Sends a request without followers. A retry first waits for their reply if the server has
    /// granted the waiter's lock, because the retry's own reply would end that wait.
    fn send_alone(
        &self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
    ) -> ReplyFuture<AcquireReply> {
        let (backend, settings) = (self.client.backend.clone(), &self.client.settings);
        let limit = settings.batch_timeout(settings.retry_interval()).min(waiter.ttl / 2);
        let is_awaited =
            |it: &&Sent| !it.ended.is_cancelled() && Instant::now() < it.at.plus(limit);
        let Some(sent) = self.sent.as_ref().filter(is_awaited) else {
            return backend.acquire_one(waiter, mode);
        };
        let (ended, until, waiter) = (sent.ended.clone(), sent.at.plus(limit), waiter.clone());
        Box::pin(async move {
            let (info, owner) = (backend.inspect(&waiter.name).await, waiter.owner.to_string());
            if info.is_ok_and(|info| info.holders.iter().any(|it| it.owner == owner)) {
                with_timeout(Instant::now().until(until), ended.cancelled()).await;
            }
            backend.acquire_one(&waiter, mode).await
        })
    }

    /// Returns the granted followers, once the current name is held. They then count as taken.
    ///
    /// If their reply is missing, or has used up half their ttl, the caller must
    /// [`roll_back`](Self::roll_back) the followers instead.
    pub(super) fn take_granted(&mut self) -> Option<Vec<(Arc<LockRequest>, Grant)>> {
        (self.may_send, self.misses_left) = (true, self.misses_left + MISSES_PER_NAME);
        let Some(Sent { requests, at: sent, reply, .. }) = &mut self.sent else {
            return Some(Vec::new());
        };
        let (sent, ttl) = (*sent, requests[0].ttl);
        let is_timely = sent.until(Instant::now()) <= ttl / 2;
        let Some(grants) = is_timely.then(|| reply.try_recv().ok()).flatten() else {
            self.has_missed_reply = true;
            return None;
        };
        self.may_send = grants.len() == requests.len();
        self.misses_left += grants.len() * (1 + MISSES_PER_NAME);
        self.names.by_ref().take(grants.len()).for_each(drop);
        let grant = |(token, validity): (Token, Validity)| Grant {
            token,
            sent,
            deadline: validity.deadline(sent, ttl),
        };
        let granted = requests.iter().cloned().zip(grants.into_iter().map(grant)).collect();
        self.sent = None;
        Some(granted)
    }

    /// Withdraws the followers that may have been granted, in the background.
    pub(super) fn give_back(&mut self) {
        let Some(Sent { requests, mut reply, .. }) = self.sent.take() else { return };
        let granted = reply.try_recv().map(|grants| grants.len());
        if granted == Ok(0) || self.client.is_forked() {
            return;
        }
        let reply = Box::pin(async move {
            match granted {
                Err(TryRecvError::Empty) => reply.await.ok().map(|grants| grants.len()),
                granted => granted.ok(),
            }
        });
        let request_timeout = self.client.settings.retry_interval();
        let withdrawal = Withdrawal { waiters: requests, reply, tombstone: false, request_timeout };
        let first_round = Some(self.withdrawals.token());
        self.client.spawn_cleanup(withdrawal.send(self.client.clone(), first_round));
    }

    /// Gives the followers back, and waits up to `timeout` for the backend's first replies.
    pub(super) async fn roll_back(&mut self, timeout: Duration) {
        self.give_back();
        self.withdrawals.close();
        with_timeout(timeout, self.withdrawals.wait()).await;
    }
}

impl Drop for Followers {
    fn drop(&mut self) {
        self.give_back();
    }
}

fn follower(waiter: &LockRequest, name: &Name) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: name.clone(),
        metadata: waiter.metadata.clone(),
        history: GrantHistory::default(),
        ..*waiter
    })
}

fn may_have_written(error: &Error) -> bool {
    error.is_transient() || error.was_request_applied()
}

/// Does the work of [`Backend::acquire`] in two rounds of concurrent requests.
///
/// The first round looks at the followers, so that only a race takes a name behind a busy one.
async fn ask_separately(
    backend: Arc<dyn Backend>,
    waiter: Arc<LockRequest>,
    followers: Arc<[Arc<LockRequest>]>,
) -> Result<(AcquireReply, FollowerGrants)> {
    let reply = backend.acquire_one(&waiter, AcquireMode::Enqueue);
    let infos = join_all(followers.iter().map(|it| backend.inspect(&it.name)));
    let (reply, infos) = join(reply, infos).await;
    let reply = reply?;
    if !matches!(reply, AcquireReply::Granted(..)) {
        return Ok((reply, Vec::new()));
    }
    let free = infos.iter().take_while(|info| info.as_ref().is_ok_and(|it| !it.is_in_use()));
    let tries =
        followers.iter().take(free.count()).map(|it| backend.acquire_one(it, AcquireMode::Try));
    let (mut grants, mut surplus) = (Vec::new(), Vec::new());
    for (index, reply) in join_all(tries).await.into_iter().enumerate() {
        match reply? {
            AcquireReply::Granted(token, validity) if index == grants.len() => {
                grants.push((token, validity));
            }
            AcquireReply::Granted(token, _) => {
                surplus.push(backend.release(Release::new(&followers[index], Some(token), false)));
            }
            _ => {}
        }
    }
    join_all(surplus).await.into_iter().try_for_each(|reply| reply.map(drop))?;
    Ok((reply, grants))
}
