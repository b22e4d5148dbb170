//! Notices a new [run](crate::protocol::runs) although no connection breaks, as when a host dies,
//! a primary becomes a replica, or a proxy stays connected.
//!
//! A client probes each server that has a long lease of that client. Probes never
//! delay a request, and a missing reply only leads to another connection, never to a loss.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::select_all;
use redis::{Value, cmd};

use super::error::RequestError;
use super::transport::connection::Connection;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route, scripts};
use crate::backend::Watch;
use crate::name::Name;
use crate::protocol::timing::WATCH_DELAY;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::{OwnedTask, spawn};

const PROBES_PER_GRACE_PERIOD: u32 = 6;
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// The silence after which the client also asks on a new connection. A slow server gets twice the
/// time that its last reply took.
const MIN_PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Probes {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The number of leases in each cluster slot. Without a cluster, all are in slot 0.
    counts: BTreeMap<u16, usize>,
    is_running: bool,
    is_closed: bool,
}

/// Counts for the probes of a slot until it is dropped.
struct Counted(Arc<Mutex<State>>, u16);

impl Drop for Counted {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        match state.counts.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = state.counts.remove(&self.1),
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Probes {
    pub(super) fn close(&self) {
        lock(&self.state).is_closed = true;
    }
}

/// Keeps one task for each server that needs probes, until none does.
async fn assign_servers(backend: Weak<RedisInner>) {
    let mut tasks: Vec<(ConnectionManager, u16, OwnedTask)> = Vec::new();
    while let Some(redis) = backend.upgrade()
        && let Some(slots) = redis.slots_to_probe()
    {
        let is_assigned = |manager: &ConnectionManager, slot| {
            redis.known_manager(slot).is_some_and(|it| it.shares_connection_with(manager))
        };
        tasks.retain(|(manager, own, _)| {
            is_assigned(manager, *own) && slots.iter().any(|slot| is_assigned(manager, *slot))
        });
        for slot in slots {
            if !tasks.iter().any(|(manager, ..)| is_assigned(manager, slot))
                && let Some(manager) = redis.known_manager(slot)
            {
                let server = Server { redis: redis.clone(), manager: manager.clone(), slot };
                tasks.push((manager, slot, OwnedTask::spawn(server.probe_forever())));
            }
        }
        drop(redis);
        sleep(WATCH_DELAY).await;
    }
}

impl RedisInner {
    /// Probes the server of this name until the result is dropped.
    pub(super) fn probe_server_of(&self, name: &Name) -> Watch {
        let slot = match self.route {
            Route::Single(_) => 0,
            Route::Cluster(_) => self.prefix.keys(name).slot,
        };
        let mut state = lock(&self.probes.state);
        *state.counts.entry(slot).or_default() += 1;
        if !std::mem::replace(&mut state.is_running, true) {
            spawn(assign_servers(self.runs.backend.clone()));
        }
        Box::new(Counted(self.probes.state.clone(), slot))
    }

    /// Returns one slot of each server that needs probes. After `None`, the caller must stop.
    fn slots_to_probe(&self) -> Option<Vec<u16>> {
        let mut state = lock(&self.probes.state);
        state.is_running = !state.is_closed && !state.counts.is_empty();
        let slots = state.counts.keys().map(|&slot| match &self.route {
            Route::Single(_) => (0, slot),
            Route::Cluster(cluster) => (cluster.shard(slot), slot),
        });
        let slots = BTreeMap::from_iter(slots);
        state.is_running.then(|| slots.into_values().collect())
    }

