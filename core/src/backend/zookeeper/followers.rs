//! Creates the nodes of a waiter and its followers in one transaction, up to the first busy lock.
//! Each node then gets the same task as any other node.

use std::iter::{once, repeat_with};
use std::sync::Arc;

use futures_util::future::join_all;

use super::ZooKeeperInner;
use super::create::Creation;
use super::error::RequestError;
use super::heartbeat::{Heartbeat, NONEXISTENT_NODE};
use super::layout::node_name;
use super::node::LockNode;
use super::sequence::{NextNumber, has_room};
use super::session::{NodeStat, Operation};
use crate::error::Result;
use crate::name::Name;
use crate::protocol::messages::{AcquireMode, AcquireReply, FollowerGrants, LockRequest};
use crate::runtime::clock::Instant;

/// The most followers of one transaction, during which the servers handle no other write.
const MAX_FOLLOWERS: usize = 499;
/// The most bytes for the followers of one transaction: a quarter of the default `jute.maxbuffer`.
const MAX_FOLLOWER_BYTES: usize = 256 << 10;
/// An upper bound for the bytes of a follower's operations, without their paths and the metadata.
const OVERHEAD_BYTES: usize = 320;

impl ZooKeeperInner {
    pub(super) fn max_followers(&self, waiter: &LockRequest, next: &[Name]) -> usize {
        let mut bytes = 0;
        let fits = |name: &&Name| {
            self.layout.root.directory(name).is_ok_and(|directory| {
                let paths = 3 * (self.chroot_len + directory.len());
                bytes += paths + waiter.metadata.text.len() + OVERHEAD_BYTES;
                bytes <= MAX_FOLLOWER_BYTES
            })
        };
        next.iter().take(MAX_FOLLOWERS).take_while(fits).count()
    }

    /// Starts creating the nodes of a new waiter and its followers, and returns them in that order.
    pub(super) fn start_creating_together(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        mode: AcquireMode,
        followers: &[Arc<LockRequest>],
    ) -> Result<Vec<Arc<LockNode>>> {
        let nodes = once(waiter).chain(followers).enumerate().map(|(index, request)| {
            let directory = self.layout.root.directory(&request.name)?;
            Ok(Arc::new(LockNode::new(request.clone(), directory, index > 0)))
        });
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        self.nodes.lock().extend(nodes.iter().map(|node| (node.owner(), node.clone())));
        let (inner, all) = (self.clone(), nodes.clone());
        let sizes = Vec::from_iter(nodes.iter().map(|node| self.path_bytes(node)));
        let mut session = self.sessions.reserve(waiter.ttl, sizes.iter().sum());
        self.sessions.runtime().spawn(async move {
            let creations = match session.heartbeat().await {
                Ok(heartbeat) => tokio::select! {
                    creations = inner.create_free_nodes(&heartbeat, &all, mode) => creations,
                    () = heartbeat.wait_until_stopped() => unknown(all.len()),
                },
                Err(_) => Vec::new(),
            };
            let creations = creations.into_iter().chain(repeat_with(|| Creation::NotCreated));
            for ((node, creation), bytes) in all.into_iter().zip(creations).zip(sizes) {
                let mode = if node.is_follower { AcquireMode::Try } else { mode };
                let session = session.split_off(bytes);
                tokio::spawn(inner.clone().run_node_task(node, session, mode, creation));
            }
        });
        Ok(nodes)
    }

    /// Waits for the replies up to the first that isn't a grant, and deletes the later nodes.
    pub(super) async fn wait_for_grants(
        &self,
        nodes: &[Arc<LockNode>],
    ) -> Result<(AcquireReply, FollowerGrants)> {
        let reply = self.wait_for_acquire_reply(&nodes[0]).await;
        let mut grants = Vec::new();
        if matches!(reply, Ok(AcquireReply::Granted(..))) {
            while let Some(node) = nodes.get(1 + grants.len())
                && let Ok(AcquireReply::Granted(token, validity)) =
                    self.wait_for_acquire_reply(node).await
            {
                grants.push((token, validity));
            }
        }
        let rest = &nodes[1 + grants.len()..];
        rest.iter().for_each(|node| node.request_release());
        for node in rest {
            node.release_result().await.map_err(|error| self.ensemble.translate_error(&error))?;
            self.untrack_node(node);
        }
        Ok((reply?, grants))
    }

