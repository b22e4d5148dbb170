//! Administrative operations: listing, inspecting and force-releasing locks.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{join_all, try_join};

use super::ZooKeeperInner;
use super::error::RequestError;
use super::escape::unescape;
use super::heartbeat::Heartbeat;
use super::layout::{NodeData, parse_limit};
use super::pool::SessionRef;
use super::sequence::{holder_count, sorted_waiters};
use super::session::{MAX_PATHS, NodeStat};
use crate::backend::reply_within;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::{Error, Result};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::reported_limit;
use crate::token::Token;

/// The maximum number of waiters shown for one lock.
const MAX_SHOWN_WAITERS: usize = 1000;
/// The longest queue in [`RecentQueues`]. A longer one has probably changed before the next read.
const MAX_RECENT_NODES: usize = 16;
/// The name prefix of a temporary node whose creation time reveals the ZooKeeper leader's clock.
const CLOCK_NODE_PREFIX: &str = "~fl-clock-";

/// A waiter's node and its content.
struct ChildNode {
    name: String,
    stat: NodeStat,
    data: Option<NodeData>,
}

/// The paths of the nodes that up to [`MAX_PATHS`] lock directories had at their latest read.
///
/// The next listing reads these nodes too, which saves a round trip unless a node has joined. A wrong
/// guess never changes the result, because the listing decides which nodes count.
#[derive(Default)]
pub(super) struct RecentQueues(Mutex<HashMap<String, Vec<String>>>);

impl RecentQueues {
    fn take(&self, directories: &[String]) -> Vec<String> {
        let mut queues = self.0.lock();
        directories.iter().filter_map(|directory| queues.remove(directory)).flatten().collect()
    }

    fn insert(&self, directory: &str, paths: &[String]) {
        if (1..=MAX_RECENT_NODES).contains(&paths.len()) {
            let mut queues = self.0.lock();
            if queues.len() >= MAX_PATHS {
                queues.clear();
            }
            queues.insert(directory.to_owned(), paths.to_vec());
        }
    }
}

