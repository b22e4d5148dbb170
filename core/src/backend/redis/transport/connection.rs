//! A connection without a thread of its own: the thread that makes a request also writes it.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ConnectionAddr, Pipeline, RedisResult, Value};
use tokio::runtime::Handle;
use tokio::task::unconstrained;

use super::connector::Connector;
use super::unix::readers::Readers;
use super::unix::shared_socket::SharedSocket;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::replies;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::backend::redis::topology::sentinel::Sentinels;
use crate::runtime::clock::{Instant, with_timeout};

/// The maximum number of requests in the write queue. Further requests wait for room, in order.
const MAX_QUEUED_REQUESTS: usize = 4096;
/// A connection counts as dead if it stays silent this long after a request that timed out. This is
/// longer than any normal round trip, because requests with a short ttl time out early.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(250);
/// A request that is dropped sooner than this may not have been written yet. So its missing reply
/// says nothing about the connection.
const MAX_WRITE_DELAY: Duration = Duration::from_millis(10);
/// After this long without a request, the connection may have no reader that would notice a
/// disconnect.
const IDLE_THRESHOLD: Duration = Duration::from_millis(50);
/// How long the connection to a silent primary is kept while no sentinel replies. Reconnecting
/// wouldn't help, because it needs a sentinel.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to one server. After it is replaced, its requests in flight keep it alive.
pub(crate) struct Connection {
    requests: MultiplexedConnection,
    /// Writes the queued requests and delivers the replies. `None` means that the connection is
    /// closed.
    driver: Mutex<Option<Driver>>,
    shared_socket: Arc<SharedSocket>,
    pub(crate) readers: Readers,
    /// The runtime that opened the connection.
    runtime: Handle,
    /// A task is waiting until the socket accepts more bytes.
    is_congested: AtomicBool,
    is_broken: AtomicBool,
    /// The time of the last request, in nanoseconds of [`Instant`].
    last_used: AtomicU64,
    /// The first request that timed out: its send time, and the number of arrivals at that time.
    first_timeout: Mutex<Option<(Instant, u64)>>,
    is_suspect: AtomicBool,
    address: ConnectionAddr,
    /// The number of replicas that followed a primary of Sentinel when the connection opened.
    replicas: AtomicUsize,
}