    /// Creates the nodes up to the first lock that has no room. The later nodes get no result.
    async fn create_free_nodes(
        &self,
        heartbeat: &Heartbeat,
        nodes: &[Arc<LockNode>],
        mode: AcquireMode,
    ) -> Vec<Creation> {
        // The listing would only delay a waiter that has to queue. But a try that goes name by name
        // could collide with a rival's transaction, and then both would fail.
        if mode != AcquireMode::Try && heartbeat.expects_contention(&nodes[0].directory) {
            return Vec::new();
        }
        let session = &heartbeat.session;
        let directories = Vec::from_iter(nodes.iter().map(|node| node.directory.as_str()));
        for is_retry in [false, true] {
            let Ok(()) = session.wait_until_connected().await else { break };
            let Ok((listings, _)) = session.list_all(&directories, &[]).await else { break };
            let (mut operations, mut numbers, mut new) = (Vec::new(), Vec::new(), Vec::new());
            for (node, listing) in nodes.iter().zip(listings) {
                let (directory, name) = (&node.directory, node.name_prefix(self.layout.naming));
                match listing.map(|children| has_room(&name, children)) {
                    _ if node.is_releasing() => break,
                    Err(RequestError::NoNode) => {
                        operations.push(Operation::CreateContainer(directory.clone()));
                        numbers.push(Some(NextNumber::FIRST));
                        new.push(directory);
                    }
                    Ok(true) => {
                        numbers.push(heartbeat.take_next_number(directory));
                        if !heartbeat.has_cached_delete_permission(directory) {
                            // This fails the transaction if the lease couldn't be released.
                            let probe = format!("{directory}/{NONEXISTENT_NODE}");
                            operations.push(Operation::CreateContainer(probe.clone()));
                            operations.push(Operation::Delete(probe));
                        }
                    }
                    Ok(false) | Err(_) => break,
                }
                operations.push(Operation::Create(format!("{directory}/{name}"), node.data()));
            }
            let count = numbers.len();
            if count == 0 {
                break;
            }
            let sent = Instant::now();
            match session.commit(&operations).await {
                Ok(created) => {
                    heartbeat.record_write(sent);
                    let free = &directories[..count];
                    free.iter().for_each(|directory| heartbeat.cache_directory(directory, None));
                    let read = read_new_nodes(heartbeat, free, created, &numbers, sent).await;
                    if let Some([Creation::Created((_, stat, _)), ..]) = read.as_deref() {
                        new.iter()
                            .for_each(|path| self.containers.record_creation(path, stat.czxid));
                    }
                    return read.unwrap_or_else(|| unknown(count));
                }
                // The root is missing, or an empty directory has just been removed.
                Err((Some(_), RequestError::NoNode)) if !is_retry => {
                    let paths = self.layout.root.path_with_ancestors();
                    join_all(paths.iter().map(|path| session.create_container(path))).await;
                }
                Err((Some(_), _)) => break,
                Err((None, _)) => return unknown(count),
            }
        }
        Vec::new()
    }
}

/// Adds each directory's children to the new nodes, because another waiter may have been faster.
/// All nodes get the first one's stat, which has the id of their transaction.
async fn read_new_nodes(
    heartbeat: &Heartbeat,
    directories: &[&str],
    created: Vec<(String, NodeStat)>,
    numbers: &[Option<NextNumber>],
    sent: Instant,
) -> Option<Vec<Creation>> {
    let is_own = |stat: &NodeStat| stat.ephemeral_owner == heartbeat.session.id();
    let (first, stat) = created.first()?;
    let are_all_first = created.iter().zip(numbers).all(|((path, stat), next)| {
        is_own(stat) && next.is_some_and(|next| next.proves_first(path, stat.czxid))
    });
    let (listings, stat) = if are_all_first {
        let alone = created.iter().map(|(path, _)| Ok(vec![node_name(path).to_owned()]));
        (alone.collect(), Some(*stat))
    } else {
        let first = std::slice::from_ref(first);
        let (listings, mut reads) = heartbeat.session.list_all(directories, first).await.ok()?;
        (listings, reads.pop()?.ok().map(|(_, stat)| stat))
    };
    let stat = stat.filter(is_own)?;
    heartbeat.record_leader_time(stat, sent);
    let nodes = created.into_iter().zip(listings);
    Some(nodes.map(|((path, _), listing)| Creation::Created((path, stat, listing.ok()))).collect())
}

fn unknown(count: usize) -> Vec<Creation> {
    repeat_with(|| Creation::Unknown).take(count).collect()
}
