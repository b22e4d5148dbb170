//! A client's sessions: one for each ttl in use, and more if its nodes don't fit into one. Sessions
//! open on demand and close when idle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::address::Root;
use super::error::{Ensemble, RequestError};
use super::heartbeat::Heartbeat;
use super::session::SessionConfig;
use crate::backend::EventSink;
use crate::mutex::Mutex;
use crate::runtime::clock::Instant;

/// The minimum time that an unused session stays open.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes for the paths of one session's nodes. When a session ends, ZooKeeper logs all its
/// paths in one transaction, and can't restart if that is too large (ZOOKEEPER-4306). The rest of
/// 512 KiB is room for the other fields of that transaction, or of a heartbeat.
const MAX_SESSION_BYTES: usize = 500 << 10;
/// The number of sessions from which a full one gets no successor. By default, a server accepts 60
/// connections from one host, whose other programs need some too.
const MAX_SESSIONS: usize = 50;

/// The result of opening a session, or `None` while it is still opening.
type SessionOpenResult = Option<Result<Arc<Heartbeat>, RequestError>>;

/// A pool of ZooKeeper sessions.
pub(super) struct SessionPool {
    config: SessionConfig,
    ensemble: Ensemble,
    root: Root,
    events: Arc<dyn EventSink>,
    connect_timeout: Duration,
    runtime: Handle,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    /// The sessions, numbered in the order in which they were requested.
    by_generation: BTreeMap<u64, PoolEntry>,
    last_generation: u64,
    closed: bool,
}

struct PoolEntry {
    ttl: Duration,
    ref_count: usize,
    /// The sum of the bytes that the references have reserved.
    bytes: usize,
    idle_since: Instant,
    open_result: watch::Receiver<SessionOpenResult>,
}

impl PoolEntry {
    fn connected_heartbeat(&self) -> Option<Arc<Heartbeat>> {
        self.open_result.borrow().clone()?.ok().filter(|heartbeat| heartbeat.is_connected())
    }
}

/// A reference to a pooled session. The pool doesn't close a session as idle while it is
/// referenced.
pub(super) struct SessionRef {
    sessions: Arc<SessionPool>,
    generation: u64,
    /// The bytes that are reserved for paths until this reference is dropped.
    bytes: usize,
    open_result: watch::Receiver<SessionOpenResult>,
}

impl Drop for SessionRef {
    fn drop(&mut self) {
        let mut state = self.sessions.state.lock();
        if let Some(entry) = state.by_generation.get_mut(&self.generation) {
            entry.ref_count -= 1;
            entry.bytes -= self.bytes;
            entry.idle_since = Instant::now();
        }
    }
}

impl SessionRef {
    /// Returns another reference to the session, which takes over `bytes` of the reserved bytes.
    pub(super) fn split_off(&mut self, bytes: usize) -> SessionRef {
        if let Some(entry) = self.sessions.state.lock().by_generation.get_mut(&self.generation) {
            entry.ref_count += 1;
        }
        self.bytes -= bytes;
        let (sessions, open_result) = (self.sessions.clone(), self.open_result.clone());
        SessionRef { sessions, generation: self.generation, bytes, open_result }
    }

    /// Waits until the session is open, and returns its heartbeat. Fails if it can't be opened.
    pub(super) async fn heartbeat(&self) -> Result<Arc<Heartbeat>, RequestError> {
        let mut open_result = self.open_result.clone();
        match open_result.wait_for(Option::is_some).await {
            Ok(open_result) => open_result.clone().unwrap_or(Err(RequestError::SessionEnded)),
            Err(_) => Err(RequestError::SessionEnded),
        }
    }
}

