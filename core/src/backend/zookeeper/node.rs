//! The life cycle of a waiter's node. A background task owns the node from creation to deletion,
//! even if the caller has stopped waiting.

use std::convert::Infallible;
use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::{OptionFuture, join, select_all};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::connection::WatchEvent;
use super::containers::Containers;
use super::create::Creation;
use super::error::RequestError;
use super::handover::{HandoverWatches, find_giver, marker_operations};
use super::heartbeat::Heartbeat;
use super::layout::{NodeData, is_exclusive_with_owner_id, node_name, node_name_prefix};
use super::sequence::{NextNumber, QueuePosition, queue_position};
use super::session::{Operation, Session};
use crate::backend::EventSink;
use crate::options::NodeLayout;
use crate::protocol::messages::{AcquireMode, LockRequest, ReleaseReply};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::WATCH_DELAY;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The delay before a request is retried.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The state of a waiter's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node is being created.
    Creating,
    /// The waiter is queued behind nodes with lower sequence numbers.
    Queued,
    /// The waiter has a lease.
    Granted(Token),
    /// A `try_acquire` found that the lock isn't free.
    Busy,
    /// The lock directory's sequence counter must be reset before it can accept waiters.
    CounterExhausted,
    /// The session has ended, or the node was deleted.
    Gone,
    /// The acquire failed with this error, and left no node behind.
    Rejected(RequestError),
}

/// The root path and the naming scheme for lock nodes.
pub(super) struct PathLayout {
    pub(super) root: Root,
    pub(super) naming: NodeLayout,
}

/// The ephemeral node of one waiter or holder. The caller and the node's task share this value.
pub(super) struct LockNode {
    waiter: Arc<LockRequest>,
    pub(super) directory: String,
    /// True if only the transaction in `followers.rs` may create this node.
    pub(super) is_follower: bool,
    state: watch::Sender<NodeState>,
    /// The result of the release, or `None` until it has finished.
    release_result: watch::Sender<Option<Result<ReleaseReply, RequestError>>>,
    /// Cancelled when the caller releases the lease or withdraws.
    releasing: CancellationToken,
    /// Cancelled when another program has deleted the node.
    deleted_externally: CancellationToken,
    path: OnceLock<String>,
    /// The id of the transaction that created the node. It is set only in the plain layout.
    czxid: OnceLock<i64>,
    heartbeat: OnceLock<Weak<Heartbeat>>,
    /// True if a delete request was sent before the session's deadline, while the lease was valid.
    pub(super) delete_sent_before_deadline: AtomicBool,
    /// True if the release has a [marker](super::handover), because this node got an exclusive lease
    /// next to other nodes. A marker uses up a sequence number, which a lone client wants to predict.
    pub(super) needs_marker: AtomicBool,
    /// Locked while a batch or the node's task deletes the node, so that only one of them does.
    pub(super) is_deleted_by_batch: Arc<tokio::sync::Mutex<bool>>,
}

impl LockNode {
    pub(super) fn new(waiter: Arc<LockRequest>, directory: String, is_follower: bool) -> Self {
        LockNode {
            waiter,
            directory,
            is_follower,
            state: watch::Sender::new(NodeState::Creating),
            release_result: watch::Sender::new(None),
            releasing: CancellationToken::new(),
            deleted_externally: CancellationToken::new(),
            path: OnceLock::new(),
            czxid: OnceLock::new(),
            heartbeat: OnceLock::new(),
            delete_sent_before_deadline: AtomicBool::new(false),
            needs_marker: AtomicBool::new(false),
            is_deleted_by_batch: Arc::default(),
        }
    }

    pub(super) fn owner(&self) -> OwnerId {
        self.waiter.owner
    }

    /// Returns the name of the node, without its sequence number.
    pub(super) fn name_prefix(&self, naming: NodeLayout) -> String {
        node_name_prefix(naming, self.owner(), self.waiter.limit)
    }

    /// Returns the content of the node.
    pub(super) fn data(&self) -> Vec<u8> {
        NodeData::encode(&self.waiter)
    }

    /// Returns the full path of the node, if it is already known.
    pub(super) fn path(&self) -> Option<&str> {
        self.path.get().map(String::as_str)
    }

