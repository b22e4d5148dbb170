//! Removes the lock directories that this client has created and no longer uses. By default, the
//! servers only remove 167 empty containers a second, so more new names would fill their heap.
//!
//! The removal is as safe as that of the servers: a directory with a node can't be deleted, a waiter
//! creates a missing directory again, and tokens don't depend on the directory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::error::RequestError;
use super::heartbeat::Heartbeat;
use super::pool::SessionPool;
use super::session::Operation;
use crate::mutex::Mutex;
use crate::options::NodeLayout;
use crate::runtime::clock::Instant;

/// The time that an unused directory stays, so that a name's next acquire finds it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same time for a name that came back after a removal. The servers clean up at this interval.
const RECURRING_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most removed directories that the client remembers.
const MAX_REMOVED: usize = 4_096;

/// The lock directories that this client has created.
pub(super) struct Containers {
    sessions: Arc<SessionPool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    created: HashMap<String, Container>,
    removed: HashSet<String>,
    /// True if this client leaves all directories to the servers.
    is_disabled: bool,
}

struct Container {
    /// The transaction that created the directory. Another program may have replaced it since.
    czxid: i64,
    idle_timeout: Duration,
    /// The instant from which the directory may be removed, or `None` while it is in use.
    due: Option<Instant>,
}

impl Containers {
    pub(super) fn new(sessions: Arc<SessionPool>, layout: NodeLayout) -> Self {
        // In a new directory, a plain node's path can lead to a successor's node.
        let state = State { is_disabled: layout == NodeLayout::Plain, ..State::default() };
        Containers { sessions, state: Mutex::new(state) }
    }

    /// Records a new directory, which is in use.
    pub(super) fn record_creation(&self, directory: &str, czxid: i64) {
        let mut state = self.state.lock();
        if state.is_disabled {
            return;
        }
        let idle_timeout = match state.removed.remove(directory) {
            true => RECURRING_IDLE_TIMEOUT,
            false => state.created.get(directory).map_or(IDLE_TIMEOUT, |it| it.idle_timeout),
        };
        state.created.insert(directory.to_owned(), Container { czxid, idle_timeout, due: None });
    }

    pub(super) fn begin_use(&self, directory: &str) {
        if let Some(container) = self.state.lock().created.get_mut(directory) {
            container.due = None;
        }
    }

    pub(super) fn end_use(&self, directory: &str) {
        if let Some(container) = self.state.lock().created.get_mut(directory) {
            container.due = Some(Instant::now().plus(container.idle_timeout));
        }
    }

    /// Removes each directory after its idle timeout. Never completes.
    pub(super) async fn keep_removing_idle(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            self.remove(|container| container.due.is_some_and(|due| due <= now)).await;
        }
    }

    /// Removes all directories that are empty now.
    pub(super) async fn remove_all(&self) {
        self.remove(|_| true).await;
    }

    /// Removes the wanted directories, with one request at a time. Stops if a request fails.
    async fn remove(&self, is_wanted: impl Fn(&Container) -> bool) {
        let Some(heartbeat) = self.sessions.least_used() else { return };
        let paths = Vec::from_iter(
            self.state.lock().created.iter().filter(|it| is_wanted(it.1)).map(|it| it.0.clone()),
        );
        let remove = async {
            let mut rest = paths.as_slice();
            while !rest.is_empty() {
                let count = heartbeat.session.count_fitting(rest.iter().map(String::as_str));
                let (part, later) = rest.split_at(count);
                let empty = self.find_empty(&heartbeat, part).await?;
                self.delete(&heartbeat, empty, &is_wanted).await?;
                rest = later;
            }
            Ok(())
        };
        let result = tokio::select! {
            result = remove => result,
            () = heartbeat.wait_until_stopped() => return,
        };
        if result == Err(RequestError::NoAuth) {
            *self.state.lock() = State { is_disabled: true, ..State::default() };
        }
    }

    /// Returns the path and the `czxid` of each empty directory. Postpones the directories that have
    /// nodes, and forgets those that are gone or have been replaced.
    async fn find_empty<'a>(
        &self,
        heartbeat: &Heartbeat,
        paths: &'a [String],
    ) -> Result<Vec<(&'a String, i64)>, RequestError> {
        heartbeat.wait_until_between_beats().await;
        let reads = heartbeat.session.read_all(paths).await?;
        let (mut state, mut empty) = (self.state.lock(), Vec::new());
        for (path, read) in paths.iter().zip(reads) {
            let Some(container) = state.created.get_mut(path) else { continue };
            match read.ok().map(|(_, stat)| stat).filter(|stat| stat.czxid == container.czxid) {
                Some(stat) if stat.has_children => container.postpone(),
                Some(stat) => empty.push((path, stat.czxid)),
                // A waiter may have created the directory again since the read.
                None if container.due.is_none_or(|due| Instant::now() < due) => {}
                None => _ = state.created.remove(path),
            }
        }
        Ok(empty)
    }

    /// Deletes the directories that are still wanted in one transaction. If one of them has got a
    /// node or has vanished, postpones it, and sends the others again.
    async fn delete(
        &self,
        heartbeat: &Heartbeat,
        mut empty: Vec<(&String, i64)>,
        is_wanted: impl Fn(&Container) -> bool,
    ) -> Result<(), RequestError> {
        loop {
            heartbeat.wait_until_between_beats().await;
            empty.retain(|(path, _)| self.state.lock().created.get(*path).is_some_and(&is_wanted));
            if empty.is_empty() {
                return Ok(());
            }
            let deletes = Vec::from_iter(empty.iter().map(|it| Operation::Delete(it.0.clone())));
            match heartbeat.session.commit(&deletes).await {
                Ok(_) => break,
                Err((Some(index), RequestError::NoNode | RequestError::NotEmpty))
                    if index < empty.len() =>
                {
                    let (path, _) = empty.swap_remove(index);
                    if let Some(container) = self.state.lock().created.get_mut(path) {
                        container.postpone();
                    }
                }
                Err((_, error)) => return Err(error),
            }
        }
        let mut state = self.state.lock();
        if state.removed.len() + empty.len() > MAX_REMOVED {
            state.removed.clear();
        }
        for (path, czxid) in empty {
            if state.created.get(path).is_some_and(|container| container.czxid == czxid) {
                state.created.remove(path);
                state.removed.insert(path.clone());
            }
        }
        Ok(())
    }
}

impl Container {
    fn postpone(&mut self) {
        self.due = self.due.map(|_| Instant::now().plus(self.idle_timeout));
    }
}
