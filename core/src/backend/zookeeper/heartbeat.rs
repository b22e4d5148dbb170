//! Keeps one session alive, and calculates how long the session and its leases are certain to live.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::deadline::DeadlineTracker;
use super::error::RequestError;
use super::node::LockNode;
use super::session::{ConnectionState, NodeStat, Session};
use crate::backend::EventSink;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// The maximum number of nodes that one write checks.
const MAX_NODES_PER_CHECK: usize = 200;
/// The maximum number of lock directories in `deletable`.
const MAX_DELETABLE_DIRECTORIES: usize = 4_096;
/// The name of a node that never exists. Deleting it still counts as a write.
pub(super) const MISSING_NODE: &str = "~fl-beat";

/// Owns a session, and keeps it alive with periodic writes.
pub(super) struct Heartbeat {
    pub(super) session: Session,
    root: Root,
    events: Arc<dyn EventSink>,
    tracker: Mutex<DeadlineTracker>,
    nodes: Mutex<HashMap<OwnerId, Arc<LockNode>>>,
    beats: watch::Sender<BeatCounts>,
    beat_requested: Notify,
    reconnects: watch::Sender<u64>,
    stop_token: CancellationToken,
    /// The directories in which this client may delete nodes.
    deletable: Mutex<HashSet<String>>,
    /// The leader's wall clock in milliseconds, and the local instant at which it was read. It is
    /// only for display.
    wall_clock: Mutex<Option<(i64, Instant)>>,
}

/// Counts heartbeats, so that a caller can wait for one that starts after its call.
#[derive(Clone, Copy, Default)]
struct BeatCounts {
    started: u64,
    acknowledged: u64,
}

impl Heartbeat {
    pub(super) fn new(
        session: Session,
        ttl: Duration,
        root: Root,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let tracker = DeadlineTracker::new(session.opened(), session.timeout(), ttl);
        Heartbeat {
            session,
            root,
            events,
            tracker: Mutex::new(tracker),
            nodes: Mutex::default(),
            beats: watch::Sender::new(BeatCounts::default()),
            beat_requested: Notify::new(),
            reconnects: watch::Sender::new(0),
            stop_token: CancellationToken::new(),
            deletable: Mutex::default(),
            wall_clock: Mutex::default(),
        }
    }

    /// Keeps the session alive. Returns when the session has ended.
    pub(super) async fn run(&self) {
        let mut watcher = self.session.connection_watcher();
        let mut connection_state = self.session.connection_state();
        let mut next = self.session.opened().plus(self.heartbeat_interval());
        loop {
            let is_up = connection_state == ConnectionState::Connected;
            let wait = Instant::now().until(next);
            let is_due = tokio::select! {
                () = self.stop_token.cancelled() => return,
                changed = watcher.next() => {
                    connection_state = changed;
                    match connection_state {
                        ConnectionState::SessionEnded => return self.stop(),
                        ConnectionState::Disconnected => false,
                        ConnectionState::Connected => {
                            self.verify_after_reconnect().await;
                            true
                        }
                    }
                }
                () = self.beat_requested.notified(), if is_up => true,
                () = tokio::time::sleep(wait), if is_up => true,
            };
            if is_due {
                next = Instant::now().plus(self.heartbeat_interval());
                tokio::select! {
                    () = self.stop_token.cancelled() => return,
                    () = self.beat() => {}
                }
            }
        }
    }

    /// Stops keeping the session alive, and notifies all its waiters.
    pub(super) fn stop(&self) {
        self.stop_token.cancel();
    }

    pub(super) async fn stopped(&self) {
        self.stop_token.cancelled().await;
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.stop_token.is_cancelled()
            && self.session.connection_state() == ConnectionState::Connected
    }

    /// Abandons this session permanently, because it doesn't contain this client's nodes.
    pub(super) fn abandon(&self, reason: &str) {
        tracing::error!(session = self.session.id(), reason, "a ZooKeeper session was abandoned");
        self.stop();
    }

    /// Returns a counter that increases with each reconnect.
    pub(super) fn reconnects(&self) -> watch::Receiver<u64> {
        self.reconnects.subscribe()
    }

    /// Records that a write sent at `sent` was acknowledged.
    pub(super) fn record_write(&self, sent: Instant) {
        locked(&self.tracker).record_write(sent);
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        locked(&self.tracker).heartbeat_interval()
    }

    /// Returns the instant until which the session and its leases are certain to live.
    pub(super) fn deadline(&self) -> Instant {
        locked(&self.tracker).deadline()
    }

    /// Returns the deadline as soon as it is far enough away for a new lease. Fails if the session
    /// ends first.
    pub(super) async fn wait_for_usable_deadline(&self) -> Result<Instant, RequestError> {
        let interval = self.heartbeat_interval();
        loop {
            if self.stop_token.is_cancelled() {
                return Err(RequestError::SessionEnded);
            }
            let deadline = self.deadline();
            if Instant::now().until(deadline) >= interval {
                return Ok(deadline);
            }
            self.beat_now().await?;
            if Instant::now().until(self.deadline()) < interval {
                // Two writes in quick succession don't move the deadline.
                tokio::time::sleep(interval / 4).await;
            }
        }
    }

    /// Requests a heartbeat, and waits until one that started after this call is acknowledged.
    pub(super) async fn beat_now(&self) -> Result<(), RequestError> {
        let mut beats = self.beats.subscribe();
        let wanted = beats.borrow().started + 1;
        self.beat_requested.notify_one();
        tokio::select! {
            () = self.stop_token.cancelled() => Err(RequestError::SessionEnded),
            result = beats.wait_for(|beats| beats.acknowledged >= wanted) => match result {
                Ok(_) => Ok(()),
                Err(_) => Err(RequestError::SessionEnded),
            },
        }
    }

