//! A session and its requests. All requests go through this file, which keeps the crate
//! `zookeeper-client` replaceable. Callers must know four things about the crate:
//!
//! - Calling a method sends the request, and dropping the future doesn't cancel it. So the methods
//!   here aren't `async`, and the caller must await the reply to find out what happened.
//! - Requests made while the connection is down fail. So call [`Session::wait_until_connected`]
//!   first.
//! - It writes each request separately, without `TCP_NODELAY`. So requests that follow an unanswered
//!   one usually wait for its reply, and cost a second round trip.
//! - The crate's timers and sockets run on a global thread, which doesn't survive a fork.

use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::sync::{Semaphore, watch};
use zookeeper_client as zk;

use super::address::Address;
use super::connection::{Connection, ConnectionState, Connector, NodeWatch, keep_connected};
use super::error::RequestError;
use super::tls::Certificates;
use crate::config::passwords::Passwords;
use crate::config::settings::Settings;
use crate::diagnostics::ADVICE;
use crate::error::Result;
use crate::mutex::Mutex;
use crate::runtime::clock::Instant;
use crate::runtime::random::random_bytes;
use crate::runtime::resolver::Resolver;
use crate::token::Token;

/// The most requests in flight with which a session watches its held nodes.
pub(super) const MAX_OPTIONAL_REQUESTS: usize = 128;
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
/// The connection timeout after a reconnect, because the cause may be a server that takes 3 s for
/// each reply. It is at most an eighth of the session timeout, which a lease has left after an
/// outage of half that timeout.
const RECONNECTED_TIMEOUT: Duration = Duration::from_millis(3_500);
/// The most paths in one request, and the most bytes for them: a quarter of the default
/// `jute.maxbuffer`.
pub(super) const MAX_PATHS: usize = 500;
const MAX_PATH_BYTES: usize = 256 << 10;

/// The address, credentials and certificates for new sessions.
pub(super) struct SessionConfig {
    address: Address,
    passwords: Passwords,
    certificates: Option<Arc<Certificates>>,
    pub(super) resolver: Resolver,
    /// True if sessions log in with SASL. It is set once a server has accepted a session's request.
    uses_sasl: OnceLock<bool>,
    /// The server that a new session tries first, because any other may be silent.
    latest_host: Arc<Mutex<Option<String>>>,
    /// The time that a server may take to reply, derived from the request and connect timeouts.
    server_reply_timeout: Duration,
}

/// An established ZooKeeper session.
pub(super) struct Session {
    connection: Arc<Mutex<Arc<Connection>>>,
    state: watch::Receiver<ConnectionState>,
    requested_at: Instant,
    acls: zk::Acls<'static>,
    /// Limits the requests that only serve the notice of a loss, because a heartbeat waits behind them.
    pub(super) optional_requests: Arc<Semaphore>,
}

/// The fields of a node's `Stat` that fencelock uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeStat {
    /// The id of the transaction that created the node.
    pub(super) czxid: i64,
    /// The id of the session that owns this ephemeral node, or 0 for a persistent node.
    pub(super) ephemeral_owner: i64,
    /// The creation time according to the leader's clock, in Unix milliseconds.
    pub(super) ctime: i64,
    pub(super) has_children: bool,
}

impl NodeStat {
    /// Returns the first token of the node's block.
    pub(super) fn token(&self) -> Option<Token> {
        Token::new(u64::try_from(self.czxid).ok()?.checked_mul(Token::BLOCK)?)
    }
}

impl From<zk::Stat> for NodeStat {
    fn from(stat: zk::Stat) -> Self {
        let zk::Stat { czxid, ephemeral_owner, ctime, num_children, .. } = stat;
        NodeStat { czxid, ephemeral_owner, ctime, has_children: num_children > 0 }
    }
}

/// Reports changes in a session's connection state, without keeping the session open.
pub(super) struct ConnectionWatcher(watch::Receiver<ConnectionState>);

