//! A waiter's node, from the request that creates it to the request that deletes it. A background
//! task owns the node, even if the caller has stopped waiting.

use std::future::pending;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::address::Root;
use super::error::RequestError;
use super::heartbeat::Heartbeat;
use super::layout::NodeData;
use super::sequence::{QueuePosition, queue_position};
use super::session::Session;
use crate::backend::EventSink;
use crate::options::NodeLayout;
use crate::protocol::messages::{AcquireMode, LockRequest, ReleaseReply};
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The state of a waiter's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node is being created.
    Creating,
    /// Earlier nodes block this one.
    Queued,
    /// The waiter has a lease.
    Granted(Token),
    /// The lock isn't free, and the waiter may not wait.
    Busy,
    /// The lock directory needs a new sequence counter before it can accept waiters.
    Full,
    /// The session has ended, or the node was deleted.
    Gone,
    /// The servers rejected the waiter, and it has no node.
    Rejected(RequestError),
}

/// The path of the locks, and the layout of their nodes.
pub(super) struct PathLayout {
    pub(super) root: Root,
    pub(super) naming: NodeLayout,
}

/// The ephemeral node of one waiter or holder. The caller and the node's task share this value.
pub(super) struct LockNode {
    waiter: Arc<LockRequest>,
    directory: String,
    state: watch::Sender<NodeState>,
    /// The result of deleting the node, or `None` before that.
    release_result: watch::Sender<Option<Result<ReleaseReply, RequestError>>>,
    /// Cancelled when the caller releases the lease or withdraws.
    releasing: CancellationToken,
    /// Cancelled when another program has deleted the node.
    deleted_externally: CancellationToken,
    path: OnceLock<String>,
    heartbeat: OnceLock<Weak<Heartbeat>>,
    /// True after a delete was sent while the session was certain to live.
    delete_sent_in_time: AtomicBool,
}

impl LockNode {
    pub(super) fn new(waiter: Arc<LockRequest>, directory: String) -> Self {
        LockNode {
            waiter,
            directory,
            state: watch::Sender::new(NodeState::Creating),
            release_result: watch::Sender::new(None),
            releasing: CancellationToken::new(),
            deleted_externally: CancellationToken::new(),
            path: OnceLock::new(),
            heartbeat: OnceLock::new(),
            delete_sent_in_time: AtomicBool::new(false),
        }
    }

    pub(super) fn owner(&self) -> OwnerId {
        self.waiter.owner
    }

    pub(super) fn limit(&self) -> u32 {
        self.waiter.limit
    }

    /// Returns the content of the node.
    pub(super) fn data(&self) -> Vec<u8> {
        NodeData::encode(&self.waiter)
    }

    /// Returns the full path of the node, if it is already known.
    pub(super) fn path(&self) -> Option<&str> {
        self.path.get().map(String::as_str)
    }

    /// Returns the heartbeat of the node's session, unless there is no session or it has ended.
    pub(super) fn heartbeat(&self) -> Option<Arc<Heartbeat>> {
        self.heartbeat.get()?.upgrade()
    }

