//! A wrapper around one `zookeeper-client` session. All requests go through this file, which keeps
//! the crate replaceable. Callers must know three things about the crate:
//!
//! - Calling a method sends the request, and dropping the future doesn't cancel it. So the methods
//!   here aren't `async`, and the caller must await the reply to find out what happened.
//! - Requests made while the connection is down are sent later. So call
//!   [`Session::wait_until_connected`] first.
//! - The crate's timers and sockets run on a global thread, which doesn't survive a fork.

use std::future::Future;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use zookeeper_client as zk;

use super::address::Address;
use super::error::RequestError;
use super::tls::Certificates;
use crate::config::passwords::Passwords;
use crate::config::settings::Settings;
use crate::error::Result;
use crate::runtime::clock::Instant;

/// The id of the process that started `zookeeper-client`'s reactor thread, or 0 before it starts.
/// If the current process has a different id, it is a forked child and lacks that thread.
static REACTOR_PID: AtomicU32 = AtomicU32::new(0);

/// The shortest session timeout that fencelock requests. Typical ensembles grant nothing shorter,
/// and `zookeeper-client` also uses the session timeout as its time limit for connecting.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_millis(400);
/// The longest session timeout that fencelock requests. With a longer one, `zookeeper-client` could
/// wait for minutes on an unresponsive server.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// The lower and upper bounds on `zookeeper-client`'s connection timeout. If `server_reply_timeout`
/// is higher than the upper bound, it replaces that bound.
const MIN_CONNECTION_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two reads of the TLS files while a session is disconnected.
const CERTIFICATE_RELOAD_INTERVAL: Duration = Duration::from_millis(100);

/// The address, credentials and certificates for new sessions.
pub(super) struct SessionConfig {
    address: Address,
    passwords: Passwords,
    certificates: Option<Certificates>,
    /// True if sessions log in with SASL. It is set once a server has accepted a session's request.
    uses_sasl: OnceLock<bool>,
    /// The time that a server may take to reply, derived from the request and connect timeouts.
    server_reply_timeout: Duration,
}

/// An established ZooKeeper session.
pub(super) struct Session {
    client: zk::Client,
    requested_at: Instant,
    acls: zk::Acls<'static>,
}

/// The fields of a node's `Stat` that fencelock uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeStat {
    /// The id of the transaction that created the node.
    pub(super) czxid: i64,
    /// The id of the session that owns this ephemeral node, or 0 for a persistent node.
    pub(super) ephemeral_owner: i64,
    /// The creation time according to the leader's clock, in Unix milliseconds.
    pub(super) ctime: i64,
}

impl From<zk::Stat> for NodeStat {
    fn from(stat: zk::Stat) -> Self {
        NodeStat { czxid: stat.czxid, ephemeral_owner: stat.ephemeral_owner, ctime: stat.ctime }
    }
}

/// The state of a session's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionState {
    Connected,
    Disconnected,
    /// The session has ended, so the connection never comes back.
    SessionEnded,
}

impl From<zk::SessionState> for ConnectionState {
    fn from(state: zk::SessionState) -> Self {
        match state {
            zk::SessionState::SyncConnected => ConnectionState::Connected,
            zk::SessionState::Disconnected => ConnectionState::Disconnected,
            _ => ConnectionState::SessionEnded,
        }
    }
}

/// Reports changes in a session's connection state, without keeping the session open.
pub(super) struct ConnectionWatcher(zk::StateWatcher);

impl ConnectionWatcher {
    /// Waits for a state change, and returns the latest state. Intermediate states may be skipped.
    pub(super) async fn next_state(&mut self) -> ConnectionState {
        self.0.changed().await.into()
    }

    /// Waits until the session has ended and the client has sent its last requests.
    pub(super) async fn wait_for_session_end(mut self) {
        while ConnectionState::from(self.0.peek_state()) != ConnectionState::SessionEnded {
            self.next_state().await;
        }
    }
}

/// A watch on one node. Dropping it removes the watch on the server.
pub(super) struct NodeWatch(zk::OneshotWatcher);

