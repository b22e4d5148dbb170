//! Keeps one session alive, and tracks how long its leases are guaranteed to last.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::connection::ConnectionState;
use super::deadline::DeadlineTracker;
use super::error::{Ensemble, RequestError};
use super::node::{LockNode, RETRY_DELAY};
use super::sequence::NextNumber;
use super::session::{NodeStat, Session};
use crate::backend::EventSink;
use crate::error::Error;
use crate::mutex::Mutex;
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;

/// The maximum number of nodes whose existence one heartbeat transaction checks. The pool limits the
/// bytes of their paths.
const MAX_NODES_PER_CHECK: usize = 200;
/// The maximum number of lock directories for which the DELETE permission is cached.
const MAX_CACHED_DELETE_PERMISSIONS: usize = 4_096;
/// The name of a node that never exists. Checking or deleting it is a write that changes nothing.
pub(super) const NONEXISTENT_NODE: &str = "~fl-beat";

/// Owns a session, and keeps it alive with periodic writes.
pub(super) struct Heartbeat {
    pub(super) session: Session,
    root: Root,
    events: Arc<dyn EventSink>,
    tracker: Mutex<DeadlineTracker>,
    nodes: Mutex<HashMap<OwnerId, Arc<LockNode>>>,
    beats: watch::Sender<HeartbeatCounts>,
    beat_requested: Notify,
    stop_token: CancellationToken,
    /// The lock directories in which this client is known to have the DELETE permission. A
    /// directory has a number if this session's latest node there was alone, and has been deleted.
    deletable_directories: Mutex<HashMap<String, Option<NextNumber>>>,
    /// A reading of the ZooKeeper leader's clock in Unix milliseconds, and the local instant at
    /// which it was taken. Used only to display waiting times.
    leader_clock_sample: Mutex<Option<(i64, Instant)>>,
}