impl ConnectionWatcher {
    /// Waits for a state change, and returns the latest state. Intermediate states may be skipped.
    pub(super) async fn next_state(&mut self) -> ConnectionState {
        let changed = self.0.changed().await;
        changed.map_or(ConnectionState::SessionEnded, |()| *self.0.borrow_and_update())
    }

    /// Waits until the session has ended and the client has sent its last requests.
    pub(super) async fn wait_for_session_end(mut self) {
        while self.next_state().await != ConnectionState::SessionEnded {}
    }
}

impl SessionConfig {
    /// Reads the certificate files. Does no network I/O.
    pub(super) fn new(address: Address, passwords: Passwords, settings: &Settings) -> Result<Self> {
        let certificates = Certificates::load_if_given(&settings.tls)?.map(Arc::new);
        // If one server hangs, the rest of the connect timeout must be enough to try another.
        let server_reply_timeout = settings.request_timeout.min(settings.connect_timeout * 2 / 5);
        Ok(SessionConfig {
            address,
            passwords,
            certificates,
            resolver: settings.resolver.clone(),
            uses_sasl: OnceLock::new(),
            latest_host: Arc::default(),
            server_reply_timeout,
        })
    }

    /// Makes the next session begin with a random server. Call this after a session failed to open.
    pub(super) fn forget_latest_host(&self) {
        *self.latest_host.lock() = None;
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

    async fn open_with(&self, ttl: Duration, uses_sasl: bool) -> Result<Session, RequestError> {
        let pid = std::process::id();
        let first = REACTOR_PID.compare_exchange(0, pid, Ordering::AcqRel, Ordering::Acquire);
        if first.is_err_and(|process| process != pid) {
            return Err(RequestError::Forked);
        }
        let timeout = ttl.clamp(MIN_SESSION_TIMEOUT, MAX_SESSION_TIMEOUT);
        let longest = MAX_CONNECTION_TIMEOUT.max(self.server_reply_timeout);
        let connection_timeout = (timeout * 2 / 5).clamp(MIN_CONNECTION_TIMEOUT, longest);
        let mut options = zk::Client::connector()
            .with_session_timeout(timeout)
            .with_connection_timeout(connection_timeout);
        if let Some((user, password)) = self.address.user.clone() {
            let password = self.passwords.read_file().unwrap_or(password);
            options = match uses_sasl {
                true => options.with_sasl(zk::SaslOptions::digest_md5(user, password)),
                false => options.with_auth("digest", format!("{user}:{password}").as_bytes()),
            };
        }
        // A random order spreads the clients over the servers.
        let mut hosts = self.address.hosts.clone();
        let latest = self.latest_host.lock().clone();
        hosts.sort_by_cached_key(|host| (Some(host) != latest.as_ref(), random_bytes::<8>()));
        let mut connector = Connector {
            options,
            hosts,
            latest_host: self.latest_host.clone(),
            chroot: self.address.chroot.clone(),
            certificates: self.certificates.clone(),
            resolver: self.resolver.clone(),
        };
        let requested_at = Instant::now();
        let connection = connector.connect().await?;
        let granted = connection.client.session_timeout();
        if granted != timeout {
            tracing::warn!(
                target: ADVICE,
                asked_ms = timeout.as_millis() as u64,
                granted_ms = granted.as_millis() as u64,
                "the ensemble's session timeout differs from the lock's ttl (see minSessionTimeout and maxSessionTimeout); if the holder crashes, others wait for the session timeout"
            );
        }
        let acls = match self.address.user {
            Some(_) => zk::Acls::creator_all(),
            None => zk::Acls::anyone_all(),
        };
        let connection_timeout = connection_timeout.max(RECONNECTED_TIMEOUT.min(granted / 8));
        connector.options = connector.options.with_connection_timeout(connection_timeout);
        let connection = Arc::new(Mutex::new(Arc::new(connection)));
        let state = keep_connected(connector, &connection);
        let optional_requests = Arc::new(Semaphore::new(MAX_OPTIONAL_REQUESTS));
        let session = Session { connection, state, requested_at, acls, optional_requests };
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

/// A transaction's error. It has the index of an operation if that operation failed the transaction.
pub(super) type TransactionError = (Option<usize>, RequestError);

/// The names of a directory's children.
pub(super) type Listing = Result<Vec<String>, RequestError>;
/// The data and the stat of a node.
pub(super) type NodeRead = Result<(Vec<u8>, NodeStat), RequestError>;

/// One step of a transaction.
pub(super) enum Operation<'a> {
    /// Fails unless this node exists.
    Check(&'a str),
    /// Creates an ephemeral sequential node with this prefix and data.
    Create(String, Vec<u8>),
    CreateContainer(String),
    Delete(String),
}

impl Session {
    pub(super) fn id(&self) -> i64 {
        self.connection().client.session_id().0
    }

    /// Returns the id and password that another client needs to attach to this session.
    #[cfg(test)]
    pub(super) fn info(&self) -> zk::SessionInfo {
        self.connection().client.session().clone()
    }

    /// Returns the instant just before the client requested this session.
    pub(super) fn requested_at(&self) -> Instant {
        self.requested_at
    }

    /// Returns the session timeout that the ensemble granted.
    pub(super) fn timeout(&self) -> Duration {
        self.connection().client.session_timeout()
    }

    pub(super) fn connection_watcher(&self) -> ConnectionWatcher {
        ConnectionWatcher(self.state.clone())
    }

    pub(super) fn connection_state(&self) -> ConnectionState {
        *self.state.borrow()
    }

    /// Waits until the session is connected. Fails if the session has ended.
    pub(super) async fn wait_until_connected(&self) -> Result<(), RequestError> {
        let mut state = self.state.clone();
        // A request can fail just before the state changes, so this also asks the connection.
        let is_settled = |state: &ConnectionState| match state {
            ConnectionState::Connected => {
                self.connection().client.state() == zk::SessionState::SyncConnected
            }
            state => *state == ConnectionState::SessionEnded,
        };
        match state.wait_for(is_settled).await.as_deref() {
            Ok(ConnectionState::Connected) => Ok(()),
            _ => Err(RequestError::SessionEnded),
        }
    }

    fn connection(&self) -> Arc<Connection> {
        self.connection.lock().clone()
    }

    /// Creates an ephemeral sequential node. Returns its full path, including the sequence number.
    pub(super) fn create<'a>(
        &'a self,
        prefix: &'a str,
        data: &'a [u8],
    ) -> RequestFuture<'a, (String, NodeStat)> {
        let options = zk::CreateMode::EphemeralSequential.with_acls(self.acls);
        send(async move {
            let (stat, sequence) = self.connection().client.create(prefix, data, &options).await?;
            Ok((format!("{prefix}{sequence}"), stat.into()))
        })
    }

    /// Creates a container node, which the servers eventually remove after its last child is
    /// deleted.
    pub(super) fn create_container<'a>(&'a self, path: &'a str) -> RequestFuture<'a, NodeStat> {
        let options = zk::CreateMode::Container.with_acls(self.acls);
        send(
            async move { Ok(self.connection().client.create(path, b"", &options).await?.0.into()) },
        )
    }

    /// Atomically deletes and recreates an empty node, which resets its sequence counter. The new
    /// node is persistent, because other libraries assume that a lock directory never disappears
    /// once they have seen it.
    pub(super) async fn recreate_node(&self, path: &str) -> Result<(), RequestError> {
        let connection = self.connection();
        let mut multi = connection.client.new_multi_writer();
        multi.add_delete(path, None)?;
        multi.add_create(path, b"", &zk::CreateMode::Persistent.with_acls(self.acls))?;
        multi.commit().await.map_err(zk::Error::from)?;
        Ok(())
    }

    pub(super) fn delete<'a>(&'a self, path: &'a str) -> RequestFuture<'a, ()> {
        send(async { self.connection().client.delete(path, None).await })
    }

    pub(super) fn list<'a>(&'a self, path: &'a str) -> RequestFuture<'a, Vec<String>> {
        send(async { self.connection().client.list_children(path).await })
    }

    pub(super) fn exists<'a>(&'a self, path: &'a str) -> RequestFuture<'a, Option<NodeStat>> {
        send(async { Ok(self.connection().client.check_stat(path).await?.map(NodeStat::from)) })
    }

    /// Sets a watch on a node. Returns whether the node exists, and the watch.
    pub(super) fn watch<'a>(&'a self, path: &'a str) -> RequestFuture<'a, (bool, NodeWatch)> {
        send(async {
            let connection = self.connection();
            let (stat, watcher) = connection.client.check_and_watch_stat(path).await?;
            Ok((stat.is_some(), connection.wrap_watch(watcher)))
        })
    }

    pub(super) fn read<'a>(&'a self, path: &'a str) -> RequestFuture<'a, (Vec<u8>, NodeStat)> {
        send(async {
            let (data, stat) = self.connection().client.get_data(path).await?;
            Ok((data, stat.into()))
        })
    }

    /// Returns the ensemble's configuration. It is empty on a standalone server, or if it is hidden.
    pub(super) async fn read_config(&self) -> Result<String, RequestError> {
        self.wait_until_connected().await?;
        match self.connection().client.get_config().await {
            Err(zk::Error::NoAuth | zk::Error::NoNode) => Ok(String::new()),
            reply => Ok(String::from_utf8_lossy(&reply?.0).into_owned()),
        }
    }

    /// Makes the connected server catch up with the leader. The leader replies without consulting a
    /// quorum, so success doesn't prove that the session is alive.
    pub(super) fn sync<'a>(&'a self, path: &'a str) -> RequestFuture<'a, ()> {
        send(async { self.connection().client.sync(path).await })
    }

    /// Sends a transaction that succeeds only if all these nodes exist. If a check fails, the error
    /// includes the index of its path.
    pub(super) async fn check_nodes_exist(&self, paths: &[&str]) -> Result<(), TransactionError> {
        let checks = Vec::from_iter(paths.iter().map(|path| Operation::Check(path)));
        self.commit(&checks).await.map(drop)
    }

    /// Sends a transaction, and returns the path and the stat of each [`Operation::Create`]. Older
    /// servers return a stat without an owner (ZOOKEEPER-4026).
    pub(super) async fn commit(
        &self,
        operations: &[Operation<'_>],
    ) -> Result<Vec<(String, NodeStat)>, TransactionError> {
        let connection = self.connection();
        let mut multi = connection.client.new_multi_writer();
        let container = zk::CreateMode::Container.with_acls(self.acls);
        let node = zk::CreateMode::EphemeralSequential.with_acls(self.acls);
        let added = operations.iter().try_for_each(|operation| match operation {
            Operation::Check(path) => multi.add_check_version(path, -1),
            Operation::Create(prefix, data) => multi.add_create(prefix, data, &node),
            Operation::CreateContainer(path) => multi.add_create(path, b"", &container),
            Operation::Delete(path) => multi.add_delete(path, None),
        });
        added.map_err(|error| (None, RequestError::from(error)))?;
        let results = multi.commit().await.map_err(|error| match error {
            zk::MultiWriteError::RequestFailed { source } => (None, source.into()),
            zk::MultiWriteError::OperationFailed { index, source } => (Some(index), source.into()),
        })?;
        let created = operations.iter().zip(results).filter_map(|pair| match pair {
            (Operation::Create(..), zk::MultiWriteResult::Create { path, stat }) => {
                Some((path, stat.into()))
            }
            _ => None,
        });
        Ok(created.collect())
    }

    /// Returns how many of these paths fit into one request. The first always does.
    pub(super) fn count_fitting<'a>(&self, paths: impl Iterator<Item = &'a str>) -> usize {
        let (chroot_len, mut bytes) = (self.connection().client.path().len(), 0);
        let fits = |path: &&str| {
            bytes += chroot_len + path.len();
            bytes <= MAX_PATH_BYTES
        };
        paths.take(MAX_PATHS).take_while(fits).count().max(1)
    }

    /// Calls `request` for as few parts of `paths` as possible, and joins the results.
    pub(super) async fn in_parts<'a, T, F: Future<Output = Result<Vec<T>, RequestError>>>(
        &self,
        mut paths: &'a [String],
        request: impl Fn(&'a [String]) -> F,
    ) -> Result<Vec<T>, RequestError> {
        let mut requests = Vec::new();
        while !paths.is_empty() {
            let (part, rest) = paths.split_at(self.count_fitting(paths.iter().map(String::as_str)));
            requests.push(request(part));
            paths = rest;
        }
        Ok(try_join_all(requests).await?.into_iter().flatten().collect())
    }

    /// Reads the nodes in one request.
    pub(super) async fn read_all(&self, nodes: &[String]) -> Result<Vec<NodeRead>, RequestError> {
        Ok(self.list_all(&[""; 0], nodes).await?.1)
    }

    /// Lists the directories and reads the nodes in one request.
    pub(super) async fn list_all(
        &self,
        directories: &[impl AsRef<str>],
        nodes: &[String],
    ) -> Result<(Vec<Listing>, Vec<NodeRead>), RequestError> {
        let connection = self.connection();
        let mut multi = connection.client.new_multi_reader();
        directories.iter().try_for_each(|path| multi.add_get_children(path.as_ref()))?;
        nodes.iter().try_for_each(|path| multi.add_get_data(path))?;
        let to_error = |result| match result {
            zk::MultiReadResult::Error { err } => err.into(),
            other => RequestError::Unexpected(format!("{other:?}")),
        };
        let mut results = multi.commit().await?.into_iter();
        let listings = results.by_ref().take(directories.len()).map(|result| match result {
            zk::MultiReadResult::Children { children } => Ok(children),
            other => Err(to_error(other)),
        });
        let listings = listings.collect();
        let reads = results.map(|result| match result {
            zk::MultiReadResult::Data { data, stat } => Ok((data, stat.into())),
            other => Err(to_error(other)),
        });
        Ok((listings, reads.collect()))
    }
}

/// Polls a request once, which sends it. So requests reach the server in the order of their calls.
fn send<'a, T: Send + 'a>(
    request: impl Future<Output = Result<T, zk::Error>> + Send + 'a,
) -> RequestFuture<'a, T> {
    let mut request = request.map(|result| Ok(result?)).boxed();
    match request.as_mut().now_or_never() {
        Some(result) => std::future::ready(result).boxed(),
        None => request,
    }
}

impl From<zk::Error> for RequestError {
    fn from(error: zk::Error) -> Self {
        use zk::Error as E;
        match error {
            E::NoNode => RequestError::NoNode,
            E::NodeExists => RequestError::NodeExists,
            E::NotEmpty => RequestError::NotEmpty,
            E::NoAuth => RequestError::NoAuth,
            E::NoChildrenForEphemerals => RequestError::EphemeralParent,
            E::ConnectionLoss | E::SessionMoved => RequestError::ReplyLost,
            E::SessionExpired | E::ClientClosed => RequestError::SessionEnded,
            // The server reports `InvalidAcl` if an unauthenticated client uses the "creator" ACL.
            E::AuthFailed | E::InvalidAcl => RequestError::AuthFailed,
            E::Unimplemented => RequestError::Unimplemented,
            E::BadArguments(what) => {
                RequestError::Invalid(format!("ZooKeeper rejected the request: {what}"))
            }
            E::NoHosts => RequestError::Unreachable("connecting failed".to_owned()),
            E::Timeout => RequestError::Unreachable(error.to_string()),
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
