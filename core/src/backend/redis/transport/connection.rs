//! A connection for requests, which notices when its server has gone silent.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, Pipeline, PushInfo, RedisConnectionInfo,
    RedisError, RedisResult, Value,
};
use tokio::sync::mpsc::UnboundedSender;

use super::connector::Connector;
use super::socket::{Socket, SocketState};
use super::system::DirectDriver;
use crate::backend::redis::error::{Redirection, RequestError};
use crate::backend::redis::repairs::Repairs;
use crate::backend::redis::replication::SharedWait;
use crate::backend::redis::replies::is_not_primary;
use crate::backend::redis::runs::Primary;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::backend::redis::topology::sentinel::{PRIMARY_CACHE_TTL, Sentinels};
use crate::mutex::Mutex;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::task::{OwnedTask, spawn};

/// The maximum number of requests in the write queue. Further requests wait for room, in order.
const MAX_QUEUED_REQUESTS: usize = 4096;
/// A connection is considered dead if nothing arrives for this long after a timed-out request was
/// sent. A timeout alone isn't proof, because requests for locks with a short ttl time out very
/// early.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time that a request may take to reach the socket. If it is cancelled sooner, it may never
/// have been sent, so the missing reply doesn't suggest a dead connection.
const MAX_WRITE_DELAY: Duration = Duration::from_millis(10);
/// The idle time after which a connection is checked for a disconnect before reuse. An idle
/// connection may have no reader that would notice one.
const IDLE_CHECK_THRESHOLD: Duration = Duration::from_millis(50);
/// The time for which a connection is kept while neither the primary nor any sentinel replies.
/// Reconnecting wouldn't help, because only a sentinel can supply the address.
const SENTINEL_OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to one server. If a new connection replaces it, it stays open until its pending
/// requests finish.
pub(crate) struct Connection {
    requests: MultiplexedConnection,
    driver: Driver,
    state: Arc<SocketState>,
    /// The time of the last request, in nanoseconds of [`Instant`].
    last_used: AtomicU64,
    /// The send time of the earliest request that timed out, and the socket's `read_count` at that
    /// time.
    first_timed_out_request: Mutex<Option<(Instant, u64)>>,
    is_suspect: AtomicBool,
    /// The socket's `read_count` at the last request, and the time of the first request that was
    /// sent at that count, in nanoseconds of [`Instant`].
    unanswered: (AtomicU64, AtomicU64),
    /// The silence after which a request counts as timed out, although its caller still waits. It is
    /// just below the retry interval, so that the next attempt gets a new connection.
    overdue_after: Duration,
    address: ConnectionAddr,
    /// The primary's replica count when the connection was opened. It is set only with Sentinel.
    initial_replica_count: AtomicUsize,
    pub(in crate::backend::redis) shared_wait: SharedWait,
    pub(in crate::backend::redis) repairs: Repairs,
    /// The server's run, once a request has asked for it.
    primary: Mutex<Option<Arc<Primary>>>,
    is_watched: AtomicBool,
}

/// Polls the I/O future of the `redis` crate, which writes queued requests and delivers replies.
enum Driver {
    /// The callers poll it, which saves a thread switch.
    Direct(Arc<DirectDriver>),
    /// A task polls it, because the socket has no descriptor that callers could watch.
    Task { _task: OwnedTask },
}

/// Marks a socket as broken and closed when it is dropped.
struct BreakOnDrop(Arc<SocketState>);

impl Drop for BreakOnDrop {
    fn drop(&mut self) {
        self.0.is_broken.store(true, Ordering::Release);
        self.0.closed.cancel();
    }
}

impl Connection {
    pub(crate) async fn open(
        endpoint: &Endpoint,
        connector: &Connector,
    ) -> Result<Arc<Self>, RequestError> {
        let address = endpoint.address().await?;
        let opening = Box::pin(Self::open_at(address.clone(), endpoint, connector));
        let Endpoint::Primary(sentinels) = endpoint else { return opening.await };
        // A silent old primary must not hide its successor for a whole connect timeout.
        tokio::select! {
            biased;
            opened = opening => opened,
            error = sentinels.poll_until_replaced(&address) => Err(error),
        }
    }

