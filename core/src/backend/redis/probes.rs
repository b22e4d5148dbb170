//! Notices a new [run](crate::protocol::runs) although no connection breaks, as when a host dies,
//! a primary becomes a replica, or a proxy stays connected.
//!
//! A client probes each server that has a long lease of that client. Probes never delay a request,
//! and a missing reply only leads to another connection, never to a loss.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_util::future::select_all;
use redis::{Value, cmd};
use tokio::sync::Notify;

use super::error::{Redirection, RequestError};
use super::transport::connection::Connection;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route, scripts};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::timing::WATCH_DELAY;
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::OwnedTask;

const PROBES_PER_GRACE_PERIOD: u32 = 6;
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// The silence after which the client also asks on a new connection. A slow server gets twice the
/// time that its last reply took.
const MIN_PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Probes {
    /// A mark for each cluster slot, which its leases share. Without a cluster, all are in slot 0.
    marks: Mutex<BTreeMap<u16, Arc<()>>>,
    added: Notify,
}

impl Probes {
    /// Returns the marks of the slots that have a lease.
    fn marks(&self) -> MutexGuard<'_, BTreeMap<u16, Arc<()>>> {
        let mut marks = self.marks.lock();
        marks.retain(|_, mark| Arc::strong_count(mark) > 1);
        marks
    }
}

/// Keeps one task for each server that needs probes. Without such a server, this sets no timer.
pub(super) async fn run(redis: Arc<RedisInner>) {
    let mut tasks: Vec<(ConnectionManager, u16, OwnedTask)> = Vec::new();
    loop {
        let slots = Vec::from_iter(redis.probes.marks().keys().copied());
        let slots = BTreeMap::from_iter(slots.into_iter().map(|slot| (redis.shard(slot), slot)));
        let is_assigned = |manager: &ConnectionManager, slot| {
            redis.known_manager(slot).is_some_and(|it| it.shares_connection_with(manager))
        };
        tasks.retain(|(manager, own, _)| {
            is_assigned(manager, *own) && slots.values().any(|slot| is_assigned(manager, *slot))
        });
        for &slot in slots.values() {
            if !tasks.iter().any(|(manager, ..)| is_assigned(manager, slot))
                && let Some(manager) = redis.known_manager(slot)
            {
                let server = Server { redis: redis.clone(), manager: manager.clone(), slot };
                tasks.push((manager, slot, OwnedTask::spawn(server.probe_forever())));
            }
        }
        match slots.is_empty() {
            true => redis.probes.added.notified().await,
            false => sleep(WATCH_DELAY).await,
        }
    }
}

impl RedisInner {
    /// Probes the server of this name until the result is dropped, unless `restart_grace` is 0.
    pub(super) fn probe_server_of(&self, name: &Name) -> Option<Arc<()>> {
        let slot = (!self.runs.grace.is_zero()).then(|| self.slot(name))?;
        let mut marks = self.probes.marks.lock();
        self.probes.added.notify_one();
        Some(marks.entry(slot).or_default().clone())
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
            let is_needed = !self.redis.probes.marks().is_empty();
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
        let checks_policy = primary.is_policy_check_due();
        probe.arg(known.spare_key.as_ref().unwrap_or(&key)).arg("probe");
        // Only the run's own id may answer for this key. A proxy that drains can look like two shards.
        probe.arg(primary.view(false, checks_policy, 1));
        if connection.send_probe(&probe).await? == Value::Int(1) {
            if checks_policy {
                primary.postpone_policy_check();
            }
            return Ok(());
        }
        // A replica's reply to this question ends the connection.
        let found = self.find_run(connection).await;
        if let Some(Redirection::Moved(..)) = found.as_ref().err().and_then(|it| it.redirection()) {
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
