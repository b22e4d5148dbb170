//! Locks in ZooKeeper 3.6 or later. Each waiter has an ephemeral sequential node below the *lock
//! directory*, a container node with the lock's name. The waiters with the lowest numbers hold the
//! lock.
//!
//! Locks with the same ttl share a *session* until it is full, and its timeout is that ttl. A
//! heartbeat keeps the session alive with periodic writes. `deadline.rs` calculates how long the
//! session's leases are guaranteed to last.
//!
//! A task ([`node`]) owns each waiter's node from creation to deletion, so a cancelled call leaves
//! nothing behind. Only `session.rs` and `connection.rs` send requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use self::address::{Address, Root};
use self::containers::Containers;
use self::create::Creation;
use self::error::{Ensemble, RequestError};
use self::inspect::RecentQueues;
use self::node::{LockNode, NodeState, PathLayout};
use self::pool::{SessionPool, SessionRef};
use self::session::SessionConfig;
use crate::backend::{Backend, EventSink, FollowerPlan, ReplyFuture};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::Result;
use crate::mutex::Mutex;
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, FollowerGrants, LockRequest, Queued, Release, ReleaseReply,
    RenewReply, Renewal,
};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::runtime::task::OwnedTask;
use crate::token::Token;

mod address;
mod batch;
mod connection;
mod containers;
mod create;
mod deadline;
mod error;
mod escape;
mod followers;
mod guarantees;
mod handover;
mod heartbeat;
mod inspect;
mod layout;
mod node;
mod pool;
mod sequence;
mod session;
#[cfg(test)]
mod tests;
#[cfg_attr(not(feature = "aws-lc-rs"), path = "no_tls.rs")]
mod tls;

/// The time that the result of a release is kept, because a caller that timed out may retry.
const RELEASE_RESULT_TTL: Duration = Duration::from_secs(30);
/// The bytes of a stored path besides its directory and its name prefix: the path's length, a slash,
/// and the sequence number, which may have a sign.
const PATH_OVERHEAD_BYTES: usize = 4 + 1 + 11;

/// The backend for ZooKeeper.
pub(super) struct ZooKeeper {
    inner: Arc<ZooKeeperInner>,
    _remove_containers: OwnedTask,
}

/// The backend's state, shared with requests in flight because they may outlive the [`ZooKeeper`].
struct ZooKeeperInner {
    ensemble: Ensemble,
    layout: PathLayout,
    chroot_len: usize,
    sessions: Arc<SessionPool>,
    containers: Arc<Containers>,
    events: Arc<dyn EventSink>,
    nodes: Mutex<HashMap<OwnerId, Arc<LockNode>>>,
    recent_queues: RecentQueues,
    request_timeout: Duration,
}

impl ZooKeeper {
    /// Checks the settings, then opens a session for the default ttl.
    pub(super) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let zookeeper = Self::new(target, settings, events)?;
        let inner = &zookeeper.inner;
        let session = inner.sessions.get(LockOptions::default().ttl);
        session.heartbeat().await.map_err(|error| match inner.ensemble.server_count {
            1 => inner.ensemble.translate_error(&error),
            // The crate reports servers that are electing a leader like servers that are down.
            _ => inner.ensemble.translate_error(&error).mark_failover(),
        })?;
        drop(session);
        Ok(zookeeper)
    }

    /// Checks the settings and creates the backend, without connecting.
    pub(super) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let address = Address::parse(target, settings.password_file.is_some())?;
        let root = Root::new(&settings.root, &address.chroot)?;
        let passwords = target.passwords().with_file(settings.password_file.as_deref())?;
        let ensemble = Ensemble::new(&address.hosts, passwords.clone(), !settings.tls.is_empty());
        let chroot_len = address.chroot.len();
        let config = SessionConfig::new(address, passwords, settings)?;
        let sessions = SessionPool::new(
            config,
            ensemble.clone(),
            root.clone(),
            events.clone(),
            settings.connect_timeout,
        );
        let (sessions, naming) = (Arc::new(sessions), settings.node_layout.unwrap_or_default());
        let containers = Arc::new(Containers::new(sessions.clone(), naming));
        let _remove_containers = OwnedTask::spawn(containers.clone().keep_removing_idle());
        let inner = ZooKeeperInner {
            ensemble,
            layout: PathLayout { root, naming },
            chroot_len,
            sessions,
            containers,
            events,
            nodes: Mutex::default(),
            recent_queues: RecentQueues::default(),
            request_timeout: settings.request_timeout,
        };
        Ok(ZooKeeper { inner: Arc::new(inner), _remove_containers })
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        drop(self.inner.sessions.close());
    }
}