type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Connection {
    pub(crate) async fn open(
        endpoint: &Endpoint,
        connector: &Connector,
    ) -> Result<Arc<Self>, RequestError> {
        let address = endpoint.address().await?;
        let stream = connector.open(&address).await?;
        let (shared_socket, certificate_error, plain) =
            (stream.shared_socket(), stream.certificate_error(), stream.is_plain_tcp());
        // The callers of the backend set the timeout of each request.
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(MAX_QUEUED_REQUESTS);
        let (requests, driver) =
            MultiplexedConnection::new_with_config(connector.settings(), stream, config)
                .await
                .map_err(|error| match certificate_error.get() {
                    Some(certificate_error) => certificate_error.clone(),
                    None if plain && error.is_connection_dropped() => {
                        RequestError::ClosedByServer(error)
                    }
                    None => RequestError::Redis(error),
                })?;
        shared_socket.start_sharing();
        let connection = Arc::new(Connection {
            requests,
            // Callers poll the driver, so tokio's budget for their tasks must not limit it.
            driver: Mutex::new(Some(Box::pin(unconstrained(driver)))),
            shared_socket,
            readers: Readers::default(),
            runtime: Handle::current(),
            is_congested: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            last_used: AtomicU64::new(Instant::now().as_nanos()),
            first_timeout: Mutex::new(None),
            is_suspect: AtomicBool::new(false),
            address,
            replicas: AtomicUsize::new(0),
        });
        if matches!(endpoint, Endpoint::Primary(_)) {
            connection.replicas.store(connection.check_role().await?, Ordering::Relaxed);
        }
        Ok(connection)
    }

    /// Sends one command. A server error is returned as a value.
    pub(crate) async fn send(self: &Arc<Self>, command: &Cmd) -> RedisResult<Value> {
        self.await_reply(self.requests.clone().send_packed_command(command)).await
    }

    /// Sends several commands at once. Each reply is a value, even a server error.
    pub(crate) async fn send_all(self: &Arc<Self>, commands: &Pipeline) -> RedisResult<Vec<Value>> {
        let count = commands.len();
        self.await_reply(self.requests.clone().send_packed_commands(commands, 0, count)).await
    }

    /// Waits for the reply to a request. The polling thread writes the request.
    async fn await_reply<T>(
        self: &Arc<Self>,
        request: impl Future<Output = RedisResult<T>>,
    ) -> RedisResult<T> {
        let guard = InFlightGuard::new(self);
        let mut request = pin!(request);
        let mut registration = None;
        let reply = poll_fn(|cx| {
            let mut polled = request.as_mut().poll(cx);
            if polled.is_pending() {
                let was_sent = registration.is_some();
                self.readers.register(self, &mut registration);
                // Each poll drives the connection, because the request may have waited for room in
                // the queue. A blocked runtime wakes its callers before its reader. So a caller
                // reads before it times out, because the reply may have arrived long ago.
                self.drive(was_sent);
                if was_sent {
                    polled = request.as_mut().poll(cx);
                }
            }
            polled
        });
        let reply = reply.await;
        guard.complete(&reply);
        reply
    }

    /// Writes the queued requests and reads the replies. `readable` says that something may have
    /// arrived. Returns false if the connection is closed.
    pub(crate) fn drive(self: &Arc<Self>, readable: bool) -> bool {
        let mut driver = self.driver.lock().unwrap_or_else(PoisonError::into_inner);
        // The driver is taken out for the poll. If it panics, the connection closes and never polls
        // it again.
        let Some(mut future) = driver.take() else {
            self.mark_broken();
            return false;
        };
        if readable {
            self.shared_socket.mark_readable();
        }
        // The driver needs no waker, because each request and each reader drives it.
        if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.mark_broken();
            return false;
        }
        *driver = Some(future);
        if self.shared_socket.take_congested() && !self.is_congested.swap(true, Ordering::AcqRel) {
            let connection = self.clone();
            drop(self.runtime.spawn(async move {
                connection.shared_socket.writable().await;
                // This comes before the write. If the socket is full again, `drive` must start
                // another task.
                connection.is_congested.store(false, Ordering::Release);
                connection.drive(false);
            }));
        }
        true
    }

    /// Returns the socket, for readers.
    pub(crate) fn shared_socket(&self) -> &SharedSocket {
        &self.shared_socket
    }

    /// Makes sure that no new request uses this connection.
    pub(crate) fn mark_broken(&self) {
        self.is_broken.store(true, Ordering::Release);
    }

    /// Returns true if the sentinels still name this server as the primary.
    ///
    /// If the sentinels are silent or disagree, the server must still have its replicas, because a
    /// failover takes them away. While the server is silent too, this queries the sentinels again
    /// after each `limit`.
    pub(crate) async fn is_primary(
        self: &Arc<Self>,
        sentinels: &Sentinels,
        limit: Duration,
    ) -> bool {
        let needed = self.replicas.load(Ordering::Relaxed).max(1);
        let (mut role, deadline) = (pin!(self.check_role()), Instant::now().plus(STALL_TIMEOUT));
        while Instant::now() < deadline {
            if let Ok(primary) = sentinels.primary_without_delay().await {
                return primary == self.address;
            }
            if let Some(role) = with_timeout(limit, role.as_mut()).await {
                return role.is_ok_and(|replicas| replicas >= needed);
            }
        }
        false
    }

    /// Returns the number of replicas, or fails if the server is not a primary. The sentinels may
    /// name an old or a future primary.
    async fn check_role(self: &Arc<Self>) -> Result<usize, RequestError> {
        let fields = match self.send(&redis::cmd("ROLE")).await? {
            Value::Array(fields) => fields,
            // If the user may not call ROLE, the first write reveals a replica.
            Value::ServerError(_) => return Ok(0),
            _ => Vec::new(),
        };
        match fields.first().and_then(replies::bytes) {
            Some(b"master") => Ok(fields.get(2).and_then(Value::as_sequence).map_or(0, <[_]>::len)),
            _ => Err(RequestError::Sentinel {
                is_auth_failure: false,
                text: "the server that the sentinels name is not the primary (yet)".into(),
            }),
        }
    }

    /// Returns true if the next request may use this connection.
    pub(crate) fn is_usable(self: &Arc<Self>) -> bool {
        let now = Instant::now();
        let last = Instant::from_nanos(self.last_used.swap(now.as_nanos(), Ordering::Relaxed));
        let is_trusted = !self.is_suspect.load(Ordering::Acquire);
        if !is_trusted || last.until(now) > IDLE_THRESHOLD {
            self.drive(true);
        }
        !self.is_broken.load(Ordering::Acquire) && (is_trusted || !self.has_gone_silent())
    }

    /// Returns true if the server has been silent since a request timed out.
    fn has_gone_silent(&self) -> bool {
        let mut first_timeout = self.first_timeout();
        match *first_timeout {
            Some((sent, arrivals)) if arrivals == self.shared_socket.arrivals() => {
                sent.until(Instant::now()) >= SILENCE_TIMEOUT
            }
            _ => {
                *first_timeout = None;
                self.is_suspect.store(false, Ordering::Release);
                false
            }
        }
    }

    fn first_timeout(&self) -> MutexGuard<'_, Option<(Instant, u64)>> {
        self.first_timeout.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guards a request in flight. If the request is dropped without a reply, its connection becomes
/// suspect. So a network that drops all packets costs only the timeout of one request.
struct InFlightGuard<'a> {
    connection: &'a Connection,
    sent_at: Instant,
    arrivals: u64,
    is_complete: bool,
}

impl<'a> InFlightGuard<'a> {
    fn new(connection: &'a Connection) -> Self {
        let arrivals = connection.shared_socket.arrivals();
        InFlightGuard { connection, sent_at: Instant::now(), arrivals, is_complete: false }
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
        let silent = self.arrivals == self.connection.shared_socket.arrivals();
        if !self.is_complete && silent && self.sent_at.until(Instant::now()) >= MAX_WRITE_DELAY {
            let mut first_timeout = self.connection.first_timeout();
            if first_timeout.is_none_or(|(_, arrivals)| arrivals != self.arrivals) {
                *first_timeout = Some((self.sent_at, self.arrivals));
            }
            self.connection.is_suspect.store(true, Ordering::Release);
        }
    }
}
