//! Administrative operations: listing, inspecting and force-releasing locks.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};

use super::ZooKeeperInner;
use super::error::RequestError;
use super::escape::unescape;
use super::heartbeat::Heartbeat;
use super::layout::{NodeData, parse_limit};
use super::pool::SessionRef;
use super::sequence::{holder_count, sorted_waiters};
use super::session::NodeStat;
use crate::backend::reply_within;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::reported_limit;
use crate::token::Token;

/// The maximum number of waiters shown for one lock.
const MAX_SHOWN_WAITERS: usize = 1000;
/// The maximum number of locks that are read at the same time.
const MAX_CONCURRENT_READS: usize = 100;
/// The name prefix of a temporary node whose creation time reveals the ZooKeeper leader's clock.
const CLOCK_NODE_PREFIX: &str = "~fl-clock-";

/// A waiter's node and its content.
struct ChildNode {
    name: String,
    stat: NodeStat,
    data: Option<NodeData>,
}

impl ZooKeeperInner {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let directory = self.layout.root.directory(name)?;
        let directory = &directory;
        let read = |session: SessionRef| async move {
            let heartbeat = session.heartbeat().await?;
            sync_with_leader(&heartbeat, directory).await?;
            let waiters = read_waiters(&heartbeat, directory).await?;
            let now = self.leader_time_ms(&heartbeat, &waiters).await;
            Ok(lock_info(name, waiters, now))
        };
        let ttl = LockOptions::default().ttl;
        let info = match read(self.sessions.get_any_connected(ttl)).await {
            // The session of a short ttl drops its connection if the server is only a little slow.
            Err(RequestError::ReplyLost | RequestError::SessionEnded) => {
                read(self.sessions.get(ttl)).await
            }
            info => info,
        };
        info.map_err(|error| self.ensemble.translate_error(&error))
    }

    /// Returns all locks that have holders or waiters.
    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let session = self.sessions.get_any_connected(LockOptions::default().ttl);
        let translate_error = |error: RequestError| self.ensemble.translate_error(&error);
        // The pool applies the connect timeout.
        let heartbeat = &session.heartbeat().await.map_err(translate_error)?;
        let children = async {
            sync_with_leader(heartbeat, self.layout.root.path()).await?;
            match heartbeat.session.list(self.layout.root.path()).await {
                Err(RequestError::NoNode) => Ok(Vec::new()),
                children => children,
            }
        };
        let children =
            reply_within(self.request_timeout, &self.ensemble, children.map_err(translate_error))
                .await?;
        let read_lock = |name: Name| async move {
            // Skip ZooKeeper's reserved node `/zookeeper`, which isn't a lock.
            let Ok(directory) = self.layout.root.directory(&name) else { return Ok(None) };
            let waiters = read_waiters(heartbeat, &directory).await.map_err(translate_error)?;
            if waiters.is_empty() {
                return Ok(None);
            }
            let now = self.leader_time_ms(heartbeat, &waiters).await;
            Ok(Some(lock_info(&name, waiters, now)))
        };
        let names: Vec<Name> = children.iter().map(String::as_str).filter_map(unescape).collect();
        let mut reads = stream::iter(names).map(read_lock).buffered(MAX_CONCURRENT_READS);
        let mut infos = Vec::new();
        while let Some(info) =
            reply_within(self.request_timeout, &self.ensemble, reads.try_next()).await?
        {
            infos.extend(info);
        }
        Ok(infos)
    }

    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        let directory = self.layout.root.directory(name)?;
        let session = self.sessions.get_any_connected(LockOptions::default().ttl);
        let translate_error = |error: RequestError| self.ensemble.translate_error(&error);
        let heartbeat = session.heartbeat().await.map_err(translate_error)?;
        sync_with_leader(&heartbeat, &directory).await.map_err(translate_error)?;
        // Try twice, because the holders may change between listing and deleting their nodes.
        for _ in 0..2 {
            let children = match heartbeat.session.list(&directory).await {
                Err(RequestError::NoNode) => return Ok(false),
                children => children.map_err(translate_error)?,
            };
            let mut holders = sorted_waiters(children);
            holders.truncate(holder_count(&holders));
            if holders.is_empty() {
                return Ok(false);
            }
            let sent = crate::runtime::clock::Instant::now();
            let paths: Vec<_> = holders.iter().map(|name| format!("{directory}/{name}")).collect();
            // Each call sends its request at once. `join_all` only waits for the replies.
            let deletions: Vec<_> =
                paths.iter().map(|path| heartbeat.session.delete(path)).collect();
            let mut ended = false;
            for deleted in join_all(deletions).await {
                match deleted {
                    Ok(()) => ended = true,
                    Err(RequestError::NoNode) => {}
                    Err(error) => return Err(translate_error(error)),
                }
            }
            if ended {
                heartbeat.record_write(sent);
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile, so nothing was released; inspect it again",
        ))
    }

    /// Deletes the holder's node that has this token. A node keeps its token, and no later node gets
    /// its name, so the deletion can't end another lease.
    pub(super) async fn force_release_lease(&self, name: &Name, token: Token) -> Result<bool> {
        let directory = self.layout.root.directory(name)?;
        let session = self.sessions.get_any_connected(LockOptions::default().ttl);
        let delete = async {
            let heartbeat = session.heartbeat().await?;
            sync_with_leader(&heartbeat, &directory).await?;
            let nodes = read_waiters(&heartbeat, &directory).await?;
            let names: Vec<_> = nodes.iter().map(|node| node.name.clone()).collect();
            let is_target =
                |node: &&ChildNode| node.data.is_some() && node.stat.token() == Some(token);
            let holder = nodes.iter().take(holder_count(&names)).find(is_target);
            let path = format!("{directory}/{}", holder.ok_or(RequestError::NoNode)?.name);
            let sent = crate::runtime::clock::Instant::now();
            heartbeat.session.delete(&path).await.map(|()| heartbeat.record_write(sent))
        };
        match delete.await {
            Ok(()) => Ok(true),
            Err(RequestError::NoNode) => Ok(false),
            Err(error) => Err(self.ensemble.translate_error(&error)),
        }
    }

    /// Estimates the ZooKeeper leader's time in Unix milliseconds, for displaying waiting times. If
    /// the lock may have a queue and the session hasn't read the leader's clock yet, creates a
    /// temporary node to read it. Falls back to the local clock.
    async fn leader_time_ms(&self, heartbeat: &Heartbeat, waiters: &[ChildNode]) -> i64 {
        let is_needed = waiters.len() > 1;
        if is_needed && heartbeat.leader_time_ms().is_none() {
            let prefix = self.layout.root.child_path(CLOCK_NODE_PREFIX);
            let sent = crate::runtime::clock::Instant::now();
            if let Ok((path, stat)) = heartbeat.session.create(&prefix, b"").await {
                heartbeat.record_leader_time(stat, sent);
                let _ = heartbeat.session.delete(&path).await;
            }
        }
        heartbeat.leader_time_ms().unwrap_or_else(|| {
            i64::try_from(crate::runtime::clock::unix_micros() / 1000).unwrap_or(i64::MAX)
        })
    }
}