impl NodeWatch {
    /// Waits until the watch fires. Returns true if the node was deleted, and false for other
    /// changes.
    pub(super) async fn wait_for_deletion(self) -> bool {
        match self.0.changed().await.event_type {
            zk::EventType::NodeDeleted => true,
            // The session has ended. Its heartbeat notices that and cancels the waiting task.
            zk::EventType::Session => std::future::pending().await,
            _ => false,
        }
    }
}

/// Lets the driver spawn its tasks on the engine. By itself, it finds tokio through a linker section,
/// which some linkers drop.
async fn with_spawner<F: Future>(work: F) -> F::Output {
    struct OnEngine;
    impl spawns_core::Spawn for OnEngine {
        fn spawn(&self, task: spawns_core::Task) {
            drop(tokio::spawn(Box::into_pin(task.future)));
        }
    }
    let mut work = Box::pin(work);
    std::future::poll_fn(|cx| {
        let _entered = spawns_core::enter(&OnEngine);
        work.as_mut().poll(cx)
    })
    .await
}

impl SessionConfig {
    /// Reads the certificate files. Does no network I/O.
    pub(super) fn new(address: Address, passwords: Passwords, settings: &Settings) -> Result<Self> {
        let certificates = Certificates::load_if_given(&settings.tls)?;
        // If one server hangs, the rest of the connect timeout must be enough to try another.
        let server_reply_timeout = settings.request_timeout.min(settings.connect_timeout * 2 / 5);
        let uses_sasl = OnceLock::new();
        Ok(SessionConfig { address, passwords, certificates, uses_sasl, server_reply_timeout })
    }

    /// Opens a session that ends about `ttl` after the client's last request. Tries each host once.
    pub(super) async fn open(&self, ttl: Duration) -> Result<Session, RequestError> {
        let uses_sasl = self.uses_sasl.get().copied();
        match self.open_with(ttl, uses_sasl.unwrap_or(self.address.asks_for_sasl)).await {
            // A server that demands SASL rejects the first request after a digest login.
            Err(RequestError::AuthFailed)
                if uses_sasl.is_none()
                    && self.address.user.is_some()
                    && !self.address.asks_for_sasl =>
            {
                self.open_with(ttl, true).await
            }
            session => session,
        }
    }

    /// Gives the driver the current certificates while it reconnects `session`. It never returns.
    pub(super) async fn reload_certificates(&self, session: &Session) {
        let Some(certificates) = &self.certificates else { return std::future::pending().await };
        let mut watcher = session.connection_watcher();
        loop {
            while session.connection_state() == ConnectionState::Disconnected {
                certificates.reload();
                tokio::time::sleep(CERTIFICATE_RELOAD_INTERVAL).await;
            }
            if session.connection_state() == ConnectionState::SessionEnded {
                return std::future::pending().await;
            }
            watcher.next_state().await;
        }
    }

    async fn open_with(&self, ttl: Duration, uses_sasl: bool) -> Result<Session, RequestError> {
        let pid = std::process::id();
        let first = REACTOR_PID.compare_exchange(0, pid, Ordering::AcqRel, Ordering::Acquire);
        if first.is_err_and(|process| process != pid) {
            return Err(RequestError::Forked);
        }
        let timeout = ttl.clamp(MIN_SESSION_TIMEOUT, MAX_SESSION_TIMEOUT);
        let longest = MAX_CONNECTION_TIMEOUT.max(self.server_reply_timeout);
        let mut connector = zk::Client::connector()
            .with_fail_eagerly()
            .with_session_timeout(timeout)
            .with_connection_timeout((timeout * 2 / 5).clamp(MIN_CONNECTION_TIMEOUT, longest));
        if let Some((user, password)) = self.address.user.clone() {
            let password = self.passwords.read_file().unwrap_or(password);
            connector = match uses_sasl {
                true => connector.with_sasl(zk::SaslOptions::digest_md5(user, password)),
                false => connector.with_auth("digest", format!("{user}:{password}").as_bytes()),
            };
        }
        let hosts = self.address.hosts.join(",");
        let requested_at = Instant::now();
        let connecting = async {
            match &self.certificates {
                Some(tls) => connector.with_tls(tls.options()).secure_connect(&hosts).await,
                None => connector.connect(&hosts).await,
            }
        };
        let client = with_spawner(connecting).await;
        let mut client = client.map_err(|error| match error {
            zk::Error::NoHosts => {
                RequestError::Unreachable("no server created a session".to_owned())
            }
            error => RequestError::from(error),
        })?;
        let granted = client.session_timeout();
        if granted != timeout {
            tracing::warn!(
                asked_ms = timeout.as_millis() as u64,
                granted_ms = granted.as_millis() as u64,
                "the ensemble's session timeout differs from the lock's ttl (see minSessionTimeout and maxSessionTimeout); if the holder crashes, others wait for the session timeout"
            );
        }
        if !self.address.chroot.is_empty() {
            client = client.chroot(self.address.chroot.as_str()).map_err(|_| {
                RequestError::Invalid("the chroot in the URL is invalid".to_owned())
            })?;
        }
        let acls = match self.address.user {
            Some(_) => zk::Acls::creator_all(),
            None => zk::Acls::anyone_all(),
        };
        let session = Session { client, requested_at, acls };
        if self.address.chroot.is_empty() && self.uses_sasl.get().is_some() {
            return Ok(session);
        }
        match session.exists("/").await {
            // `NoAuth` also proves that the chroot exists, because newer servers check the READ
            // permission only on existing nodes (ZOOKEEPER-2590).
            Ok(Some(_)) | Err(RequestError::NoAuth) => {
                self.uses_sasl.get_or_init(|| uses_sasl);
                Ok(session)
            }
            Ok(None) => Err(RequestError::NoChroot(self.address.chroot.clone())),
            Err(error) => Err(error),
        }
    }
}