    /// Registers a newly created node, so that heartbeats check it.
    pub(super) fn register(&self, node: &Arc<LockNode>) {
        locked(&self.nodes).insert(node.owner(), node.clone());
    }

    pub(super) fn unregister(&self, owner: OwnerId) {
        locked(&self.nodes).remove(&owner);
    }

    /// Sends a write that passes through the leader's log. If there are leases, the write checks
    /// their nodes, and so finds deleted ones.
    async fn beat(&self) {
        let mut number = 0;
        self.beats.send_modify(|beats| {
            beats.started += 1;
            number = beats.started;
        });
        let held = self.nodes_where(|node| node.is_granted() && !node.is_releasing());
        let acknowledged = if held.is_empty() {
            let missing_node = self.root.child(MISSING_NODE);
            let sent = Instant::now();
            match self.session.delete(&missing_node).await {
                Ok(()) => Ok(()),
                Err(error) if error.acknowledges_write() => Ok(()),
                Err(error) => Err(error),
            }
            .map(|()| self.record_write(sent))
        } else {
            let checks = held.chunks(MAX_NODES_PER_CHECK).map(|nodes| self.check(nodes));
            join_all(checks).await.into_iter().collect()
        };
        if let Err(error) = acknowledged {
            tracing::debug!(?error, "a heartbeat of a ZooKeeper session got no reply");
            return;
        }
        let deadline = self.deadline();
        for node in held {
            self.events.on_extended(node.owner(), deadline);
        }
        // This repeats earlier notices. A lease that has just begun may have missed the first one.
        for node in self.nodes_where(|node| node.is_deleted_externally() && !node.is_releasing()) {
            self.events.on_revoked(node.owner());
        }
        self.beats.send_modify(|beats| beats.acknowledged = number);
    }

    async fn check(&self, nodes: &[Arc<LockNode>]) -> Result<(), RequestError> {
        let mut nodes: Vec<&Arc<LockNode>> = nodes.iter().collect();
        loop {
            let paths: Vec<&str> = nodes.iter().filter_map(|node| node.path()).collect();
            if paths.is_empty() {
                return Ok(());
            }
            let sent = Instant::now();
            match self.session.check(&paths).await {
                Ok(()) => {
                    self.record_write(sent);
                    return Ok(());
                }
                Err((Some(index), error)) if index < nodes.len() => {
                    self.record_write(sent);
                    let node = nodes.remove(index);
                    if error == RequestError::NoNode {
                        self.revoke_deleted(node);
                    }
                }
                Err((_, error)) => return Err(error),
            }
        }
    }

    /// Ends a lease because its node was deleted.
    fn revoke_deleted(&self, node: &LockNode) {
        // The waiter's own release may have deleted the node after the check began.
        if !node.is_releasing() {
            node.set_deleted_externally();
            self.events.on_revoked(node.owner());
        }
    }

    /// Checks after a reconnect that the session is still the same. Some ZooKeeper-compatible
    /// servers start another session, and the client crate accepts it silently.
    async fn verify_after_reconnect(&self) {
        let nodes = self.nodes_where(|node| !node.is_releasing());
        let paths = match self.session.ephemerals(self.root.path()).await {
            Ok(paths) => paths.into_iter().collect::<HashSet<_>>(),
            // Servers before 3.6 don't know this request.
            Err(_) => match self.existing_paths(&nodes).await {
                Ok(paths) => paths,
                // The connection is down again, or the session has ended. `run` handles both.
                Err(_) => return,
            },
        };
        let (present, missing): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| node.path().is_none_or(|path| paths.contains(path)));
        if present.is_empty() && !missing.is_empty() {
            for node in missing {
                self.events.on_revoked(node.owner());
            }
            return self.abandon("it has none of this client's nodes after a reconnect");
        }
        missing.into_iter().for_each(|node| self.revoke_deleted(node));
        self.reconnects.send_modify(|count| *count += 1);
    }

    /// Returns the waiters' nodes that still exist and belong to this session.
    async fn existing_paths(
        &self,
        nodes: &[Arc<LockNode>],
    ) -> Result<HashSet<String>, RequestError> {
        let mut present = HashSet::new();
        for path in nodes.iter().filter_map(|node| node.path()) {
            let stat = self.session.exists(path).await?;
            if stat.is_some_and(|stat| stat.ephemeral_owner == self.session.id()) {
                present.insert(path.to_owned());
            }
        }
        Ok(present)
    }

    fn nodes_where(&self, wanted: impl Fn(&LockNode) -> bool) -> Vec<Arc<LockNode>> {
        locked(&self.nodes).values().filter(|node| wanted(node)).cloned().collect()
    }

    pub(super) fn may_delete_in(&self, directory: &str) -> bool {
        locked(&self.deletable).contains(directory)
    }

    pub(super) fn remember_deletable(&self, directory: &str) {
        let mut known = locked(&self.deletable);
        if known.len() >= MAX_DELETABLE_DIRECTORIES {
            known.clear();
        }
        known.insert(directory.to_owned());
    }

    /// Records the creation time of a node. The request was sent at `sent`.
    pub(super) fn record_creation_time(&self, stat: NodeStat, sent: Instant) {
        *locked(&self.wall_clock) = Some((stat.ctime, sent));
    }

    /// Returns the leader's wall clock in milliseconds, if it is known.
    pub(super) fn wall_clock(&self) -> Option<i64> {
        let (millis, at) = (*locked(&self.wall_clock))?;
        Some(millis + i64::try_from(at.until(Instant::now()).as_millis()).ok()?)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
