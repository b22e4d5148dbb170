//! Information about locks for people and tools. fencelock never bases a decision on it.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Shared;
use super::error::Fault;
use super::escape::unescape;
use super::heartbeat::Keeper;
use super::layout::{Note, limit};
use super::sequence::{holding, in_order};
use super::session::Node;
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState, WaiterInfo};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::options::LockOptions;
use crate::protocol::messages::shown_limit;
use crate::token::Token;

/// The maximum number of waiters shown for one lock.
const SHOWN: usize = 1000;
/// The maximum number of locks that are read at the same time.
const UNDER_WAY: usize = 100;
/// The name of a temporary node. Its creation time shows the leader's clock.
const CLOCK: &str = "~fl-clock-";

/// A waiter's node and its content.
struct ChildNode {
    name: String,
    node: Node,
    note: Option<Note>,
}

impl Shared {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let directory = self.layout.root.directory(name)?;
        let session = self.sessions.any(LockOptions::default().ttl);
        let info = async {
            let keeper = session.keeper().await?;
            catch_up(&keeper, &directory).await?;
            let waiters = waiters(&keeper, &directory).await?;
            let now = self.wall_clock(&keeper, &waiters).await;
            Ok(info(name, waiters, now))
        };
        info.await.map_err(|fault: Fault| self.ensemble.explain(&fault))
    }

    /// Returns all locks that have holders or waiters.
    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let session = self.sessions.any(LockOptions::default().ttl);
        let infos = async {
            let keeper = &session.keeper().await?;
            catch_up(keeper, self.layout.root.path()).await?;
            let children = match keeper.session.list(self.layout.root.path()).await {
                Err(Fault::NoNode) => return Ok(Vec::new()),
                children => children?,
            };
            let look = |name: Name| async move {
                let directory = match self.layout.root.directory(&name) {
                    Ok(directory) => directory,
                    // This is the servers' own node `zookeeper`.
                    Err(_) => return Ok(None),
                };
                let waiters = waiters(keeper, &directory).await?;
                if waiters.is_empty() {
                    return Ok(None);
                }
                let now = self.wall_clock(keeper, &waiters).await;
                Ok(Some(info(&name, waiters, now)))
            };
            let names: Vec<Name> =
                children.iter().map(String::as_str).filter_map(unescape).collect();
            let infos = stream::iter(names).map(look).buffered(UNDER_WAY);
            infos.try_filter_map(|info| std::future::ready(Ok(info))).try_collect().await
        };
        infos.await.map_err(|fault: Fault| self.ensemble.explain(&fault))
    }

    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        let directory = self.layout.root.directory(name)?;
        let session = self.sessions.any(LockOptions::default().ttl);
        let explain = |fault: Fault| self.ensemble.explain(&fault);
        let keeper = session.keeper().await.map_err(explain)?;
        catch_up(&keeper, &directory).await.map_err(explain)?;
        // If the holders change between the list and the deletions, a second attempt follows.
        for _ in 0..2 {
            let children = match keeper.session.list(&directory).await {
                Err(Fault::NoNode) => return Ok(false),
                children => children.map_err(explain)?,
            };
            let mut holders = in_order(children);
            holders.truncate(holding(&holders));
            if holders.is_empty() {
                return Ok(false);
            }
            let sent = crate::runtime::clock::Instant::now();
            let paths: Vec<_> = holders.iter().map(|node| format!("{directory}/{node}")).collect();
            // Each call sends its request at once. `join_all` only waits for the answers.
            let deletions: Vec<_> = paths.iter().map(|path| keeper.session.delete(path)).collect();
            let mut ended = false;
            for deleted in join_all(deletions).await {
                match deleted {
                    Ok(()) => ended = true,
                    Err(Fault::NoNode) => {}
                    Err(fault) => return Err(explain(fault)),
                }
            }
            if ended {
                keeper.written(sent);
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile; nothing was released, look again",
        ))
    }

    /// Returns the leader's wall clock in milliseconds. It comes from a node that this session has
    /// created, if necessary just for this. Without permission to create one, the local clock is
    /// used.
    async fn wall_clock(&self, keeper: &Keeper, waiters: &[ChildNode]) -> i64 {
        let is_needed = waiters.len() > 1;
        if is_needed && keeper.wall_clock().is_none() {
            let prefix = self.layout.root.child(CLOCK);
            let sent = crate::runtime::clock::Instant::now();
            if let Ok((path, node)) = keeper.session.create(&prefix, b"").await {
                keeper.created(node, sent);
                let _ = keeper.session.delete(&path).await;
            }
        }
        keeper.wall_clock().unwrap_or_else(|| {
            i64::try_from(crate::runtime::clock::unix_micros() / 1000).unwrap_or(i64::MAX)
        })
    }
}

/// Makes the connected server catch up with the leader. Otherwise, it may still show released
/// locks.
async fn catch_up(keeper: &Keeper, path: &str) -> Result<(), Fault> {
    keeper.session.sync(path).await
}

/// Returns the waiters of a lock, in the order of service. Skips nodes that disappear meanwhile.
async fn waiters(keeper: &Keeper, directory: &str) -> Result<Vec<ChildNode>, Fault> {
    let children = match keeper.session.list(directory).await {
        Err(Fault::NoNode) => return Ok(Vec::new()),
        children => children?,
    };
    let names: Vec<String> = in_order(children).into_iter().take(SHOWN).collect();
    let paths: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
    // Each call sends its request at once. `join_all` only waits for the answers.
    let reads: Vec<_> = paths.iter().map(|path| keeper.session.read(path)).collect();
    let mut waiters = Vec::new();
    for (name, read) in names.into_iter().zip(join_all(reads).await) {
        let (note, node) = match read {
            Ok((data, node)) => (Note::parse(&data), node),
            Err(Fault::NoNode) => continue,
            // This client may not read this foreign node.
            Err(Fault::NoAuth) => (None, Node { created: 0, owner: 0, created_at: 0 }),
            Err(fault) => return Err(fault),
        };
        waiters.push(ChildNode { name, node, note });
    }
    Ok(waiters)
}

fn info(name: &Name, mut waiters: Vec<ChildNode>, now: i64) -> LockInfo {
    let names: Vec<_> = waiters.iter().map(|waiter| waiter.name.clone()).collect();
    let waiting = waiters.split_off(holding(&names));
    let holders = waiters.into_iter().map(|ChildNode { name, node, note }| HolderInfo {
        state: if note.is_some() { LockState::Held } else { LockState::Foreign },
        token: note.as_ref().and_then(|_| Token::new(u64::try_from(node.created).ok()?)),
        // ZooKeeper doesn't record the time of the grant. The node is as old as the waiter's
        // wait.
        held: None,
        ttl_left: None,
        limit: shown_limit(limit(&name)),
        owner: note.as_ref().map_or(name, |note| note.owner.to_string()),
        metadata: note.map(|note| note.text),
        ..HolderInfo::default()
    });
    let queue = waiting.into_iter().map(|ChildNode { name, node, note }| {
        let age = now.saturating_sub(node.created_at);
        WaiterInfo {
            waiting: Duration::from_millis(u64::try_from(age).unwrap_or_default()),
            owner: note.as_ref().map_or(name, |note| note.owner.to_string()),
            metadata: note.map(|note| note.text),
            ..WaiterInfo::default()
        }
    });
    LockInfo::new(name.as_str(), holders.collect(), queue.collect())
}