    pub(super) fn state(&self) -> watch::Receiver<NodeState> {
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

    /// Makes the waiter's task delete the node, as soon as there is one.
    pub(super) fn release(&self) {
        self.releasing.cancel();
    }

    /// Records that another program has deleted the node.
    pub(super) fn set_deleted_externally(&self) {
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

    /// Returns true if a caller waits for the result of the release.
    pub(super) fn is_release_awaited(&self) -> bool {
        self.release_result.receiver_count() > 0
    }

    fn set_state(&self, state: NodeState, events: &dyn EventSink) {
        let should_wake = !matches!(state, NodeState::Creating | NodeState::Queued);
        self.state.send_replace(state);
        if should_wake {
            events.on_changed(self.owner());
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

    /// Rejects the waiter because of this error, before it has a lease.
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
    mode: AcquireMode,
    events: &dyn EventSink,
) {
    let _ = node.heartbeat.set(Arc::downgrade(heartbeat));
    let task = NodeTask { node, heartbeat, layout, mode, events, directory: &node.directory };
    tokio::select! {
        biased;
        () = task.run() => {}
        () = heartbeat.stopped() => {
            // The node ends with the session, so there is nothing to delete.
            if node.is_granted() && !node.is_releasing() {
                events.on_revoked(node.owner());
            }
            node.set_state(NodeState::Gone, events);
            let in_time = node.delete_sent_in_time.load(Ordering::Acquire);
            let reply = if in_time { ReleaseReply::Released } else { ReleaseReply::Lost };
            node.set_release_result(Ok(reply));
        }
    }
    heartbeat.unregister(node.owner());
}

/// The task that creates a waiter's node, waits for the lock, and deletes the node.
pub(super) struct NodeTask<'a> {
    pub(super) node: &'a Arc<LockNode>,
    pub(super) heartbeat: &'a Arc<Heartbeat>,
    pub(super) layout: &'a PathLayout,
    mode: AcquireMode,
    events: &'a dyn EventSink,
    pub(super) directory: &'a str,
}

/// The result of waiting for earlier waiters.
enum WaitOutcome {
    Granted,
    NodeDeleted,
    Busy,
    Full,
    Rejected(RequestError),
}

impl NodeTask<'_> {
    pub(super) fn session(&self) -> &Session {
        &self.heartbeat.session
    }

    async fn run(&self) {
        let (path, stat, children) = match self.create_node().await {
            Ok(Some(created)) => created,
            Ok(None) => {
                self.set_state(NodeState::Gone);
                return self.node.set_release_result(Ok(ReleaseReply::Released));
            }
            Err(error) => return self.node.reject(error),
        };
        let Some(token) = u64::try_from(stat.czxid).ok().and_then(Token::new) else {
            // Servers before 3.5 don't return this number. They don't support containers either.
            let _ = self.delete(&path).await;
            return self.node.reject(RequestError::Unimplemented);
        };
        let _ = self.node.path.set(path.clone());
        self.heartbeat.register(self.node);
        let outcome = tokio::select! {
            biased;
            () = self.node.releasing.cancelled() => None,
            () = self.node.deleted_externally.cancelled() => Some(WaitOutcome::NodeDeleted),
            outcome = self.wait_for_grant(&path, children) => Some(outcome),
        };
        let is_full = matches!(outcome, Some(WaitOutcome::Full));
        let final_state = match outcome {
            Some(WaitOutcome::Granted) => {
                self.set_state(NodeState::Granted(token));
                tokio::select! {
                    biased;
                    () = self.node.releasing.cancelled() => {}
                    () = self.node.deleted_externally.cancelled() => {
                        self.set_state(NodeState::Gone);
                    }
                }
                self.node.releasing.cancelled().await;
                None
            }
            Some(WaitOutcome::NodeDeleted) => {
                self.set_state(NodeState::Gone);
                None
            }
            Some(WaitOutcome::Full) if self.mode != AcquireMode::Try => Some(NodeState::Full),
            Some(WaitOutcome::Full | WaitOutcome::Busy) => Some(NodeState::Busy),
            Some(WaitOutcome::Rejected(error)) => Some(NodeState::Rejected(error)),
            None => None,
        };
        self.heartbeat.unregister(self.node.owner());
        let release_result = self.delete(&path).await;
        if is_full {
            self.restart_counter().await;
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

    /// Waits for a connection. Never returns if the session has ended: `run_task` handles that.
    pub(super) async fn connected(&self) {
        if self.session().connected().await.is_err() {
            pending().await
        }
    }

    /// Waits until no earlier node blocks this one.
    async fn wait_for_grant(&self, path: &str, mut listed: Option<Vec<String>>) -> WaitOutcome {
        let own_name = path.rsplit('/').next().unwrap_or(path);
        let mut watches: Vec<(String, Pin<Box<_>>)> = Vec::new();
        loop {
            let children = match listed.take() {
                Some(children) => children,
                None => {
                    self.connected().await;
                    match self.session().list(self.directory).await {
                        Ok(children) => children,
                        Err(RequestError::NoNode) => return WaitOutcome::NodeDeleted,
                        Err(RequestError::ReplyLost) => {
                            self.wait_before_retry().await;
                            continue;
                        }
                        Err(RequestError::SessionEnded) => return pending().await,
                        Err(error) => return WaitOutcome::Rejected(error),
                    }
                }
            };
            match queue_position(own_name, children) {
                QueuePosition::Holds => return WaitOutcome::Granted,
                QueuePosition::Missing => return WaitOutcome::NodeDeleted,
                QueuePosition::Full => return WaitOutcome::Full,
                QueuePosition::Behind(_) if self.mode == AcquireMode::Try => {
                    return WaitOutcome::Busy;
                }
                QueuePosition::Behind(children) => {
                    self.set_state(NodeState::Queued);
                    // Keeps the watches on nodes that still block this one.
                    watches.retain(|(child, _)| children.contains(child));
                    for child in children {
                        if !watches.iter().any(|(watched, _)| *watched == child) {
                            let path = format!("{}/{child}", self.directory);
                            watches.push((child, Box::pin(self.wait_until_deleted(path))));
                        }
                    }
                    let gone = select_all(watches.iter_mut().map(|(_, gone)| gone.as_mut()));
                    let (gone, at, _) = gone.await;
                    drop(watches.swap_remove(at));
                    if let Err(error) = gone {
                        return WaitOutcome::Rejected(error);
                    }
                    // A deleted node doesn't prove that this waiter may hold the lock. Its waiter
                    // may have withdrawn behind the holder. An administrator may also have deleted
                    // this waiter's node. So the next list decides.
                }
            }
        }
    }

    /// Returns when this node is gone. Sets a new watch after each reconnect, because a watch is
    /// only reliable on its own connection.
    async fn wait_until_deleted(&self, path: String) -> Result<(), RequestError> {
        let mut reconnects = self.heartbeat.reconnects();
        loop {
            self.connected().await;
            reconnects.mark_unchanged();
            let watch = match self.session().watch(&path).await {
                Ok((true, watch)) => watch,
                Ok((false, _)) => return Ok(()),
                Err(RequestError::ReplyLost) => {
                    self.wait_before_retry().await;
                    continue;
                }
                Err(RequestError::SessionEnded) => return pending().await,
                Err(error) => return Err(error),
            };
            // This drops the old watch before the next one is set. Otherwise, the request that
            // removes the old watch would remove the new one too.
            let is_gone = tokio::select! {
                is_gone = watch.deleted() => is_gone,
                _ = reconnects.changed() => false,
            };
            if is_gone {
                return Ok(());
            }
        }
    }

    /// Replaces the lock directory to reset its sequence counter. This fails while it has children.
    async fn restart_counter(&self) {
        if let Err(error) = self.session().replace(self.directory).await {
            tracing::warn!(
                node = self.directory,
                ?error,
                "a lock's sequence counter is exhausted; new waiters wait until its node is empty and can be replaced"
            );
        }
    }

    /// Deletes the node. Retries until a server replies.
    async fn delete(&self, path: &str) -> Result<ReleaseReply, RequestError> {
        loop {
            self.connected().await;
            let sent = Instant::now();
            // This is stored before the reply comes, because the session may end first.
            let in_time = sent < self.heartbeat.deadline();
            let tried_before = self.node.delete_sent_in_time.fetch_or(in_time, Ordering::AcqRel);
            match self.session().delete(path).await {
                Ok(()) => {
                    self.heartbeat.record_write(sent);
                    return Ok(ReleaseReply::Released);
                }
                Err(RequestError::NoNode) => {
                    self.heartbeat.record_write(sent);
                    return Ok(if tried_before {
                        ReleaseReply::Released
                    } else {
                        ReleaseReply::Lost
                    });
                }
                Err(RequestError::ReplyLost) => self.wait_before_retry().await,
                Err(RequestError::SessionEnded) => return pending().await,
                Err(error) => return Err(error),
            }
        }
    }
}