    async fn open_at(
        address: ConnectionAddr,
        endpoint: &Endpoint,
        connector: &Connector,
    ) -> Result<Arc<Self>, RequestError> {
        let mut stream = connector.open(&address).await?;
        let (state, plain) = (stream.state(), stream.is_plain_tcp());
        let explain = |error: RedisError| match state.certificate_error.get() {
            Some(certificate_error) => certificate_error.clone(),
            None if plain && error.is_connection_dropped() => RequestError::ClosedByServer(error),
            None => RequestError::Redis(error),
        };
        // The driver would hide the server's replies to AUTH and SELECT, so that a full or busy
        // server looked like a wrong URL. It only sends HELLO, whose reply it keeps.
        let settings = connector.settings();
        let database = settings.db();
        let settings = if settings.protocol().supports_resp3() {
            settings.set_db(0)
        } else {
            stream.log_in(&settings).await.map_err(explain)?;
            RedisConnectionInfo::default()
        };
        let connection =
            Self::start(stream, settings, None, address, connector).await.map_err(explain)?;
        // Any reply shows that the server speaks the protocol and accepts the client's certificate.
        let first = if database == 0 {
            redis::cmd("PING")
        } else {
            redis::cmd("SELECT").arg(database).clone()
        };
        let reply = connection.send(&first).await.map_err(explain)?;
        match reply.extract_error().map_err(RequestError::from) {
            Err(error) if error.is_connection_rejected() => return Err(error),
            Err(error)
                if error.demands_login()
                    && let Some(login) = &connector.with_login =>
            {
                let address = connection.address.clone();
                return Box::pin(Self::open_at(address, endpoint, login)).await;
            }
            Err(error) if database != 0 => return Err(error.for_select()),
            _ => {}
        }
        if matches!(endpoint, Endpoint::Primary(_)) {
            connection
                .initial_replica_count
                .store(connection.check_role().await?, Ordering::Relaxed);
        }
        Ok(connection)
    }

    /// Hands a socket to the driver. With RESP3, `messages` gets what the server sends unasked.
    pub(crate) async fn start(
        stream: Socket,
        settings: RedisConnectionInfo,
        messages: Option<UnboundedSender<PushInfo>>,
        address: ConnectionAddr,
        connector: &Connector,
    ) -> RedisResult<Arc<Self>> {
        // Messages need a reader while no caller waits.
        let shared_socket = stream.shared_socket().filter(|_| messages.is_none());
        let state = stream.state();
        // Disable the driver's timeouts, because the backend's callers apply their own.
        let mut config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(MAX_QUEUED_REQUESTS);
        if let Some(messages) = messages {
            config = config.set_push_sender(messages);
        }
        // Some proxies close the connection when they get CLIENT SETINFO.
        let (requests, io_future) = MultiplexedConnection::new_with_config(
            &settings.set_skip_set_lib_name(),
            stream,
            config,
        )
        .await?;
        let io_future = {
            // The guard also marks the connection as broken if the future panics.
            let guard = BreakOnDrop(state.clone());
            async move {
                io_future.await;
                drop(guard);
            }
        };
        let driver = match shared_socket {
            Some(socket) => Driver::Direct(DirectDriver::new(socket, io_future)),
            None => Driver::Task { _task: OwnedTask::spawn(io_future) },
        };
        Ok(Arc::new(Connection {
            requests,
            driver,
            state,
            last_used: AtomicU64::new(Instant::now().as_nanos()),
            first_timed_out_request: Mutex::new(None),
            is_suspect: AtomicBool::new(false),
            unanswered: (AtomicU64::new(u64::MAX), AtomicU64::new(0)),
            overdue_after: (connector.retry_interval * 9 / 10).max(SILENCE_TIMEOUT),
            address,
            initial_replica_count: AtomicUsize::new(0),
            shared_wait: SharedWait::default(),
            repairs: Repairs::default(),
            primary: Mutex::default(),
            is_watched: AtomicBool::new(false),
        }))
    }

    /// Sends one command. A server error is returned as a value.
    pub(crate) async fn send(&self, command: &Cmd) -> RedisResult<Value> {
        self.await_reply(self.requests.clone().send_packed_command(command)).await
    }