impl Backend for ZooKeeper {
    fn acquire(
        &self,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
        followers: &[Arc<LockRequest>],
    ) -> ReplyFuture<(AcquireReply, FollowerGrants)> {
        let inner = self.inner.clone();
        if !followers.is_empty() {
            let nodes = inner.start_creating_together(waiter, mode, followers);
            return Box::pin(async move { inner.wait_for_grants(&nodes?).await });
        }
        let node = inner.find_or_create_node(waiter, mode);
        Box::pin(async move {
            let Some(node) = node? else { return Ok((AcquireReply::Gone, Vec::new())) };
            Ok((inner.wait_for_acquire_reply(&node).await?, Vec::new()))
        })
    }

    fn plan_followers(&self, waiter: &LockRequest, next: &[Name]) -> FollowerPlan {
        FollowerPlan::Together(self.inner.max_followers(waiter, next))
    }

    fn release(&self, release: Release) -> ReplyFuture<ReleaseReply> {
        let inner = self.inner.clone();
        let owner = release.waiter.owner;
        let node = inner.nodes.lock().get(&owner).cloned();
        let Some(node) = node else {
            return Box::pin(std::future::ready(Ok(ReleaseReply::Unknown)));
        };
        node.request_release();
        Box::pin(async move {
            let release_result = node.release_result().await;
            inner.untrack_node(&node);
            release_result.map_err(|error| inner.ensemble.translate_error(&error))
        })
    }

    fn release_batch(&self, leases: Vec<(Arc<LockRequest>, Token)>) -> ReplyFuture<bool> {
        let known = self.inner.nodes.lock();
        let nodes: Option<Vec<_>> =
            leases.iter().map(|(waiter, _)| known.get(&waiter.owner).cloned()).collect();
        drop(known);
        let Some(nodes) = nodes else { return Box::pin(std::future::ready(Ok(false))) };
        self.inner.start_batch(&nodes);
        Box::pin(self.inner.clone().wait_for_batch(nodes).map(Ok))
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let inner = self.inner.clone();
        Box::pin(async move {
            let renewals = leases.iter().map(|lease| inner.renew(lease));
            Ok(futures_util::future::join_all(renewals).await)
        })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let inner = self.inner.clone();
        let name = name.clone();
        Box::pin(async move { inner.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.list().await })
    }

    fn force_release(&self, name: &Name, token: Option<Token>) -> ReplyFuture<bool> {
        let (inner, name) = (self.inner.clone(), name.clone());
        Box::pin(async move {
            match token {
                Some(token) => inner.force_release_lease(&name, token).await,
                None => inner.force_release(&name).await,
            }
        })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.guarantees().await })
    }

    fn remove_leftovers(&self) -> ReplyFuture<()> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.containers.remove_all().map(Ok).await })
    }

    fn close(&self) -> ReplyFuture<()> {
        Box::pin(self.inner.sessions.close().map(Ok))
    }
}