type RequestFuture<'a, T> = futures_util::future::BoxFuture<'a, Result<T, RequestError>>;

impl Session {
    pub(super) fn id(&self) -> i64 {
        self.client.session_id().0
    }

    /// Returns the id and password that another client needs to attach to this session.
    #[cfg(test)]
    pub(super) fn info(&self) -> zk::SessionInfo {
        self.client.session().clone()
    }

    /// Returns the instant just before the client requested this session.
    pub(super) fn requested_at(&self) -> Instant {
        self.requested_at
    }

    /// Returns the session timeout that the ensemble granted.
    pub(super) fn timeout(&self) -> Duration {
        self.client.session_timeout()
    }

    pub(super) fn connection_watcher(&self) -> ConnectionWatcher {
        ConnectionWatcher(self.client.state_watcher())
    }

    pub(super) fn connection_state(&self) -> ConnectionState {
        self.client.state().into()
    }

    /// Waits until the session is connected. Fails if the session has ended.
    pub(super) async fn wait_until_connected(&self) -> Result<(), RequestError> {
        if self.connection_state() == ConnectionState::Connected {
            return Ok(());
        }
        let mut watcher = self.connection_watcher();
        loop {
            match self.connection_state() {
                ConnectionState::Connected => return Ok(()),
                ConnectionState::SessionEnded => return Err(RequestError::SessionEnded),
                ConnectionState::Disconnected => {
                    watcher.next_state().await;
                }
            }
        }
    }