    /// Sends several commands at once. Each reply is a value, even a server error.
    pub(crate) async fn send_all(&self, commands: &Pipeline) -> RedisResult<Vec<Value>> {
        let count = commands.len();
        self.await_reply(self.requests.clone().send_packed_commands(commands, 0, count)).await
    }

    /// Sends a command whose missing reply doesn't make the requests wait for a new connection.
    pub(crate) async fn send_probe(&self, command: &Cmd) -> RedisResult<Value> {
        self.drive(self.requests.clone().send_packed_command(command)).await
    }

    /// Waits for a request on another connection to this server. Its timeout also counts for this
    /// connection, so that a retry doesn't have to discover the same outage again.
    pub(crate) async fn share_timeout<T>(&self, request: impl Future<Output = T>) -> T {
        let (sent_at, read_count) = (Instant::now(), self.read_count());
        let mut guard = InFlightGuard { connection: self, sent_at, read_count, is_complete: false };
        let reply = request.await;
        guard.is_complete = true;
        drop(guard);
        reply
    }

    /// Returns a number that rises whenever data arrives.
    pub(crate) fn read_count(&self) -> u64 {
        self.state.read_count()
    }

    async fn await_reply<T>(
        &self,
        request: impl Future<Output = RedisResult<T>>,
    ) -> RedisResult<T> {
        let guard = InFlightGuard::new(self);
        let reply = self.drive(request).await;
        guard.complete(&reply);
        reply
    }

    async fn drive<T>(&self, request: impl Future<Output = RedisResult<T>>) -> RedisResult<T> {
        // The driver never fails a request that enters its queue just as the connection closes.
        let closed = || Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
        let request = pin!(request);
        let request = self.state.closed.run_until_cancelled(request);
        let request = pin!(request.map(|reply| reply.unwrap_or_else(closed)));
        match &self.driver {
            Driver::Direct(driver) => driver.run(request).await,
            Driver::Task { .. } => request.await,
        }
    }

    pub(crate) fn address(&self) -> &ConnectionAddr {
        &self.address
    }

    pub(in crate::backend::redis) fn primary(&self) -> Option<Arc<Primary>> {
        self.primary.lock().clone()
    }

    pub(in crate::backend::redis) fn set_primary(&self, primary: Option<Arc<Primary>>) {
        *self.primary.lock() = primary;
    }