impl SessionPool {
    /// Creates an empty pool. Its sessions will run on the current tokio runtime.
    pub(super) fn new(
        config: SessionConfig,
        ensemble: Ensemble,
        root: Root,
        events: Arc<dyn EventSink>,
        connect_timeout: Duration,
    ) -> Self {
        let runtime = Handle::current();
        let state = Mutex::default();
        SessionPool { config, ensemble, root, events, connect_timeout, runtime, state }
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns a session for this ttl, and opens it if necessary.
    pub(super) fn get(self: &Arc<Self>, ttl: Duration) -> SessionRef {
        self.reserve(ttl, 0)
    }

    /// Reserves `bytes` for paths in the oldest session of this ttl that has room. Opens a session if
    /// necessary.
    pub(super) fn reserve(self: &Arc<Self>, ttl: Duration, bytes: usize) -> SessionRef {
        let mut state = self.state.lock();
        let (generation, open_result) = match self.find_or_open(&mut state, ttl, bytes) {
            Ok((generation, entry)) => {
                entry.ref_count += 1;
                entry.bytes += bytes;
                (generation, entry.open_result.clone())
            }
            Err(error) => (0, watch::channel(Some(Err(error))).1),
        };
        SessionRef { sessions: self.clone(), generation, bytes, open_result }
    }

    fn find_or_open<'a>(
        self: &Arc<Self>,
        state: &'a mut PoolState,
        ttl: Duration,
        bytes: usize,
    ) -> Result<(u64, &'a mut PoolEntry), RequestError> {
        if state.closed {
            return Err(RequestError::SessionEnded);
        }
        let mut of_ttl =
            state.by_generation.iter().filter(|(_, entry)| entry.ttl == ttl).peekable();
        let is_extra = of_ttl.peek().is_some();
        let generation = match of_ttl.find(|(_, entry)| entry.bytes + bytes <= MAX_SESSION_BYTES) {
            Some((generation, _)) => *generation,
            None if is_extra && state.by_generation.len() >= MAX_SESSIONS => {
                return Err(RequestError::Invalid(format!(
                    "this client's locks fill {MAX_SESSIONS} ZooKeeper sessions with {} KiB of paths each; hold fewer names at once, or shorten the names or the root",
                    MAX_SESSION_BYTES >> 10
                )));
            }
            None => {
                state.last_generation += 1;
                state.last_generation
            }
        };
        let entry = state.by_generation.entry(generation).or_insert_with(|| {
            // An extra session returns its connection early, because a host only gets a few.
            let idle_timeout =
                MIN_IDLE_TIMEOUT.max(if is_extra { Duration::ZERO } else { ttl * 2 });
            let (sender, open_result) = watch::channel(None);
            self.runtime.spawn(self.clone().run_session(ttl, generation, idle_timeout, sender));
            PoolEntry { ttl, ref_count: 0, bytes: 0, idle_since: Instant::now(), open_result }
        });
        Ok((generation, entry))
    }

    /// Returns a session for the ttl of any connected one, or for `ttl` if there is none. Use this for
    /// requests that don't depend on the session timeout.
    pub(super) fn get_any_connected(self: &Arc<Self>, ttl: Duration) -> SessionRef {
        let is_connected = |entry: &&PoolEntry| entry.connected_heartbeat().is_some();
        let open =
            self.state.lock().by_generation.values().find(is_connected).map(|entry| entry.ttl);
        self.get(open.unwrap_or(ttl))
    }

    /// Returns the connected session with the fewest paths. Neither opens a session nor keeps one
    /// from closing as idle.
    pub(super) fn least_used(&self) -> Option<Arc<Heartbeat>> {
        let state = self.state.lock();
        let entries = state.by_generation.values();
        let connected =
            entries.filter_map(|entry| Some((entry.bytes, entry.connected_heartbeat()?)));
        connected.min_by_key(|(bytes, _)| *bytes).map(|(_, heartbeat)| heartbeat)
    }

    /// Opens a session, and keeps it alive until it ends or becomes idle.
    async fn run_session(
        self: Arc<Self>,
        ttl: Duration,
        generation: u64,
        idle_timeout: Duration,
        open_result: watch::Sender<SessionOpenResult>,
    ) {
        let opening =
            self.config.resolver.with_timeout(self.connect_timeout, self.config.open(ttl)).await;
        let session = opening.unwrap_or_else(|| {
            let limit = self.connect_timeout.as_millis();
            Err(RequestError::Unreachable(format!("no reply within {limit} ms")))
        });
        let session = match session {
            Ok(session) => session,
            Err(error) => {
                self.config.forget_latest_host();
                self.remove_session(generation);
                open_result.send_replace(Some(Err(error)));
                return;
            }
        };
        let heartbeat = Heartbeat::new(session, ttl, self.root.clone(), self.events.clone());
        let heartbeat = Arc::new(heartbeat);
        open_result.send_replace(Some(Ok(heartbeat.clone())));
        if !self.state.lock().by_generation.contains_key(&generation) {
            // The pool was closed while this session was opening.
            heartbeat.stop();
        }
        tokio::select! {
            () = heartbeat.run(&self.ensemble) => {}
            () = self.wait_until_idle(generation, idle_timeout) => {}
        }
        self.remove_session(generation);
        heartbeat.stop();
    }

    /// Waits until the session has been unused for `limit`. Then removes it from the pool.
    async fn wait_until_idle(&self, generation: u64, limit: Duration) {
        loop {
            tokio::time::sleep(limit / 4).await;
            let mut state = self.state.lock();
            let is_idle = state.by_generation.get(&generation).is_none_or(|entry| {
                entry.ref_count == 0 && entry.idle_since.plus(limit) <= Instant::now()
            });
            if is_idle {
                state.by_generation.remove(&generation);
                return;
            }
        }
    }

    fn remove_session(&self, generation: u64) {
        self.state.lock().by_generation.remove(&generation);
    }

    /// Closes all sessions, and prevents new ones. The future completes when the close requests
    /// have been sent. Await it with a timeout, because a server may be unresponsive.
    pub(super) fn close(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut state = self.state.lock();
        state.closed = true;
        let mut watchers = Vec::new();
        for entry in std::mem::take(&mut state.by_generation).into_values() {
            if let Some(Ok(heartbeat)) = &*entry.open_result.borrow() {
                watchers.push(heartbeat.session.connection_watcher());
                heartbeat.stop();
            }
        }
        async move {
            join_all(watchers.into_iter().map(|watcher| watcher.wait_for_session_end())).await;
        }
    }
}
