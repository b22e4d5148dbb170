//! Finds the trace of the holder that a waiter waits for, and deadlocks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Shared;
use crate::diagnostics::deadlock::Deadlock;
use crate::error::Result;
use crate::protocol::messages::LockRequest;
use crate::runtime::clock::{Instant, with_timeout};

/// The wait before the first search. Each further search comes after twice the time.
const FIRST: Duration = Duration::from_secs(2);
/// The shortest time limit that is worth a search. A shorter wait may be one of many in a loop.
const SHORTEST: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The searches that a waiter makes while it waits.
///
/// A waiter searches for deadlocks only if its unit of work holds another lock. Otherwise it
/// can't be in one.
///
/// It asks for the holder's trace only if it has a trace itself.
pub(crate) struct DeadlockProbe {
    /// The instant at which the next search is due.
    pub(crate) next: Instant,
    pause: Duration,
    found: Option<Arc<OnceLock<Deadlock>>>,
    held_in: Option<Arc<OnceLock<String>>>,
}

impl DeadlockProbe {
    pub(crate) fn new(timeout: Option<Duration>, now: Instant) -> Self {
        let pause = match timeout {
            Some(timeout) if timeout < SHORTEST => Duration::MAX,
            // The waiter should know the reason before its wait ends.
            Some(timeout) => FIRST.min(timeout / 2),
            None => FIRST,
        };
        DeadlockProbe { next: now.plus(pause), pause, found: None, held_in: None }
    }

    /// Returns the deadlock of this waiter, if one was found.
    pub(crate) fn found(&self) -> Option<&Deadlock> {
        self.found.as_ref()?.get()
    }

    /// Returns the trace that held the lock when the wait began. The value may arrive a moment
    /// later.
    pub(crate) fn held_in(&self) -> Option<Arc<OnceLock<String>>> {
        self.held_in.clone()
    }

    /// Asks for the trace of the holder, but only once.
    pub(crate) fn queued(&mut self, shared: &Arc<Shared>, waiter: &LockRequest) {
        if self.held_in.is_some() || !waiter.metadata.caller.has_trace() {
            return;
        }
        let found = Arc::<OnceLock<String>>::default();
        self.held_in = Some(found.clone());
        let name = &waiter.name;
        let answer = shared.inspections.ask(name.clone(), || shared.backend.inspect(name));
        drop(shared.engine.spawn(async move {
            let info = with_timeout(FIRST, answer).await.flatten();
            let holder = info.as_ref().and_then(|info| info.holders.first());
            if let Some(trace) = holder.and_then(|holder| holder.trace.clone()) {
                let _ = found.set(trace);
            }
        }));
    }

    /// Searches in the background. Logs a deadlock of this waiter.
    pub(crate) fn search(&mut self, shared: &Arc<Shared>, waiter: &Arc<LockRequest>, now: Instant) {
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        self.next = now.plus(self.pause);
        let Some(unit) = waiter.metadata.caller.unit() else { return };
        if self.found().is_some() || !shared.registry.holds(&waiter.metadata.caller) {
            return;
        }
        let answer = shared.searches.ask((), || {
            let backend = shared.backend.clone();
            Box::pin(async move {
                let can_list = backend.can_list_often().await?;
                if can_list { search(&*backend).await } else { Ok(Vec::new()) }
            })
        });
        let found = self.found.get_or_insert_default().clone();
        let waiter = waiter.clone();
        let limit = self.pause;
        drop(shared.engine.spawn(async move {
            let deadlocks = with_timeout(limit, answer).await.flatten().unwrap_or_default();
            if let Some(ours) = deadlocks.iter().find(|deadlock| deadlock.concerns(&unit)) {
                tracing::warn!(lock = %waiter.name, "deadlock: {ours}");
                let _ = found.set(ours.clone());
            }
        }));
    }
}

/// Returns the deadlocks among all locks of a backend.
pub(crate) async fn search(backend: &dyn crate::backend::Backend) -> Result<Vec<Deadlock>> {
    let found = Deadlock::find(&backend.list().await?);
    if found.is_empty() {
        return Ok(found);
    }
    Ok(Deadlock::confirmed(found, &backend.list().await?))
}
