//! The task behind one [`Place`]. It sends the requests of the place to the nodes, from the first
//! look to the release.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Nodes;
use super::ballot::{Answer, Place, Standing};
use crate::error::{Error, ErrorKind, Result};
use crate::protocol::messages::{AcquireReply, LockRequest};
use crate::protocol::timing::Validity;
use crate::runtime::clock::Instant;
use crate::token::Token;

pub(super) struct Contest {
    pub(super) waiter: Arc<LockRequest>,
    state: Mutex<State>,
    /// Signals that there may be something to ask.
    changed: Notify,
    /// Signals that the standing may have changed.
    told: Notify,
}

struct State {
    place: Place,
    /// The last error of each node.
    errors: Vec<Option<(ErrorKind, String)>>,
    is_driven: bool,
    has_ended: bool,
}

impl Contest {
    pub(super) fn new(waiter: Arc<LockRequest>, place: Place, nodes: usize) -> Self {
        let errors = vec![None; nodes];
        let state = State { place, errors, is_driven: false, has_ended: false };
        Contest { waiter, state: Mutex::new(state), changed: Notify::new(), told: Notify::new() }
    }

    /// Starts the task, unless it is running or has nothing to do.
    pub(super) fn ensure_driven(self: &Arc<Self>, nodes: &Arc<Nodes>) {
        let mut state = self.state();
        if !state.is_driven && !state.has_ended && !state.place.is_complete(Instant::now()) {
            state.is_driven = true;
            tokio::spawn(self.clone().drive(nodes.clone()));
        }
    }

    async fn drive(self: Arc<Self>, nodes: Arc<Nodes>) {
        let mut answers = FuturesUnordered::new();
        loop {
            let (asks, alarm) = {
                let mut state = self.state();
                let now = Instant::now();
                if state.has_ended {
                    return;
                }
                let asks = state.place.due(now, |node| nodes.may_ask(node, &self.waiter, now));
                if asks.is_empty() && answers.is_empty() && state.place.is_complete(now) {
                    state.is_driven = false;
                    return;
                }
                (asks, state.place.alarm(now))
            };
            for (node, ask) in asks {
                let (nodes, waiter) = (nodes.clone(), self.waiter.clone());
                answers.push(async move { (node, nodes.ask(node, &waiter, ask).await) });
            }
            tokio::select! {
                Some((node, answer)) = answers.next() => {
                    let (answer, error) = match answer {
                        Ok(Answer::Out) => (Answer::Out, Some(nodes.nodes[node].out_of_service())),
                        Ok(answer) => (answer, None),
                        Err(error) => (Answer::Nothing, Some(error)),
                    };
                    if matches!(answer, Answer::Queued(_)) {
                        nodes.listen();
                    }
                    self.state().errors[node] = error.map(|error| (error.kind(), error.to_string()));
                    self.change(&nodes, |place, now| place.answered(node, answer, now));
                }
                () = self.changed.notified() => {}
                () = sleep(Instant::now().until(alarm)) => self.told.notify_waiters(),
            }
        }
    }

    /// Changes the place, and tells the core if the lock was won or lost.
    pub(super) fn change<T>(
        self: &Arc<Self>,
        nodes: &Arc<Nodes>,
        change: impl FnOnce(&mut Place, Instant) -> T,
    ) -> T {
        let mut state = self.state();
        let now = Instant::now();
        let before = matches!(state.place.standing(now), Standing::Won(..));
        let output = change(&mut state.place, now);
        let after = matches!(state.place.standing(now), Standing::Won(..));
        let is_lost = state.place.is_lost(now);
        drop(state);
        self.changed.notify_one();
        self.told.notify_waiters();
        if is_lost {
            nodes.events.revoked(self.waiter.owner);
        } else if after && !before {
            nodes.events.changed(self.waiter.owner);
        }
        output
    }

    /// Waits until the look has a result.
    pub(super) async fn look(&self, nodes: &Nodes, limit: Duration) -> Result<AcquireReply> {
        let mut end = std::pin::pin!(sleep(limit));
        loop {
            let mut told = std::pin::pin!(self.told.notified());
            told.as_mut().enable();
            if let Some(look) = self.verdict(nodes) {
                return look;
            }
            tokio::select! {
                () = told => {}
                () = end.as_mut() => return Err(nodes.out_of_reach(&self.state().errors)),
            }
        }
    }

    fn verdict(&self, nodes: &Nodes) -> Option<Result<AcquireReply>> {
        let state = self.state();
        match state.place.standing(Instant::now()) {
            Standing::Won(token, until) => Token::new(token)
                .map(|token| Ok(AcquireReply::Granted(token, Validity::Until(until)))),
            Standing::Queued => Some(Ok(AcquireReply::Queued(nodes.told_by_us()))),
            Standing::Busy => Some(Ok(AcquireReply::Busy)),
            Standing::Alone => Some(Err(nodes.out_of_reach(&state.errors))),
            // More nodes failed than a majority can spare, so there is nothing to wait for.
            Standing::Open => {
                let refusals = state.errors.iter().flatten().count();
                (refusals > nodes.minority()).then(|| Err(nodes.out_of_reach(&state.errors)))
            }
        }
    }

    /// Ends the place. Returns the nodes that may know it, each with true if a request may still
    /// arrive there.
    pub(super) fn end(&self) -> Vec<(usize, bool)> {
        let mut state = self.state();
        state.has_ended = true;
        self.changed.notify_one();
        state.place.traces()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code under this lock can panic, so the data is intact.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates an error from its kind and text, because several callers may get the same error.
pub(super) fn again((kind, text): &(ErrorKind, String)) -> Error {
    Error::new(*kind, text.clone())
}
