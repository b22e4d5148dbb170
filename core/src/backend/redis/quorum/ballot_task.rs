//! The task that sends the requests of one [`Ballot`] to the nodes, from the first attempt to the
//! release.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::QuorumInner;
use super::ballot::{Ballot, BallotState, NodeReply};
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::messages::{AcquireReply, LockRequest};
use crate::protocol::timing::Validity;
use crate::runtime::clock::Instant;
use crate::token::Token;

pub(super) struct BallotTask {
    pub(super) waiter: Arc<LockRequest>,
    state: Mutex<BallotTaskState>,
    /// Wakes the task when a request may have become due.
    request_due: Notify,
    /// Wakes the callers of `wait_for_result` when the [`BallotState`] may have changed.
    state_changed: Notify,
}

struct BallotTaskState {
    ballot: Ballot,
    /// For each node, the error from its last request, if that request failed.
    errors: Vec<Option<(ErrorKind, String)>>,
    is_running: bool,
    is_stopped: bool,
}

impl BallotTask {
    pub(super) fn new(waiter: Arc<LockRequest>, ballot: Ballot, nodes: usize) -> Self {
        let errors = vec![None; nodes];
        let state = BallotTaskState { ballot, errors, is_running: false, is_stopped: false };
        BallotTask {
            waiter,
            state: Mutex::new(state),
            request_due: Notify::new(),
            state_changed: Notify::new(),
        }
    }

    /// Starts the task, unless it is running or has nothing to do.
    pub(super) fn ensure_running(self: &Arc<Self>, quorum: &Arc<QuorumInner>) {
        let mut state = self.lock();
        if !state.is_running && !state.is_stopped && !state.ballot.has_all_votes(Instant::now()) {
            state.is_running = true;
            tokio::spawn(self.clone().run(quorum.clone()));
        }
    }

    async fn run(self: Arc<Self>, quorum: Arc<QuorumInner>) {
        let mut replies = FuturesUnordered::new();
        loop {
            let (requests, wakeup) = {
                let mut state = self.lock();
                let now = Instant::now();
                if state.is_stopped {
                    return;
                }
                let requests =
                    state.ballot.due_requests(now, |node| quorum.may_send(node, &self.waiter, now));
                if requests.is_empty() && replies.is_empty() && state.ballot.has_all_votes(now) {
                    state.is_running = false;
                    return;
                }
                (requests, state.ballot.next_wakeup(now))
            };
            for (node, request) in requests {
                let (quorum, waiter) = (quorum.clone(), self.waiter.clone());
                replies.push(async move { (node, quorum.send(node, &waiter, request).await) });
            }
            tokio::select! {
                Some((node, reply)) = replies.next() => {
                    let (reply, error) = match reply {
                        Ok(reply @ NodeReply::OutOfService) => {
                            (reply, Some(quorum.nodes[node].out_of_service_error()))
                        }
                        Ok(reply) => (reply, None),
                        Err(error) => (NodeReply::Failed, Some(error)),
                    };
                    if matches!(reply, NodeReply::Queued(_)) {
                        quorum.subscribe();
                    }
                    self.lock().errors[node] = error.map(|error| (error.kind(), error.to_string()));
                    self.update(&quorum, |ballot, now| ballot.on_reply(node, reply, now));
                }
                () = self.request_due.notified() => {}
                () = sleep(Instant::now().until(wakeup)) => self.state_changed.notify_waiters(),
            }
        }
    }

    /// Applies `change` to the ballot, and reports an event if the lock was won or lost.
    pub(super) fn update<T>(
        self: &Arc<Self>,
        quorum: &Arc<QuorumInner>,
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
        limit: Duration,
    ) -> Result<AcquireReply> {
        let mut timeout = std::pin::pin!(sleep(limit));
        loop {
            let mut state_changed = std::pin::pin!(self.state_changed.notified());
            state_changed.as_mut().enable();
            if let Some(result) = self.result_if_decided(quorum) {
                return result;
            }
            tokio::select! {
                () = state_changed => {}
                () = timeout.as_mut() => return Err(quorum.no_majority_error(&self.lock().errors)),
            }
        }
    }

    fn result_if_decided(&self, quorum: &QuorumInner) -> Option<Result<AcquireReply>> {
        let state = self.lock();
        match state.ballot.state(Instant::now()) {
            BallotState::Won(token, until) => Token::new(token)
                .map(|token| Ok(AcquireReply::Granted(token, Validity::Until(until)))),
            BallotState::Queued => Some(Ok(AcquireReply::Queued(quorum.queued_reply()))),
            BallotState::Busy => Some(Ok(AcquireReply::Busy)),
            BallotState::NoMajority => Some(Err(quorum.no_majority_error(&state.errors))),
            // Fail early if so many nodes have failed that the rest can't form a majority.
            BallotState::Undecided => {
                let failures = state.errors.iter().flatten().count();
                (failures > quorum.max_failed_nodes())
                    .then(|| Err(quorum.no_majority_error(&state.errors)))
            }
        }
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

/// Rebuilds an error from its stored kind and message. Several callers may need the error, and
/// `Error` can't be cloned.
pub(super) fn rebuild_error((kind, text): &(ErrorKind, String)) -> Error {
    Error::new(*kind, text.clone())
}