    fn known_manager(&self, slot: u16) -> Option<ConnectionManager> {
        match &self.route {
            Route::Single(manager) => Some(manager.clone()),
            Route::Cluster(cluster) => cluster.known_manager(slot),
        }
    }
}

/// One server to probe, and a slot that it serves.
struct Server {
    redis: Arc<RedisInner>,
    manager: ConnectionManager,
    slot: u16,
}

impl Server {
    async fn probe_forever(self) {
        let interval = (self.redis.runs.grace / PROBES_PER_GRACE_PERIOD).max(MIN_INTERVAL);
        let mut patience = MIN_PATIENCE;
        // The lease has already had this age when its watch began.
        sleep(interval.saturating_sub(WATCH_DELAY)).await;
        loop {
            let began = Instant::now();
            let is_needed = !lock(&self.redis.probes.state).counts.is_empty();
            patience = match is_needed && self.probe(patience).await.is_some() {
                true => MIN_PATIENCE.max(began.until(Instant::now()) * 2),
                false => MIN_PATIENCE,
            };
            sleep(Instant::now().until(began.plus(interval))).await;
        }
    }

    /// Returns `None` unless the usual connection has replied.
    async fn probe(&self, patience: Duration) -> Option<()> {
        let connection = tokio::select! {
            biased;
            connection = self.manager.connection() => connection.ok()?,
            () = self.replace(None, patience) => return None,
        };
        tokio::select! {
            biased;
            reply = self.ask(&connection) => reply.ok(),
            () = self.replace(Some(&connection), patience) => None,
        }
    }

    async fn ask(&self, connection: &Connection) -> Result<(), RequestError> {
        let key = self.key();
        let Some(primary) = connection.primary() else {
            self.redis.runs.watch(connection, key.as_bytes());
            return self.find_run(connection).await;
        };
        let Some(known) = &primary.answer else {
            return Ok(connection.send_probe(&cmd("PING")).await.map(drop)?);
        };
        let mut probe = scripts::RUN.call(1);
        probe.arg(known.spare_key.as_ref().unwrap_or(&key)).arg("probe").arg(primary.view(false));
        if connection.send_probe(&probe).await? == Value::Int(1) {
            return Ok(());
        }
        // A replica's reply to this question ends the connection.
        let found = self.find_run(connection).await;
        if found.as_ref().is_err_and(|error| error.redirection().is_some()) {
            // The holders' requests follow the redirection.
            self.redis.runs.events.on_incident();
        }
        found
    }

    /// Opens new connections while the `old` one is silent or missing. Returns once one has replied
    /// and has taken that place. At most two attempts are open, including the manager's own. The older
    /// keeps its timeout, because DNS or TLS can be slow, and the newer is replaced, because it may hang.
    async fn replace(&self, old: Option<&Connection>, patience: Duration) {
        let read_count = || old.map(Connection::read_count);
        let (mut attempts, mut seen) = (Vec::new(), read_count());
        sleep(patience).await;
        loop {
            // A connection on which replies arrive only has a backlog.
            if std::mem::replace(&mut seen, read_count()) == seen {
                attempts.truncate(usize::from(!self.manager.is_connecting()));
                attempts.push(Box::pin(self.open()));
                if let Route::Cluster(cluster) = &self.redis.route {
                    cluster.refresh_in_background();
                }
            }
            let first_success = async {
                while !attempts.is_empty() {
                    let (attempt, index, _) = select_all(&mut attempts).await;
                    drop(attempts.remove(index));
                    if attempt.is_some() {
                        return attempt;
                    }
                }
                sleep(MIN_PATIENCE / 2).await;
                None
            };
            if let Some(Some(new)) = with_timeout(patience * 3 / 2, first_success).await {
                self.redis.runs.watch(&new, self.key().as_bytes());
                self.manager.replace(new);
                return self.redis.runs.events.on_incident();
            }
        }
    }

    async fn open(&self) -> Option<Arc<Connection>> {
        let connection = self.manager.open_another().await.ok()?;
        let timeout = self.redis.request_timeout;
        with_timeout(timeout, self.find_run(&connection)).await?.ok().map(|()| connection)
    }

    async fn find_run(&self, connection: &Connection) -> Result<(), RequestError> {
        let key = self.key();
        self.redis.find_run(&self.manager, connection, key.as_bytes(), false).await.map(drop)
    }

    /// Returns a key of this server.
    fn key(&self) -> String {
        let is_cluster = matches!(self.redis.route, Route::Cluster(_));
        self.redis.prefix.run_key(is_cluster.then_some(self.slot))
    }
}