    /// Creates an ephemeral sequential node. Returns its full path, including the sequence number.
    pub(super) fn create<'a>(
        &'a self,
        prefix: &'a str,
        data: &[u8],
    ) -> RequestFuture<'a, (String, NodeStat)> {
        let options = zk::CreateMode::EphemeralSequential.with_acls(self.acls);
        let created = self.client.create(prefix, data, &options);
        created
            .map(move |result| {
                let (stat, sequence) = result?;
                Ok((format!("{prefix}{sequence}"), stat.into()))
            })
            .boxed()
    }

    /// Creates a container node, which the servers eventually remove after its last child is
    /// deleted.
    pub(super) fn create_container<'a>(&'a self, path: &'a str) -> RequestFuture<'a, ()> {
        let options = zk::CreateMode::Container.with_acls(self.acls);
        self.client.create(path, b"", &options).map(|result| Ok(result.map(drop)?)).boxed()
    }

    /// Atomically deletes and recreates an empty node, which resets its sequence counter. The new
    /// node is persistent, because other libraries assume that a lock directory never disappears
    /// once they have seen it.
    pub(super) async fn recreate_node(&self, path: &str) -> Result<(), RequestError> {
        let mut multi = self.client.new_multi_writer();
        multi.add_delete(path, None)?;
        multi.add_create(path, b"", &zk::CreateMode::Persistent.with_acls(self.acls))?;
        multi.commit().await.map_err(zk::Error::from)?;
        Ok(())
    }

    pub(super) fn delete(&self, path: &str) -> RequestFuture<'_, ()> {
        self.client.delete(path, None).map(|result| Ok(result?)).boxed()
    }

    pub(super) fn list<'a>(&'a self, path: &'a str) -> RequestFuture<'a, Vec<String>> {
        self.client.list_children(path).map(|result| Ok(result?)).boxed()
    }

    pub(super) fn exists(&self, path: &str) -> RequestFuture<'_, Option<NodeStat>> {
        self.client.check_stat(path).map(|result| Ok(result?.map(NodeStat::from))).boxed()
    }

    /// Sets a watch on a node. Returns whether the node exists, and the watch.
    pub(super) fn watch<'a>(&'a self, path: &'a str) -> RequestFuture<'a, (bool, NodeWatch)> {
        let watched = self.client.check_and_watch_stat(path);
        watched
            .map(|result| {
                let (stat, watcher) = result?;
                Ok((stat.is_some(), NodeWatch(watcher)))
            })
            .boxed()
    }

    pub(super) fn read(&self, path: &str) -> RequestFuture<'_, (Vec<u8>, NodeStat)> {
        self.client
            .get_data(path)
            .map(|result| {
                let (data, stat) = result?;
                Ok((data, stat.into()))
            })
            .boxed()
    }

    /// Makes the connected server catch up with the leader. The leader replies without consulting a
    /// quorum, so success doesn't prove that the session is alive.
    pub(super) fn sync<'a>(&'a self, path: &'a str) -> RequestFuture<'a, ()> {
        self.client.sync(path).map(|result| Ok(result?)).boxed()
    }

    /// Sends a transaction that succeeds only if all these nodes exist. If a check fails, the error
    /// includes the index of its path.
    pub(super) fn check_nodes_exist<'a>(
        &'a self,
        paths: &[&str],
    ) -> impl Future<Output = Result<(), (Option<usize>, RequestError)>> + Send + 'a {
        let mut multi = self.client.new_multi_writer();
        let added = paths.iter().try_for_each(|path| multi.add_check_version(path, -1));
        let commit = multi.commit();
        async move {
            added.map_err(|error| (None, RequestError::from(error)))?;
            match commit.await {
                Ok(_) => Ok(()),
                Err(zk::MultiWriteError::RequestFailed { source }) => Err((None, source.into())),
                Err(zk::MultiWriteError::OperationFailed { index, source }) => {
                    Err((Some(index), source.into()))
                }
            }
        }
    }

    /// Returns this session's ephemeral nodes below `path`.
    pub(super) fn list_ephemerals<'a>(&'a self, path: &'a str) -> RequestFuture<'a, Vec<String>> {
        self.client.list_ephemerals(path).map(|result| Ok(result?)).boxed()
    }
}

impl From<zk::Error> for RequestError {
    fn from(error: zk::Error) -> Self {
        use zk::Error as E;
        match error {
            E::NoNode => RequestError::NoNode,
            E::NodeExists => RequestError::NodeExists,
            E::NoAuth => RequestError::NoAuth,
            E::NoChildrenForEphemerals => RequestError::EphemeralParent,
            E::ConnectionLoss => RequestError::ReplyLost,
            E::SessionExpired | E::SessionMoved | E::ClientClosed => RequestError::SessionEnded,
            // The server reports `InvalidAcl` if an unauthenticated client uses the "creator" ACL.
            E::AuthFailed | E::InvalidAcl => RequestError::AuthFailed,
            E::Unimplemented => RequestError::Unimplemented,
            E::BadArguments(what) => {
                RequestError::Invalid(format!("ZooKeeper rejected the request: {what}"))
            }
            E::NoHosts | E::Timeout => RequestError::Unreachable(error.to_string()),
            E::NotReadOnly | E::QuotaExceeded | E::Throttled => {
                RequestError::Busy(error.to_string())
            }
            // When a connection fails, all its pending requests get one of these errors. The server
            // may still have executed them.
            E::Custom(_) | E::UnexpectedError(_) | E::UnmarshalError { .. } => {
                RequestError::ReplyLost
            }
            error => RequestError::Unexpected(error.to_string()),
        }
    }
}