    /// Fails with `NoNode` if a plain node's path no longer leads to this node.
    ///
    /// Sequence numbers restart in a new lock directory, so a successor can get the same path. The
    /// other layouts need no request, because their paths contain the owner id.
    pub(super) async fn check_identity(&self, session: &Session) -> Result<(), RequestError> {
        let (Some(path), Some(&czxid)) = (self.path(), self.czxid.get()) else { return Ok(()) };
        loop {
            match session.exists(path).await {
                Ok(Some(stat)) if stat.czxid == czxid => return Ok(()),
                // A session may read each node that it has created.
                Ok(_) | Err(RequestError::NoAuth) => return Err(RequestError::NoNode),
                // One throttled read must not fail the heartbeat of all leases.
                Err(RequestError::Busy(_)) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the heartbeat of the node's session, or `None` if the session isn't open yet or has
    /// been dropped.
    pub(super) fn heartbeat(&self) -> Option<Arc<Heartbeat>> {
        self.heartbeat.get()?.upgrade()
    }

    pub(super) fn subscribe_to_state(&self) -> watch::Receiver<NodeState> {
        self.state.subscribe()
    }

    pub(super) fn is_granted(&self) -> bool {
        !self.is_deleted_externally() && matches!(*self.state.borrow(), NodeState::Granted(_))
    }

    pub(super) fn is_deleted_externally(&self) -> bool {
        self.deleted_externally.is_cancelled()
    }

    pub(super) fn is_releasing(&self) -> bool {
        self.releasing.is_cancelled()
    }

    /// Tells the node's task to delete the node. If the node is still being created, the task waits
    /// for that to finish first.
    pub(super) fn request_release(&self) {
        self.releasing.cancel();
    }

    /// Records that another program has deleted the node.
    pub(super) fn mark_deleted_externally(&self) {
        self.deleted_externally.cancel();
    }

    /// Waits until the node is deleted, and returns the result of the release.
    pub(super) async fn release_result(&self) -> Result<ReleaseReply, RequestError> {
        let mut release_result = self.release_result.subscribe();
        match release_result.wait_for(Option::is_some).await {
            Ok(release_result) => release_result.clone().unwrap_or(Err(RequestError::SessionEnded)),
            Err(_) => Err(RequestError::SessionEnded),
        }
    }

    /// Returns true if a caller is waiting for the result of the release.
    pub(super) fn is_caller_awaiting_release(&self) -> bool {
        self.release_result.receiver_count() > 0
    }

    fn set_state(&self, state: NodeState, events: &dyn EventSink) {
        let should_wake = !matches!(state, NodeState::Creating | NodeState::Queued);
        self.state.send_replace(state);
        if should_wake {
            events.on_lock_changed(self.owner());
        }
    }

    fn set_release_result(&self, release_result: Result<ReleaseReply, RequestError>) {
        self.release_result.send_if_modified(|known| {
            let is_new = known.is_none();
            if is_new {
                *known = Some(release_result);
            }
            is_new
        });
    }

    /// Fails the waiter's acquire with this error. Call this only before the waiter has a lease.
    pub(super) fn reject(&self, error: RequestError) {
        self.state.send_replace(NodeState::Rejected(error));
        self.set_release_result(Ok(ReleaseReply::Lost));
    }
}

/// Runs the node's task until the node is deleted or the session ends.
pub(super) async fn run_task(
    node: &Arc<LockNode>,
    heartbeat: &Arc<Heartbeat>,
    layout: &PathLayout,
    containers: &Containers,
    mode: AcquireMode,
    creation: Creation,
    events: &dyn EventSink,
) {
    let _ = node.heartbeat.set(Arc::downgrade(heartbeat));
    let directory = &node.directory;
    let task = NodeTask { node, heartbeat, layout, containers, mode, events, directory };
    tokio::select! {
        biased;
        () = task.run(creation) => {}
        () = heartbeat.wait_until_stopped() => {
            // ZooKeeper deletes ephemeral nodes when their session ends, so no delete is needed.
            if node.is_granted() && !node.is_releasing() {
                events.on_revoked(node.owner());
            }
            node.set_state(NodeState::Gone, events);
            let in_time = node.delete_sent_before_deadline.load(Ordering::Acquire);
            let reply = if in_time { ReleaseReply::Released } else { ReleaseReply::Lost };
            node.set_release_result(Ok(reply));
        }
    }
    heartbeat.unregister_node(node.owner());
}

/// The task that creates a waiter's node, waits for the lock, and deletes the node.
pub(super) struct NodeTask<'a> {
    pub(super) node: &'a Arc<LockNode>,
    pub(super) heartbeat: &'a Arc<Heartbeat>,
    pub(super) layout: &'a PathLayout,
    pub(super) containers: &'a Containers,
    mode: AcquireMode,
    events: &'a dyn EventSink,
    pub(super) directory: &'a str,
}

/// The result of waiting in a lock's queue.
enum WaitOutcome {
    Granted,
    NodeDeleted,
    Busy,
    CounterExhausted,
    Rejected(RequestError),
}

impl NodeTask<'_> {
    pub(super) fn session(&self) -> &Session {
        &self.heartbeat.session
    }

    async fn run(&self, creation: Creation) {
        let (path, stat, children) = match self.create_node(creation).await {
            Ok(Some(created)) => created,
            Ok(None) => {
                self.set_state(NodeState::Gone);
                return self.node.set_release_result(Ok(ReleaseReply::Released));
            }
            Err(error) => return self.node.reject(error),
        };
        let Some(token) = stat.token() else {
            // Servers before 3.5 don't return a `czxid` on create, so there is no token.
            let _ = self.delete_node(&path).await;
            return self.node.reject(RequestError::Unimplemented);
        };
        let _ = self.node.path.set(path.clone());
        if self.layout.naming == NodeLayout::Plain {
            let _ = self.node.czxid.set(stat.czxid);
        }
        self.heartbeat.register_node(self.node);
        let (mut was_alone, mut handover) = (None, None);
        let outcome = tokio::select! {
            biased;
            () = self.node.releasing.cancelled() => None,
            () = self.node.deleted_externally.cancelled() => Some(WaitOutcome::NodeDeleted),
            outcome = self.wait_for_grant(&path, children, &mut was_alone, &mut handover) => {
                Some(outcome)
            }
        };
        let is_full = matches!(outcome, Some(WaitOutcome::CounterExhausted));
        let final_state = match outcome {
            Some(WaitOutcome::Granted) => {
                let needs_marker =
                    was_alone == Some(false) && is_exclusive_with_owner_id(node_name(&path));
                self.node.needs_marker.store(needs_marker, Ordering::Release);
                self.set_state(NodeState::Granted(token));
                tokio::select! {
                    biased;
                    () = self.node.releasing.cancelled() => {}
                    () = self.node.deleted_externally.cancelled() => {
                        self.set_state(NodeState::Gone);
                    }
                    never = self.watch_own_node(&path) => match never {},
                }
                self.node.releasing.cancelled().await;
                None
            }
            Some(WaitOutcome::NodeDeleted) => {
                self.set_state(NodeState::Gone);
                None
            }
            Some(WaitOutcome::CounterExhausted) if self.mode != AcquireMode::Try => {
                Some(NodeState::CounterExhausted)
            }
            Some(WaitOutcome::CounterExhausted | WaitOutcome::Busy) => Some(NodeState::Busy),
            Some(WaitOutcome::Rejected(error)) => Some(NodeState::Rejected(error)),
            None => None,
        };
        self.heartbeat.unregister_node(self.node.owner());
        let release_result = self.delete_node(&path).await;
        if is_full {
            self.reset_sequence_counter().await;
        } else if was_alone == Some(true) && release_result.is_ok() {
            self.heartbeat.cache_directory(self.directory, NextNumber::after(&path, stat.czxid));
        }
        self.set_state(final_state.unwrap_or(NodeState::Gone));
        self.node.set_release_result(release_result);
    }

    pub(super) fn set_state(&self, state: NodeState) {
        self.node.set_state(state, self.events);
    }

    pub(super) async fn wait_before_retry(&self) {
        tokio::time::sleep(RETRY_DELAY).await;
    }

    /// Waits until the session is connected. Never completes if the session has ended, because
    /// `run_task` then cancels the calling task.
    pub(super) async fn wait_until_connected(&self) {
        if self.session().wait_until_connected().await.is_err() {
            pending().await
        }
    }

    /// Waits until the node at `path` holds the lock, or can no longer get it. Sets `was_alone` to
    /// whether the first listing had no other child.
    async fn wait_for_grant(
        &self,
        path: &str,
        mut listed: Option<Vec<String>>,
        was_alone: &mut Option<bool>,
        handover: &mut Option<HandoverWatches>,
    ) -> WaitOutcome {
        let own_name = node_name(path);
        let mut watches: Vec<(String, Pin<Box<_>>)> = Vec::new();
        loop {
            let children = match listed.take() {
                Some(children) => children,
                None => {
                    self.wait_until_connected().await;
                    let listing = self.session().list(self.directory);
                    let (children, identity) =
                        join(listing, self.node.check_identity(self.session())).await;
                    match identity.and(children) {
                        Ok(children) => children,
                        Err(RequestError::NoNode) => return WaitOutcome::NodeDeleted,
                        Err(RequestError::ReplyLost | RequestError::Busy(_)) => {
                            self.wait_before_retry().await;
                            continue;
                        }
                        Err(RequestError::SessionEnded) => return pending().await,
                        Err(error) => return WaitOutcome::Rejected(error),
                    }
                }
            };
            was_alone.get_or_insert(children == [own_name]);
            // A watch can't tell a plain node from a successor with the same path.
            let is_plain = self.layout.naming == NodeLayout::Plain;
            let giver = find_giver(own_name, &children).filter(|_| !is_plain);
            match queue_position(own_name, children) {
                QueuePosition::Granted => return WaitOutcome::Granted,
                QueuePosition::Missing => return WaitOutcome::NodeDeleted,
                QueuePosition::CounterExhausted => return WaitOutcome::CounterExhausted,
                QueuePosition::BlockedBy(_) if self.mode == AcquireMode::Try => {
                    return WaitOutcome::Busy;
                }
                QueuePosition::BlockedBy(children) => {
                    self.set_state(NodeState::Queued);
                    // Drop the watches on nodes that no longer block this waiter.
                    watches.retain(|(child, _)| children.contains(child));
                    if let Some(giver) = giver {
                        let giver = format!("{}/{giver}", self.directory);
                        match self.wait_for_handover(giver, path, handover).await {
                            Ok(true) => return WaitOutcome::Granted,
                            Ok(false) => continue,
                            Err(error) => return WaitOutcome::Rejected(error),
                        }
                    }
                    for child in children {
                        if !watches.iter().any(|(watched, _)| *watched == child) {
                            let path = format!("{}/{child}", self.directory);
                            watches.push((child, Box::pin(self.wait_until_deleted(path, None))));
                        }
                    }
                    let gone = select_all(watches.iter_mut().map(|(_, gone)| gone.as_mut()));
                    let (gone, at, _) = gone.await;
                    drop(watches.swap_remove(at));
                    if let Err(error) = gone {
                        return WaitOutcome::Rejected(error);
                    }
                    // List the children again, because a deleted predecessor doesn't imply a grant.
                    // It may have been a waiter that withdrew, or an administrator may have deleted
                    // this waiter's node too.
                }
            }
        }
    }

    /// Waits until the node `giver` is deleted. Returns true if that has given the lock to the node
    /// at `path`, and false if only a listing can tell.
    async fn wait_for_handover(
        &self,
        giver: String,
        path: &str,
        watches: &mut Option<HandoverWatches>,
    ) -> Result<bool, RequestError> {
        match self.session().watch(&giver).await {
            Ok((true, watch)) => {
                *watches = HandoverWatches::set(self.session(), &giver, path).await;
                if watch.event().await == WatchEvent::Deleted {
                    return Ok(watches.as_mut().is_some_and(HandoverWatches::prove_grant));
                }
            }
            Ok((false, _)) => return Ok(false),
            Err(_) => {}
        }
        self.wait_until_deleted(giver, None).await.map(|()| false)
    }

    /// Checks a long lease as soon as its node may be gone. After a failure, a heartbeat finds a loss.
    async fn watch_own_node(&self, path: &str) -> Infallible {
        tokio::time::sleep(WATCH_DELAY).await;
        let limit = &*self.session().optional_requests;
        let deleted = async { self.wait_until_deleted(path.to_owned(), Some(limit)).await.ok() };
        // This read follows the watch, which may be on a successor's node with the same path.
        let replaced = async {
            let _permit = limit.acquire().await;
            self.node.check_identity(self.session()).await.err()
        };
        tokio::select! {
            biased;
            Some(()) = deleted => {}
            Some(RequestError::NoNode) = replaced => {}
            else => pending().await,
        }
        let _ = self.heartbeat.check_held_node(self.node).await;
        pending().await
    }

    /// Waits until the node at `path` is deleted. Sets a new watch after each reconnect, because a
    /// watch ends with its connection.
    async fn wait_until_deleted(
        &self,
        path: String,
        limit: Option<&Semaphore>,
    ) -> Result<(), RequestError> {
        loop {
            self.wait_until_connected().await;
            let permit = OptionFuture::from(limit.map(Semaphore::acquire)).await;
            let reply = self.session().watch(&path).await;
            drop(permit);
            let watch = match reply {
                Ok((true, watch)) => watch,
                Ok((false, _)) => return Ok(()),
                Err(RequestError::ReplyLost | RequestError::Busy(_)) => {
                    self.wait_before_retry().await;
                    continue;
                }
                Err(RequestError::SessionEnded) => return pending().await,
                Err(error) => return Err(error),
            };
            if watch.event().await == WatchEvent::Deleted {
                return Ok(());
            }
        }
    }

    /// Recreates the lock directory to reset its sequence counter. If that fails, for example
    /// because the directory isn't empty, logs a warning.
    async fn reset_sequence_counter(&self) {
        if let Err(error) = self.session().recreate_node(self.directory).await {
            tracing::warn!(
                node = self.directory,
                ?error,
                "a lock's sequence counter is exhausted; new waiters wait until its node is empty and can be replaced"
            );
        }
    }

    /// Deletes the node. Retries until a server has carried out or rejected the request.
    async fn delete_node(&self, path: &str) -> Result<ReleaseReply, RequestError> {
        let is_deleted = self.node.is_deleted_by_batch.lock().await;
        if *is_deleted {
            return Ok(ReleaseReply::Released);
        }
        let sent_in_time = &self.node.delete_sent_before_deadline;
        loop {
            self.wait_until_connected().await;
            let tried_before = sent_in_time.load(Ordering::Acquire);
            match self.delete_once(path).await {
                Ok(()) => return Ok(ReleaseReply::Released),
                Err(RequestError::NoNode) if tried_before => return Ok(ReleaseReply::Released),
                Err(RequestError::NoNode) => return Ok(ReleaseReply::Lost),
                Err(RequestError::ReplyLost) => {}
                // A throttled delete has no effect, so it can't explain a missing node.
                Err(RequestError::Busy(_)) => sent_in_time.store(tried_before, Ordering::Release),
                Err(RequestError::SessionEnded) => return pending().await,
                Err(error) => return Err(error),
            }
            self.wait_before_retry().await;
        }
    }

    async fn delete_once(&self, path: &str) -> Result<(), RequestError> {
        self.node.check_identity(self.session()).await?;
        let sent = Instant::now();
        // Set the flag before sending the delete, because the session may end before the reply
        // arrives. `run_task` then uses the flag to decide if the lease was released or lost.
        let in_time = sent < self.heartbeat.deadline();
        self.node.delete_sent_before_deadline.fetch_or(in_time, Ordering::AcqRel);
        let result = self.send_delete(path).await;
        if matches!(result, Ok(()) | Err(RequestError::NoNode)) {
            self.heartbeat.record_write(sent);
        }
        result
    }

    async fn send_delete(&self, path: &str) -> Result<(), RequestError> {
        if self.node.needs_marker.load(Ordering::Acquire) {
            let mut operations = Vec::from(marker_operations(path));
            operations.push(Operation::Delete(path.to_owned()));
            match self.session().commit(&operations).await {
                // A quota or a missing permission may forbid only the marker.
                Err((Some(_), error)) if error != RequestError::NoNode => {}
                result => return result.map(drop).map_err(|(_, error)| error),
            }
        }
        self.session().delete(path).await
    }
}