/// Makes the connected server catch up with the leader, so that a read is recent. The read can
/// still miss the newest write, because the leader may apply a write after a follower has
/// acknowledged it. Grants and renewals don't rely on this sync.
async fn sync_with_leader(heartbeat: &Heartbeat, path: &str) -> Result<(), RequestError> {
    heartbeat.session.wait_until_connected().await?;
    heartbeat.session.sync(path).await
}

/// Returns a lock's holders and waiters in queue order. Skips nodes that are deleted during the
/// call.
async fn read_waiters(
    heartbeat: &Heartbeat,
    directory: &str,
) -> Result<Vec<ChildNode>, RequestError> {
    let children = match heartbeat.session.list(directory).await {
        Err(RequestError::NoNode) => return Ok(Vec::new()),
        children => children?,
    };
    let names: Vec<String> = sorted_waiters(children).into_iter().take(MAX_SHOWN_WAITERS).collect();
    let paths: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
    // Each call sends its request at once. `join_all` only waits for the replies.
    let reads: Vec<_> = paths.iter().map(|path| heartbeat.session.read(path)).collect();
    let mut waiters = Vec::new();
    for (name, read) in names.into_iter().zip(join_all(reads).await) {
        let (data, stat) = match read {
            Ok((bytes, stat)) => (NodeData::parse(&bytes), stat),
            Err(RequestError::NoNode) => continue,
            // Another program's ACL hides this node's data, so show only its name.
            Err(RequestError::NoAuth) => {
                (None, NodeStat { czxid: 0, ephemeral_owner: 0, ctime: 0 })
            }
            Err(error) => return Err(error),
        };
        waiters.push(ChildNode { name, stat, data });
    }
    Ok(waiters)
}

fn lock_info(name: &Name, mut waiters: Vec<ChildNode>, now: i64) -> LockInfo {
    let names: Vec<_> = waiters.iter().map(|waiter| waiter.name.clone()).collect();
    let waiting = waiters.split_off(holder_count(&names));
    let holders = waiters.into_iter().map(|ChildNode { name, stat, data }| HolderInfo {
        state: if data.is_some() { LockState::Held } else { LockState::Foreign },
        token: data.as_ref().and_then(|_| stat.token()),
        // The hold time is unknown, because a node's `ctime` records when the holder began to wait,
        // not when it got the lock.
        held: None,
        ttl_left: None,
        limit: reported_limit(parse_limit(&name)),
        owner: data.as_ref().map_or(name, |data| data.owner.to_string()),
        metadata: data.map(|data| data.metadata),
        ..HolderInfo::default()
    });
    let queue = waiting.into_iter().map(|ChildNode { name, stat, data }| {
        let age = now.saturating_sub(stat.ctime);
        WaiterInfo {
            waiting: Duration::from_millis(u64::try_from(age).unwrap_or_default()),
            owner: data.as_ref().map_or(name, |data| data.owner.to_string()),
            metadata: data.map(|data| data.metadata),
            ..WaiterInfo::default()
        }
    });
    LockInfo::new(name.as_str(), holders.collect(), queue.collect())
}