    /// Runs a task when the connection breaks or is dropped. Only the first call counts.
    pub(crate) fn on_end<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce() -> F) {
        if self.is_watched.load(Ordering::Relaxed) || self.is_watched.swap(true, Ordering::Relaxed)
        {
            return;
        }
        let (closed, task) = (self.state.closed.clone(), task());
        let driver = match &self.driver {
            Driver::Direct(driver) => Some(Arc::downgrade(driver)),
            Driver::Task { .. } => None,
        };
        spawn(async move {
            if let Some(driver) = driver {
                closed.run_until_cancelled(DirectDriver::read_until_closed(driver)).await;
            }
            closed.cancelled().await;
            task.await;
        });
    }

    /// Takes note of an error with which this connection's server has replied.
    pub(crate) fn observe_rejection(&self, error: &RequestError) {
        // The server is now a replica, so reconnect. The new connection resolves the endpoint
        // again, which also follows a changed DNS name or load balancer.
        if error.is_rejected_by_replica() {
            self.mark_broken();
        }
        // The node may have become a replica, and would begin a new run with its next promotion.
        if matches!(error.redirection(), Some(Redirection::Moved(..))) {
            self.set_primary(None);
        }
    }

    /// Makes sure that no new request uses this connection.
    pub(crate) fn mark_broken(&self) {
        self.state.is_broken.store(true, Ordering::Release);
    }

    /// Returns true if the sentinels still name this server as the primary.
    ///
    /// If the sentinels don't reply or disagree, this asks the server instead. It counts as the
    /// primary only if it still has all its replicas, because a failover would have promoted one of
    /// them. While the server doesn't reply either, this keeps asking the sentinels.
    pub(crate) async fn is_primary(&self, sentinels: &Sentinels) -> bool {
        let needed = self.initial_replica_count.load(Ordering::Relaxed).max(1);
        let (mut role, deadline) =
            (pin!(self.check_role()), Instant::now().plus(SENTINEL_OUTAGE_TIMEOUT));
        while Instant::now() < deadline {
            if let Ok(primary) = sentinels.confirm_primary().await {
                return primary == self.address;
            }
            if let Some(role) = with_timeout(PRIMARY_CACHE_TTL, role.as_mut()).await {
                return role.is_ok_and(|it| it >= needed) && !sentinels.has_replaced(&self.address);
            }
        }
        false
    }

    /// Returns the server's replica count, or fails if the server isn't a primary. During a
    /// failover, the sentinels may report a server that is no longer, or not yet, the primary.
    async fn check_role(&self) -> Result<usize, RequestError> {
        let role = self.send(&redis::cmd("ROLE")).await?;
        if is_not_primary(&role) {
            return Err(RequestError::Sentinel {
                is_auth_failure: false,
                text: "the server that the sentinels name is not the primary (yet)".into(),
            });
        }
        // The user may lack permission for ROLE. A replica is then detected when it rejects the
        // first write.
        let replicas = role.as_sequence().and_then(|fields| fields.get(2)?.as_sequence());
        Ok(replicas.map_or(0, <[_]>::len))
    }

    /// Returns true if the next request may use this connection.
    pub(crate) fn is_usable(&self) -> bool {
        let now = Instant::now();
        let last = Instant::from_nanos(self.last_used.swap(now.as_nanos(), Ordering::Relaxed));
        let is_trusted = !self.is_suspect.load(Ordering::Acquire) && !self.is_overdue(now);
        if let Driver::Direct(driver) = &self.driver
            && (!is_trusted || last.until(now) > IDLE_CHECK_THRESHOLD)
        {
            driver.drive(true);
        }
        !self.is_broken() && (is_trusted || !self.has_gone_silent() && !self.is_overdue(now))
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.state.is_broken.load(Ordering::Acquire)
    }

    /// Returns true if nothing has arrived for `overdue_after` since a request was sent.
    fn is_overdue(&self, now: Instant) -> bool {
        let (read_count, since) = &self.unanswered;
        read_count.load(Ordering::Acquire) == self.state.read_count()
            && Instant::from_nanos(since.load(Ordering::Relaxed)).until(now) >= self.overdue_after
    }

    /// Returns true if nothing has arrived for `SILENCE_TIMEOUT` since a timed-out request was
    /// sent.
    fn has_gone_silent(&self) -> bool {
        let mut first_timed_out_request = self.first_timed_out_request.lock();
        match *first_timed_out_request {
            Some((sent, read_count)) if read_count == self.state.read_count() => {
                sent.until(Instant::now()) >= SILENCE_TIMEOUT
            }
            _ => {
                *first_timed_out_request = None;
                self.is_suspect.store(false, Ordering::Release);
                false
            }
        }
    }
}

/// Marks the connection as suspect if a request is dropped without a reply. A later request can
/// then replace a dead connection instead of timing out too.
struct InFlightGuard<'a> {
    connection: &'a Connection,
    sent_at: Instant,
    read_count: u64,
    is_complete: bool,
}

impl<'a> InFlightGuard<'a> {
    fn new(connection: &'a Connection) -> Self {
        let (read_count, sent_at) = (connection.state.read_count(), Instant::now());
        let (last_read_count, since) = &connection.unanswered;
        if last_read_count.load(Ordering::Relaxed) != read_count {
            since.store(sent_at.as_nanos(), Ordering::Relaxed);
            last_read_count.store(read_count, Ordering::Release);
        }
        InFlightGuard { connection, sent_at, read_count, is_complete: false }
    }

    fn complete<T>(mut self, reply: &RedisResult<T>) {
        self.is_complete = true;
        if let Err(error) = reply
            && (error.is_io_error() || error.is_unrecoverable_error())
        {
            self.connection.mark_broken();
        }
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        let silent = self.read_count == self.connection.state.read_count();
        if !self.is_complete && silent && self.sent_at.until(Instant::now()) >= MAX_WRITE_DELAY {
            let mut first_timed_out_request = self.connection.first_timed_out_request.lock();
            // Timeouts differ, so an earlier request can time out after a later one.
            if first_timed_out_request.is_none_or(|(sent, read_count)| {
                read_count != self.read_count || self.sent_at < sent
            }) {
                *first_timed_out_request = Some((self.sent_at, self.read_count));
            }
            self.connection.is_suspect.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests;
