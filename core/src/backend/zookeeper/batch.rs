//! Deletes the nodes of several leases in one transaction. Each node's task waits for that
//! transaction, deletes its node itself if the transaction failed, and reports the result as usual.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::ZooKeeperInner;
use super::error::RequestError;
use super::handover::marker_operations;
use super::heartbeat::Heartbeat;
use super::node::{LockNode, RETRY_DELAY};
use super::session::Operation;
use crate::options::NodeLayout;
use crate::protocol::messages::ReleaseReply;
use crate::runtime::clock::Instant;

/// The time that the results of a successful batch are kept for a concurrent release.
const BATCH_RESULT_TTL: Duration = Duration::from_secs(1);

impl ZooKeeperInner {
    /// Starts releasing the nodes. Those that can't join the transaction are deleted one by one.
    pub(super) fn start_batch(&self, nodes: &[Arc<LockNode>]) {
        // A plain node needs a check of its identity just before the delete.
        if self.layout.naming != NodeLayout::Plain
            && let Some(heartbeat) = nodes.first().and_then(|node| node.heartbeat())
        {
            let count = heartbeat.session.count_fitting(nodes.iter().filter_map(|it| it.path()));
            let claims = nodes.iter().take(count).filter_map(|node| {
                let claim = node.is_deleted_by_batch.clone().try_lock_owned().ok()?;
                let is_in_session = Arc::ptr_eq(&node.heartbeat()?, &heartbeat);
                (is_in_session && node.is_granted() && !node.is_releasing())
                    .then(|| (node.clone(), claim))
            });
            let (batch, claims): (Vec<_>, Vec<_>) = claims.unzip();
            // This comes first, so that no watch or heartbeat takes the deletion for a revocation.
            batch.iter().for_each(|node| node.request_release());
            self.sessions.runtime().spawn(async move {
                let is_deleted = tokio::select! {
                    biased;
                    () = heartbeat.wait_until_stopped() => false,
                    is_deleted = delete_together(&heartbeat, &batch) => is_deleted,
                };
                claims.into_iter().for_each(|mut claim| *claim = is_deleted);
            });
        }
        nodes.iter().for_each(|node| node.request_release());
    }

    /// Returns true if all nodes were released. Otherwise, each keeps its result for `release`.
    pub(super) async fn wait_for_batch(self: Arc<Self>, nodes: Vec<Arc<LockNode>>) -> bool {
        let results = join_all(nodes.iter().map(|node| node.release_result())).await;
        let is_released = results.iter().all(|result| *result == Ok(ReleaseReply::Released));
        let ttl = if is_released { BATCH_RESULT_TTL } else { super::RELEASE_RESULT_TTL };
        let inner = Arc::downgrade(&self);
        self.sessions.runtime().spawn(async move {
            tokio::time::sleep(ttl).await;
            let Some(inner) = inner.upgrade() else { return };
            nodes.iter().for_each(|node| inner.untrack_node(node));
        });
        is_released
    }
}

/// Returns true if a transaction is known to have deleted all nodes.
async fn delete_together(heartbeat: &Heartbeat, nodes: &[Arc<LockNode>]) -> bool {
    let paths = nodes.iter().filter_map(|node| node.path());
    let needs_marker = |node: &&Arc<LockNode>| node.needs_marker.load(Ordering::Acquire);
    let marked = nodes.iter().filter(needs_marker).filter_map(|node| node.path());
    // A marker repeats its node's path twice. A waiter that sees no marker lists the directory.
    let all_paths = paths.chain(marked.flat_map(|path| [path; 2]));
    let has_room = heartbeat.session.count_fitting(all_paths.clone()) == all_paths.count();
    let (mut operations, mut first_delete) = (Vec::new(), None);
    for node in nodes {
        let Some(path) = node.path() else { continue };
        if has_room && needs_marker(&node) {
            operations.extend(marker_operations(path));
        }
        first_delete.get_or_insert(operations.len());
        operations.push(Operation::Delete(path.to_owned()));
    }
    let set_sent = |is_sent| {
        nodes
            .iter()
            .for_each(|it| it.delete_sent_before_deadline.store(is_sent, Ordering::Release));
    };
    let mut tried_before = false;
    while !operations.is_empty() && heartbeat.session.wait_until_connected().await.is_ok() {
        let sent = Instant::now();
        let has_tried = tried_before || sent < heartbeat.deadline();
        set_sent(has_tried);
        match heartbeat.session.commit(&operations).await {
            Ok(_) => {
                heartbeat.record_write(sent);
                return true;
            }
            Err((_, RequestError::ReplyLost)) => tried_before = has_tried,
            Err((_, RequestError::SessionEnded)) => break,
            Err((index, _)) => {
                // If the first node still exists, no earlier attempt can explain a missing node.
                set_sent(tried_before && index <= first_delete);
                break;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}