impl ZooKeeperInner {
    /// Returns this waiter's node, and starts creating one if it has none. A poll never creates a
    /// node, so it may get `None`.
    fn find_or_create_node(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
    ) -> Result<Option<Arc<LockNode>>> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.get(&waiter.owner) {
            return Ok(Some(node.clone()));
        }
        if mode == AcquireMode::Poll {
            return Ok(None);
        }
        let directory = self.layout.root.directory(&waiter.name)?;
        let node = Arc::new(LockNode::new(waiter.clone(), directory, false));
        nodes.insert(waiter.owner, node.clone());
        let session = self.sessions.reserve(waiter.ttl, self.path_bytes(&node));
        let task = self.clone().run_node_task(node.clone(), session, mode, Creation::NotCreated);
        self.sessions.runtime().spawn(task);
        Ok(Some(node))
    }

    /// Returns the bytes that a node's path takes in its session.
    fn path_bytes(&self, node: &LockNode) -> usize {
        let name = node.name_prefix(self.layout.naming);
        self.chroot_len + node.directory.len() + name.len() + PATH_OVERHEAD_BYTES
    }

    async fn run_node_task(
        self: Arc<Self>,
        node: Arc<LockNode>,
        session: SessionRef,
        mode: AcquireMode,
        creation: Creation,
    ) {
        self.containers.begin_use(&node.directory);
        match session.heartbeat().await {
            Ok(heartbeat) => {
                let (layout, containers, events) = (&self.layout, &self.containers, &*self.events);
                node::run_task(&node, &heartbeat, layout, containers, mode, creation, events).await;
            }
            Err(error) => node.reject(error),
        }
        self.containers.end_use(&node.directory);
        drop(session);
        if node.is_releasing() && !node.is_caller_awaiting_release() {
            tokio::time::sleep(RELEASE_RESULT_TTL).await;
            self.untrack_node(&node);
        }
    }

    /// Waits until the node's state determines the reply to an acquire attempt.
    async fn wait_for_acquire_reply(&self, node: &Arc<LockNode>) -> Result<AcquireReply> {
        let mut state = node.subscribe_to_state();
        loop {
            let current = state.borrow_and_update().clone();
            let reply = match (current, node.heartbeat()) {
                (NodeState::Queued, Some(heartbeat)) => {
                    if !heartbeat.is_connected() {
                        // The connection is down, and replying `Queued` would hide that from the
                        // caller. Wait for a reconnect instead, so that the request times out if
                        // the outage lasts.
                        let has_ended = tokio::select! {
                            connected = heartbeat.session.wait_until_connected() => connected.is_err(),
                            _ = state.changed() => false,
                        };
                        if has_ended {
                            let _ = state.changed().await;
                        }
                        continue;
                    }
                    AcquireReply::Queued(Queued { remaining: None, first: false, foreign: false })
                }
                (NodeState::Granted(token), Some(heartbeat)) => {
                    let deadline = tokio::select! {
                        deadline = heartbeat.wait_until_deadline_is_safe() => deadline,
                        _ = state.changed() => continue,
                    };
                    match deadline {
                        Ok(deadline) if node.is_granted() => {
                            return Ok(AcquireReply::Granted(token, Validity::Until(deadline)));
                        }
                        _ => {
                            let _ = state.changed().await;
                            continue;
                        }
                    }
                }
                (NodeState::Busy, _) => AcquireReply::Busy,
                (NodeState::CounterExhausted, _) => AcquireReply::Full,
                (NodeState::Gone, _) => AcquireReply::Gone,
                (NodeState::Rejected(error), _) => {
                    self.release_and_untrack_node(node);
                    return Err(self.ensemble.translate_error(&error));
                }
                (NodeState::Creating, _) | (_, None) => {
                    let _ = state.changed().await;
                    continue;
                }
            };
            if matches!(reply, AcquireReply::Busy | AcquireReply::Gone | AcquireReply::Full) {
                self.release_and_untrack_node(node);
            }
            return Ok(reply);
        }
    }

    /// Cleans up after a failed acquire attempt: starts deleting the node, and stops tracking it.
    fn release_and_untrack_node(&self, node: &Arc<LockNode>) {
        node.request_release();
        self.untrack_node(node);
    }

    fn untrack_node(&self, node: &Arc<LockNode>) {
        let mut nodes = self.nodes.lock();
        // Remove the entry only if it is still this node. After `AcquireReply::Full`, the waiter
        // retries with a new node under the same owner id.
        if nodes.get(&node.owner()).is_some_and(|known| Arc::ptr_eq(known, node)) {
            nodes.remove(&node.owner());
        }
    }

    /// Renews a lease with an immediate heartbeat, and returns the new deadline.
    async fn renew(&self, lease: &Renewal) -> Result<RenewReply> {
        let node = self.nodes.lock().get(&lease.waiter.owner).cloned();
        let Some((node, heartbeat)) = node.and_then(|node| Some((node.clone(), node.heartbeat()?)))
        else {
            return Ok(RenewReply::Lost);
        };
        let checked = if lease.is_confirmation {
            heartbeat.check_held_node(&node).await
        } else {
            heartbeat.force_heartbeat().await
        };
        match checked {
            Ok(()) if node.is_granted() && !node.is_releasing() => {
                Ok(RenewReply::Renewed(Validity::Until(heartbeat.deadline())))
            }
            Ok(()) | Err(RequestError::SessionEnded) => Ok(RenewReply::Lost),
            Err(error) => Err(self.ensemble.translate_error(&error)),
        }
    }
}
