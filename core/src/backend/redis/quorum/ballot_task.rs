//! The task that sends the requests of one [`Ballot`] to the nodes, from the first attempt to the
//! release.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;

use super::QuorumInner;
use super::ballot::{Ballot, BallotState, NodeReply, Timing};
use crate::error::{Error, Result};
use crate::protocol::messages::{AcquireReply, LockRequest, Queued};
use crate::protocol::timing::Validity;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;
use crate::token::Token;

/// The reply for a queued waiter. The task polls the nodes and reports a win as an event, so the
/// waiter needs no details.
const QUEUED: Queued =
    Queued { remaining: None, min_token: u64::MAX, first: false, foreign: false };

pub(super) struct BallotTask {
    waiter: Arc<LockRequest>,
    pub(super) started_at: Instant,
    state: Mutex<BallotTaskState>,
    /// Wakes the task when a request may have become due.
    request_due: Notify,
    /// Wakes the callers of `wait_for_result` when the [`BallotState`] may have changed.
    state_changed: Notify,
}

struct BallotTaskState {
    ballot: Ballot,
    /// For each node, the error from its last request, if that request failed.
    errors: Vec<Option<Error>>,
    is_running: bool,
    is_stopped: bool,
}

impl BallotTask {
    pub(super) fn new(waiter: Arc<LockRequest>, nodes: usize, is_try: bool) -> Self {
        let started_at = Instant::now();
        let ballot = Ballot::new(nodes, Timing::new(waiter.ttl, waiter.owner), is_try, started_at);
        let errors = (0..nodes).map(|_| None).collect();
        let state = BallotTaskState { ballot, errors, is_running: false, is_stopped: false };
        BallotTask {
            waiter,
            started_at,
            state: Mutex::new(state),
            request_due: Notify::new(),
            state_changed: Notify::new(),
        }
    }

    /// Starts the task, unless it is running or has nothing to do.
    pub(super) fn ensure_running(self: &Arc<Self>, quorum: &Arc<QuorumInner>) {
        let mut state = self.lock();
        if !state.is_running && !state.is_stopped && !state.ballot.is_idle(Instant::now()) {
            state.is_running = true;
            spawn(self.clone().run(quorum.clone()));
        }
    }

    async fn run(self: Arc<Self>, quorum: Arc<QuorumInner>) {
        let mut replies = FuturesUnordered::new();
        loop {
            let (requests, wakeup) = {
                let mut state = self.lock();
                let now = Instant::now();
                let is_idle = state.ballot.is_idle(now);
                if state.is_stopped || is_idle && replies.is_empty() {
                    state.is_running = false;
                    return;
                }
                let may_send = |node| !is_idle && quorum.may_send(node, &self.waiter, now);
                (state.ballot.due_requests(now, may_send), state.ballot.next_wakeup(now))
            };
            for (node, request) in requests {
                let (quorum, waiter) = (quorum.clone(), self.waiter.clone());
                replies.push(async move { (node, quorum.send(node, &waiter, request).await) });
            }
            tokio::select! {
                biased;
                Some((node, reply)) = replies.next() => self.on_reply(&quorum, node, reply),
                () = self.request_due.notified() => {}
                () = sleep(Instant::now().until(wakeup)) => self.state_changed.notify_waiters(),
            }
        }
    }

    fn on_reply(&self, quorum: &QuorumInner, node: usize, reply: Result<NodeReply>) {
        let (reply, error) = match reply {
            Ok(reply @ NodeReply::OutOfService) => {
                (reply, Some(quorum.nodes[node].out_of_service_error()))
            }
            Ok(reply) => (reply, None),
            Err(error) => (NodeReply::Failed, Some(error)),
        };
        if matches!(reply, NodeReply::Queued(_)) {
            // A server publishes when it gives a vote or wants one back.
            quorum.nodes.iter().for_each(|node| {
                node.redis.subscription.start(crate::protocol::messages::AcquireMode::Poll)
            });
        }
        self.lock().errors[node] = error;
        self.update(quorum, |ballot, now| ballot.on_reply(node, reply, now));
    }

    /// Applies `change` to the ballot, and reports an event if the lock was won or lost.
    pub(super) fn update<T>(
        &self,
        quorum: &QuorumInner,
        change: impl FnOnce(&mut Ballot, Instant) -> T,
    ) -> T {
        let mut state = self.lock();
        let now = Instant::now();
        let had_won = matches!(state.ballot.state(now), BallotState::Won(..));
        let output = change(&mut state.ballot, now);
        let has_won = matches!(state.ballot.state(now), BallotState::Won(..));
        let is_lost = state.ballot.is_lost(now);
        drop(state);
        self.request_due.notify_one();
        self.state_changed.notify_waiters();
        if is_lost {
            quorum.events.on_revoked(self.waiter.owner);
        } else if has_won && !had_won {
            quorum.events.on_lock_changed(self.waiter.owner);
        }
        output
    }

    /// Waits until the ballot has a result for the current acquire attempt, or `limit` has passed.
    pub(super) async fn wait_for_result(
        &self,
        quorum: &QuorumInner,
        is_try: bool,
        limit: Duration,
    ) -> Result<AcquireReply> {
        let deadline = Instant::now().plus(limit);
        loop {
            let mut state_changed = std::pin::pin!(self.state_changed.notified());
            state_changed.as_mut().enable();
            let now = Instant::now();
            let state = self.lock().ballot.state(now);
            match state {
                BallotState::Won(token, until) => {
                    let invalid = || quorum.name.unexpected_reply_error("an acquire");
                    let token = Token::new(token).ok_or_else(invalid)?;
                    return Ok(AcquireReply::Granted(token, Validity::Until(until)));
                }
                BallotState::Contended if !is_try => return Ok(AcquireReply::Queued(QUEUED)),
                BallotState::Contended if now >= deadline => return Ok(AcquireReply::Busy),
                BallotState::Busy => return Ok(AcquireReply::Busy),
                BallotState::NoMajority => return Err(self.no_majority_error(quorum, now)),
                _ if now >= deadline => return Err(self.no_majority_error(quorum, now)),
                _ => with_timeout(now.until(deadline), state_changed).await,
            };
        }
    }

    /// Builds an error that names each node that has failed, is out of service or is silent.
    fn no_majority_error(&self, quorum: &QuorumInner, now: Instant) -> Error {
        let state = self.lock();
        let silent: Vec<_> = (0..quorum.nodes.len())
            .filter(|&node| state.errors[node].is_none() && state.ballot.is_silent(node, now))
            .map(|node| quorum.nodes[node].no_reply_error())
            .collect();
        let error = quorum.no_majority_error(state.errors.iter().flatten().chain(&silent));
        if state.ballot.is_recovering() { error.mark_recovering() } else { error }
    }

    /// Stops the task, and returns the result of [`Ballot::nodes_to_release`].
    pub(super) fn stop(&self) -> Vec<(usize, bool)> {
        let mut state = self.lock();
        state.is_stopped = true;
        self.request_due.notify_one();
        state.ballot.nodes_to_release()
    }

    fn lock(&self) -> MutexGuard<'_, BallotTaskState> {
        // No code under this lock can panic, so the data is intact.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
