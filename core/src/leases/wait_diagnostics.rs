//! Collects diagnostics for a blocked waiter: searches for deadlocks, and fetches the holder's
//! trace.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::client_inner::ClientInner;
use super::local_queues::LocalQueues;
use crate::backend::Backend;
use crate::diagnostics::deadlock::Deadlock;
use crate::error::Result;
use crate::protocol::messages::LockRequest;
use crate::runtime::clock::{Instant, with_timeout};

/// The delay before a waiter's first deadlock search. It doubles after each search.
const FIRST_DEADLOCK_SEARCH_DELAY: Duration = Duration::from_secs(2);
/// The minimum acquire timeout for which deadlocks are searched. Acquires with short timeouts are
/// often retried in a loop, and listing all locks for each one would be expensive.
const DEADLOCK_SEARCH_MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_DEADLOCK_SEARCH_DELAY: Duration = Duration::from_secs(60);
/// The timeout for fetching the holder's trace.
const TRACE_FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects diagnostics for a blocked waiter: its deadlock, if any, and the holder's trace context.
///
/// A waiter searches for deadlocks only if its task holds another lock. Otherwise it can't be part
/// of a deadlock.
///
/// The holder's trace context is fetched only if the waiter is part of a distributed trace too.
pub(crate) struct WaitDiagnostics {
    /// The instant at which the next deadlock search is due.
    pub(crate) next_search: Instant,
    delay: Duration,
    deadlock: Option<Arc<OnceLock<Deadlock>>>,
    holder_trace: Option<Arc<OnceLock<String>>>,
}

impl WaitDiagnostics {
    pub(crate) fn new(timeout: Option<Duration>, now: Instant) -> Self {
        let delay = match timeout {
            Some(timeout) if timeout < DEADLOCK_SEARCH_MIN_TIMEOUT => Duration::MAX,
            // Start the first search within half the timeout, so that its result is ready for the
            // timeout error.
            Some(timeout) => FIRST_DEADLOCK_SEARCH_DELAY.min(timeout / 2),
            None => FIRST_DEADLOCK_SEARCH_DELAY,
        };
        WaitDiagnostics { next_search: now.plus(delay), delay, deadlock: None, holder_trace: None }
    }

    /// Starts the delay before the next deadlock search again, because the queue has moved.
    pub(crate) fn postpone_search(&mut self, now: Instant) {
        self.next_search = now.plus(self.delay);
    }

    /// Returns the deadlock that this waiter is part of, if one was found.
    pub(crate) fn deadlock(&self) -> Option<&Deadlock> {
        self.deadlock.as_ref()?.get()
    }

    /// Returns the cell for the holder's trace. It stays empty until the background request
    /// completes.
    pub(crate) fn holder_trace(&self) -> Option<Arc<OnceLock<String>>> {
        self.holder_trace.clone()
    }

    /// Starts fetching the holder's trace in the background. Later calls do nothing.
    pub(crate) fn fetch_holder_trace(&mut self, client: &Arc<ClientInner>, waiter: &LockRequest) {
        if self.holder_trace.is_some() || waiter.metadata.trace.is_none() {
            return;
        }
        let slot = Arc::<OnceLock<String>>::default();
        self.holder_trace = Some(slot.clone());
        let reply = client.shared_inspection(&waiter.name);
        client.engine.spawn(async move {
            let info = with_timeout(TRACE_FETCH_TIMEOUT, reply).await.flatten();
            let holder = info.as_ref().and_then(|info| info.holders.first());
            if let Some(trace) = holder.and_then(|holder| holder.trace.clone()) {
                let _ = slot.set(trace);
            }
        });
    }

    /// Starts a deadlock search in the background, and logs a warning if this waiter is part of a
    /// deadlock.
    pub(crate) fn start_deadlock_search(
        &mut self,
        client: &Arc<ClientInner>,
        waiter: &Arc<LockRequest>,
        now: Instant,
    ) {
        self.delay = (self.delay * 2).min(MAX_DEADLOCK_SEARCH_DELAY);
        self.next_search = now.plus(self.delay);
        let Some(task_id) = waiter.metadata.task_id else { return };
        if self.deadlock().is_some() || !client.registry.has_lease_for_task(task_id) {
            return;
        }
        let reply = client.deadlock_searches.join_or_send((), || {
            let (backend, local_queues) = (client.backend.clone(), client.local_queues.clone());
            Box::pin(async move {
                let can_list = backend.is_listing_cheap().await?;
                if can_list {
                    find_deadlocks(&*backend, &local_queues).await
                } else {
                    Ok(Vec::new())
                }
            })
        });
        let slot = self.deadlock.get_or_insert_default().clone();
        let waiter = waiter.clone();
        let timeout = self.delay;
        client.engine.spawn(async move {
            let deadlocks = with_timeout(timeout, reply).await.flatten().unwrap_or_default();
            let task_id = task_id.to_string();
            if let Some(deadlock) = deadlocks.iter().find(|deadlock| deadlock.involves(&task_id)) {
                tracing::warn!(lock = %waiter.name, "possible deadlock: {deadlock}");
                let _ = slot.set(deadlock.clone());
            }
        });
    }
}

/// Returns the deadlocks among all locks of a backend.
pub(crate) async fn find_deadlocks(
    backend: &dyn Backend,
    local_queues: &LocalQueues,
) -> Result<Vec<Deadlock>> {
    let candidates = Deadlock::find_cycles(&local_queues.list(backend).await?);
    if candidates.is_empty() {
        return Ok(candidates);
    }
    Ok(Deadlock::retain_confirmed_deadlocks(candidates, &local_queues.list(backend).await?))
}