impl ZooKeeperInner {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let directory = self.layout.root.directory(name)?;
        let directory = &directory;
        let read = |session: SessionRef| async move {
            let heartbeat = session.heartbeat().await?;
            let waiters = read_waiters(&heartbeat, directory, &self.recent_queues).await?;
            let now = self.leader_time_ms(&heartbeat, waiters.len()).await;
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
        let locks = Vec::from_iter(children.iter().filter_map(|child| {
            let name = unescape(child)?;
            // Skip ZooKeeper's reserved node `/zookeeper`, which isn't a lock.
            Some((self.layout.root.directory(&name).ok()?, name))
        }));
        let mut infos = Vec::new();
        for locks in locks.chunks(MAX_PATHS) {
            let directories = Vec::from_iter(locks.iter().map(|(path, _)| path.clone()));
            let read = async {
                let queues = read_queues(heartbeat, &directories, &self.recent_queues).await;
                let queues = queues.map_err(translate_error)?;
                let longest = queues.iter().map(Vec::len).max().unwrap_or(0);
                Ok((queues, self.leader_time_ms(heartbeat, longest).await))
            };
            let (queues, now) = reply_within(self.request_timeout, &self.ensemble, read).await?;
            let used = locks.iter().zip(queues).filter(|(_, waiters)| !waiters.is_empty());
            infos.extend(used.map(|((_, name), waiters)| lock_info(name, waiters, now)));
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
            let nodes = read_waiters(&heartbeat, &directory, &self.recent_queues).await?;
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

    /// Estimates the ZooKeeper leader's time in Unix milliseconds, for the ages of nodes. If there
    /// are nodes and the session hasn't read the leader's clock yet, creates a temporary node to
    /// read it. Falls back to the local clock.
    async fn leader_time_ms(&self, heartbeat: &Heartbeat, node_count: usize) -> i64 {
        if node_count > 0 && heartbeat.leader_time_ms().is_none() {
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

/// Reads one lock's queue after a [sync](sync_with_leader). The listing needn't wait for the sync's
/// reply, because a server handles a session's requests in order.
async fn read_waiters(
    heartbeat: &Heartbeat,
    directory: &str,
    recent: &RecentQueues,
) -> Result<Vec<ChildNode>, RequestError> {
    heartbeat.session.wait_until_connected().await?;
    let (synced, directories) = (heartbeat.session.sync(directory), [directory.to_owned()]);
    let ((), mut queues) = try_join(synced, read_queues(heartbeat, &directories, recent)).await?;
    Ok(queues.remove(0))
}

/// Returns each lock's holders and waiters in queue order. Skips nodes that are deleted during the
/// call.
async fn read_queues(
    heartbeat: &Heartbeat,
    directories: &[String],
    recent: &RecentQueues,
) -> Result<Vec<Vec<ChildNode>>, RequestError> {
    let session = &heartbeat.session;
    let guesses = recent.take(directories);
    let all = directories.iter().chain(&guesses).map(String::as_str);
    let (listings, reads) = if session.count_fitting(all.clone()) == all.count() {
        session.list_all(directories, &guesses).await?
    } else {
        let list = |part| session.list_all(part, &[]).map_ok(|(listings, _)| listings);
        (session.in_parts(directories, list).await?, Vec::new())
    };
    let mut reads: HashMap<_, _> = guesses.iter().zip(reads).collect();
    let (mut names, mut paths) = (Vec::new(), Vec::new());
    for (index, (directory, children)) in directories.iter().zip(listings).enumerate() {
        let children = match children {
            Err(RequestError::NoNode) => continue,
            children => children?,
        };
        let start = paths.len();
        for name in sorted_waiters(children).into_iter().take(MAX_SHOWN_WAITERS) {
            paths.push(format!("{directory}/{name}"));
            names.push((index, name));
        }
        recent.insert(directory, &paths[start..]);
    }
    let unread = Vec::from_iter(paths.iter().filter(|path| !reads.contains_key(path)).cloned());
    reads
        .extend(unread.iter().zip(session.in_parts(&unread, |part| session.read_all(part)).await?));
    let mut queues = Vec::from_iter(directories.iter().map(|_| Vec::new()));
    for ((index, name), read) in names.into_iter().zip(paths.iter().map(|path| reads.remove(path)))
    {
        let (data, stat) = match read.unwrap_or(Err(RequestError::NoNode)) {
            Ok((bytes, stat)) => (NodeData::parse(&bytes), stat),
            Err(RequestError::NoNode) => continue,
            // Another program's ACL hides this node's data, so show only its name.
            Err(RequestError::NoAuth) => (None, NodeStat::default()),
            Err(error) => return Err(error),
        };
        queues[index].push(ChildNode { name, stat, data });
    }
    Ok(queues)
}

fn lock_info(name: &Name, mut waiters: Vec<ChildNode>, now: i64) -> LockInfo {
    let names: Vec<_> = waiters.iter().map(|waiter| waiter.name.clone()).collect();
    let waiting = waiters.split_off(holder_count(&names));
    // A node that an ACL hides has no `ctime`.
    let age = |stat: NodeStat| {
        let millis = u64::try_from(now.saturating_sub(stat.ctime)).unwrap_or_default();
        (stat.ctime > 0).then(|| Duration::from_millis(millis))
    };
    let holders = waiters.into_iter().map(|ChildNode { name, stat, data }| HolderInfo {
        state: if data.is_some() { LockState::Held } else { LockState::Foreign },
        token: data.as_ref().and_then(|_| stat.token()),
        // This is an upper bound, because the holder created its node when it began to wait.
        held: age(stat),
        ttl_left: None,
        limit: reported_limit(parse_limit(&name)),
        owner: data.as_ref().map_or(name, |data| data.owner.to_string()),
        metadata: data.map(|data| data.metadata),
        ..HolderInfo::default()
    });
    let queue = waiting.into_iter().map(|ChildNode { name, stat, data }| WaiterInfo {
        waiting: age(stat).unwrap_or_default(),
        owner: data.as_ref().map_or(name, |data| data.owner.to_string()),
        metadata: data.map(|data| data.metadata),
        ..WaiterInfo::default()
    });
    LockInfo::new(name.as_str(), holders.collect(), queue.collect())
}