/// Counts heartbeats, so that a caller can wait for one that starts after its call.
#[derive(Clone, Copy, Default)]
struct HeartbeatCounts {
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
        let tracker = DeadlineTracker::new(session.requested_at(), session.timeout(), ttl);
        Heartbeat {
            session,
            root,
            events,
            tracker: Mutex::new(tracker),
            nodes: Mutex::default(),
            beats: watch::Sender::new(HeartbeatCounts::default()),
            beat_requested: Notify::new(),
            stop_token: CancellationToken::new(),
            deletable_directories: Mutex::default(),
            leader_clock_sample: Mutex::default(),
        }
    }

    /// Sends heartbeats until the session ends or [`stop`](Self::stop) is called.
    pub(super) async fn run(&self, ensemble: &Ensemble) {
        let mut watcher = self.session.connection_watcher();
        let mut connection_state = self.session.connection_state();
        let mut next = self.session.requested_at().plus(self.heartbeat_interval());
        loop {
            let is_up = connection_state == ConnectionState::Connected;
            let wait = Instant::now().until(next);
            let is_due = tokio::select! {
                () = self.stop_token.cancelled() => return,
                changed = watcher.next_state() => {
                    // After a quick reconnect, the state can change from connected to connected.
                    if is_up || changed == ConnectionState::Disconnected {
                        self.report_broken_connection(ensemble);
                    }
                    connection_state = changed;
                    match connection_state {
                        ConnectionState::SessionEnded => return self.stop(),
                        ConnectionState::Disconnected => false,
                        ConnectionState::Connected => true,
                    }
                }
                () = self.beat_requested.notified(), if is_up => true,
                () = tokio::time::sleep(wait), if is_up => true,
            };
            if is_due {
                // An extra heartbeat doesn't move the schedule, on which the deadline depends.
                if next <= Instant::now() {
                    next = Instant::now().plus(self.heartbeat_interval());
                }
                tokio::select! {
                    () = self.stop_token.cancelled() => return,
                    () = self.send_heartbeat() => {}
                }
            }
        }
    }

    /// Counts a failed renewal for each lease, because no heartbeat can be sent.
    fn report_broken_connection(&self, ensemble: &Ensemble) {
        self.tracker.lock().broken_at = Some(Instant::now());
        let error = Error::unavailable(format!("the connection to {ensemble} broke or timed out"));
        for node in self.filter_nodes(|node| node.is_granted() && !node.is_releasing()) {
            self.events.on_renewal_failed(node.owner(), &error);
        }
    }

    /// Stops keeping the session alive, and notifies all its waiters.
    pub(super) fn stop(&self) {
        self.stop_token.cancel();
    }

    pub(super) async fn wait_until_stopped(&self) {
        self.stop_token.cancelled().await;
    }

    pub(super) fn is_connected(&self) -> bool {
        !self.stop_token.is_cancelled()
            && self.session.connection_state() == ConnectionState::Connected
    }

    /// Logs an error and stops the heartbeat. Call this if the client's nodes turn out not to
    /// belong to this session.
    pub(super) fn abandon_session(&self, reason: &str) {
        tracing::error!(session = self.session.id(), reason, "a ZooKeeper session was abandoned");
        self.stop();
    }

    /// Records that a write sent at `sent` was acknowledged.
    pub(super) fn record_write(&self, sent: Instant) {
        self.tracker.lock().record_write(sent);
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.tracker.lock().heartbeat_interval()
    }

    /// Returns the instant until which the session and its leases are guaranteed to last.
    pub(super) fn deadline(&self) -> Instant {
        self.tracker.lock().deadline()
    }

    /// Waits until the session's deadline is so far away that heartbeats can move it in time.
    /// Returns the deadline, or fails if the session ends first.
    pub(super) async fn wait_until_deadline_is_safe(&self) -> Result<Instant, RequestError> {
        let needed = self.tracker.lock().min_time_for_grant();
        loop {
            if self.stop_token.is_cancelled() {
                return Err(RequestError::SessionEnded);
            }
            let deadline = self.deadline();
            if Instant::now().until(deadline) >= needed {
                return Ok(deadline);
            }
            self.force_heartbeat().await?;
            if Instant::now().until(self.deadline()) < needed {
                // Pause before the next heartbeat, because two writes extend the deadline only if
                // they are at least a quarter of the session timeout apart.
                tokio::time::sleep(self.heartbeat_interval() / 4).await;
            }
        }
    }

    /// Requests a heartbeat, and waits until one that started after this call is acknowledged.
    pub(super) async fn force_heartbeat(&self) -> Result<(), RequestError> {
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

    /// Waits until the latest heartbeat is acknowledged, so that optional work gives way to it.
    pub(super) async fn wait_until_between_beats(&self) {
        let _ = self.beats.subscribe().wait_for(|beats| beats.acknowledged == beats.started).await;
    }

    /// Checks one node through the leader. A heartbeat would check every lock of the session.
    pub(super) async fn check_held_node(&self, node: &Arc<LockNode>) -> Result<(), RequestError> {
        let check = async {
            self.session.wait_until_connected().await?;
            self.check_held_nodes(std::slice::from_ref(node)).await
        };
        self.stop_token.run_until_cancelled(check).await.unwrap_or(Err(RequestError::SessionEnded))
    }

    /// Registers a newly created node, so that heartbeats check it.
    pub(super) fn register_node(&self, node: &Arc<LockNode>) {
        self.nodes.lock().insert(node.owner(), node.clone());
    }

    pub(super) fn unregister_node(&self, owner: OwnerId) {
        self.nodes.lock().remove(&owner);
    }

    /// Sends one heartbeat. It is a write, so that it has to pass through the ZooKeeper leader. If
    /// the session has leases, the write also checks that their nodes still exist.
    async fn send_heartbeat(&self) {
        let mut number = 0;
        self.beats.send_modify(|beats| {
            beats.started += 1;
            number = beats.started;
        });
        let held = self.filter_nodes(|node| node.is_granted() && !node.is_releasing());
        let acknowledged = if held.is_empty() {
            // A follower may reject a delete by itself, but it forwards every transaction.
            let missing_node = self.root.child_path(NONEXISTENT_NODE);
            let sent = Instant::now();
            match self.session.check_nodes_exist(&[&missing_node]).await {
                Ok(()) | Err((Some(_), RequestError::NoNode | RequestError::NoAuth)) => Ok(()),
                Err((_, error)) => Err(error),
            }
            .map(|()| self.record_write(sent))
        } else {
            let checks = held.chunks(MAX_NODES_PER_CHECK).map(|nodes| self.check_held_nodes(nodes));
            join_all(checks).await.into_iter().collect()
        };
        if let Err(error) = acknowledged {
            tracing::debug!(?error, "a heartbeat of a ZooKeeper session got no reply");
            return;
        }
        let deadline = self.deadline();
        let has_recovered = self.tracker.lock().has_recovered();
        for node in held {
            self.events.on_lease_extended(node.owner(), deadline, has_recovered);
        }
        // Repeat `on_revoked` for externally deleted nodes. The client ignores the event if it
        // arrives before the client has registered the lease.
        for node in self.filter_nodes(|node| node.is_deleted_externally() && !node.is_releasing()) {
            self.events.on_revoked(node.owner());
        }
        self.beats.send_modify(|beats| beats.acknowledged = number);
    }

    /// Revokes the leases whose nodes were deleted or replaced.
    async fn check_held_nodes(&self, nodes: &[Arc<LockNode>]) -> Result<(), RequestError> {
        // The reads are sent after the write, so they see at least the state that the leader saw.
        let reads = join_all(nodes.iter().map(|node| node.check_identity(&self.session)));
        let (mut result, identities) = join(self.check_paths_exist(nodes), reads).await;
        for (node, identity) in nodes.iter().zip(identities) {
            match identity {
                Err(RequestError::NoNode) => self.revoke_lease_of_deleted_node(node),
                identity => result = result.and(identity),
            }
        }
        result
    }

    async fn check_paths_exist(&self, nodes: &[Arc<LockNode>]) -> Result<(), RequestError> {
        let mut nodes: Vec<&Arc<LockNode>> = nodes.iter().collect();
        loop {
            let paths: Vec<&str> = nodes.iter().filter_map(|node| node.path()).collect();
            if paths.is_empty() {
                return Ok(());
            }
            let sent = Instant::now();
            match self.session.check_nodes_exist(&paths).await {
                Ok(()) => {
                    self.record_write(sent);
                    return Ok(());
                }
                Err((_, RequestError::Busy(_))) => tokio::time::sleep(RETRY_DELAY).await,
                // The leader also reports an expired session as a failed check.
                Err((Some(index), error @ (RequestError::NoNode | RequestError::NoAuth)))
                    if index < nodes.len() =>
                {
                    self.record_write(sent);
                    let node = nodes.remove(index);
                    if error == RequestError::NoNode {
                        self.revoke_lease_of_deleted_node(node);
                    }
                }
                Err((_, error)) => return Err(error),
            }
        }
    }

    /// Revokes the lease of a node that another program has deleted.
    fn revoke_lease_of_deleted_node(&self, node: &LockNode) {
        // If the holder is releasing the lease, it may have deleted the node itself.
        if !node.is_releasing() {
            node.mark_deleted_externally();
            self.events.on_revoked(node.owner());
        }
    }

    fn filter_nodes(&self, wanted: impl Fn(&LockNode) -> bool) -> Vec<Arc<LockNode>> {
        self.nodes.lock().values().filter(|node| wanted(node)).cloned().collect()
    }

    pub(super) fn has_cached_delete_permission(&self, directory: &str) -> bool {
        self.deletable_directories.lock().contains_key(directory)
    }

    /// Returns true if this session has a node in the directory, or its latest one wasn't alone.
    pub(super) fn expects_contention(&self, directory: &str) -> bool {
        self.deletable_directories.lock().get(directory) == Some(&None)
    }

    pub(super) fn take_next_number(&self, directory: &str) -> Option<NextNumber> {
        self.deletable_directories.lock().get_mut(directory)?.take()
    }

    /// Records that this client may delete nodes in the directory, and its next number if known.
    pub(super) fn cache_directory(&self, directory: &str, next: Option<NextNumber>) {
        let mut known = self.deletable_directories.lock();
        if known.len() >= MAX_CACHED_DELETE_PERMISSIONS {
            known.clear();
        }
        known.insert(directory.to_owned(), next);
    }

    /// Stores a new node's creation time as a reading of the ZooKeeper leader's clock. `sent` is
    /// the local instant at which the create request was sent.
    pub(super) fn record_leader_time(&self, stat: NodeStat, sent: Instant) {
        *self.leader_clock_sample.lock() = Some((stat.ctime, sent));
    }

    /// Estimates the ZooKeeper leader's current time in Unix milliseconds. Returns `None` if this
    /// session hasn't read the leader's clock yet.
    pub(super) fn leader_time_ms(&self) -> Option<i64> {
        let (millis, at) = (*self.leader_clock_sample.lock())?;
        Some(millis + i64::try_from(at.until(Instant::now()).as_millis()).ok()?)
    }
}
