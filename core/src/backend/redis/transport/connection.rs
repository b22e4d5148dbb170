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

use super::dialer::Dialer;
use super::unix::readers::Readers;
use super::unix::shared_socket::Wire;
use crate::backend::redis::error::Fault;
use crate::backend::redis::replies;
use crate::backend::redis::topology::endpoint::Endpoint;
use crate::backend::redis::topology::sentinel::Sentinels;
use crate::runtime::clock::{Instant, with_timeout};

/// The maximum number of requests in the write queue. Further requests wait for room, in order.
const BUFFERED_REQUESTS: usize = 4096;
/// The silence after which a connection counts as dead, if a request on it has timed out. It is
/// longer than any normal round trip, because requests with a short ttl time out early.
const SILENCE: Duration = Duration::from_millis(250);
/// A request that was given up sooner than this may never have been written. Then the missing
/// answer proves nothing.
const SURELY_WRITTEN: Duration = Duration::from_millis(10);
/// After this long without a request, the connection may have no reader that would notice its end.
const IDLE: Duration = Duration::from_millis(50);
/// The time for which a silent primary keeps its connection while no sentinel answers. A new
/// connection would need a sentinel.
const LONGEST_STALL: Duration = Duration::from_secs(30);

/// One connection. Requests under way keep it alive after its replacement.
pub(crate) struct Connection {
    requests: MultiplexedConnection,
    /// Writes the queued requests and delivers the answers. `None` means that the connection has
    /// ended.
    driver: Mutex<Option<Driver>>,
    wire: Arc<Wire>,
    pub(crate) readers: Readers,
    /// The runtime that opened the connection.
    home: Handle,
    /// A task is waiting until the socket accepts more bytes.
    is_congested: AtomicBool,
    broken: AtomicBool,
    /// The time of the last request, in nanoseconds of [`Instant`].
    used: AtomicU64,
    /// The first request that timed out: its send time, and the number of arrivals at that time.
    given_up: Mutex<Option<(Instant, u64)>>,
    doubtful: AtomicBool,
    address: ConnectionAddr,
    /// The number of replicas that followed a primary of Sentinel when the connection opened.
    replicas: AtomicUsize,
}

type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Connection {
    pub(crate) async fn open(endpoint: &Endpoint, dialer: &Dialer) -> Result<Arc<Self>, Fault> {
        let address = endpoint.address().await?;
        let socket = dialer.open(&address).await?;
        let (wire, refusal, plain) = (socket.wire(), socket.refusal(), socket.is_plain_tcp());
        // The core sets the time limit of each request.
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None)
            .set_pipeline_buffer_size(BUFFERED_REQUESTS);
        let (requests, driver) =
            MultiplexedConnection::new_with_config(dialer.settings(), socket, config)
                .await
                .map_err(|error| match refusal.get() {
                    Some(refusal) => refusal.clone(),
                    None if plain && error.is_connection_dropped() => Fault::HungUp(error),
                    None => Fault::Redis(error),
                })?;
        wire.share();
        let connection = Arc::new(Connection {
            requests,
            // Callers poll the driver, so tokio's budget for their tasks must not limit it.
            driver: Mutex::new(Some(Box::pin(unconstrained(driver)))),
            wire,
            readers: Readers::default(),
            home: Handle::current(),
            is_congested: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            used: AtomicU64::new(Instant::now().as_nanos()),
            given_up: Mutex::new(None),
            doubtful: AtomicBool::new(false),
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
        self.answer(self.requests.clone().send_packed_command(command)).await
    }

    /// Sends several commands at once. Each reply is a value, even a server error.
    pub(crate) async fn send_all(self: &Arc<Self>, commands: &Pipeline) -> RedisResult<Vec<Value>> {
        let count = commands.len();
        self.answer(self.requests.clone().send_packed_commands(commands, 0, count)).await
    }

    /// Waits for the answer to a request. The polling thread writes the request.
    async fn answer<T>(
        self: &Arc<Self>,
        request: impl Future<Output = RedisResult<T>>,
    ) -> RedisResult<T> {
        let sent = Sent::on(self);
        let mut request = pin!(request);
        let mut waiting = None;
        let answer = poll_fn(|cx| {
            let mut polled = request.as_mut().poll(cx);
            if polled.is_pending() {
                let was_sent = waiting.is_some();
                self.readers.wait(self, &mut waiting);
                // Each poll drives the connection, because the request may have waited for room in
                // the queue. A blocked runtime wakes its callers before its reader. So a caller
                // that is out of time reads first, because the answer may have arrived long ago.
                self.drive(was_sent);
                if was_sent {
                    polled = request.as_mut().poll(cx);
                }
            }
            polled
        });
        let answer = answer.await;
        sent.answered(&answer);
        answer
    }

    /// Writes the queued requests and reads the answers. `readable` says that something may have
    /// arrived. Returns false if the connection has ended.
    pub(crate) fn drive(self: &Arc<Self>, readable: bool) -> bool {
        let mut driver = self.driver.lock().unwrap_or_else(PoisonError::into_inner);
        // The driver is taken out for the poll. If it panics, the connection ends and never polls
        // it again.
        let Some(mut work) = driver.take() else {
            self.distrust();
            return false;
        };
        if readable {
            self.wire.may_be_readable();
        }
        // The driver needs no waker, because each request and each reader drives it.
        if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.distrust();
            return false;
        }
        *driver = Some(work);
        if self.wire.take_congested() && !self.is_congested.swap(true, Ordering::AcqRel) {
            let connection = self.clone();
            drop(self.home.spawn(async move {
                connection.wire.writable().await;
                // This comes before the write. If the socket is full again, `drive` must start
                // another task.
                connection.is_congested.store(false, Ordering::Release);
                connection.drive(false);
            }));
        }
        true
    }

    /// Returns the socket, for readers.
    pub(crate) fn wire(&self) -> &Wire {
        &self.wire
    }

    /// Makes sure that no new request uses this connection.
    pub(crate) fn distrust(&self) {
        self.broken.store(true, Ordering::Release);
    }

    /// Returns true if the sentinels still name this server.
    ///
    /// If the sentinels are silent or disagree, the server must show that it still has its replicas.
    /// A failover takes them away. While the server is silent too, the sentinels are asked again
    /// after each `limit`.
    pub(crate) async fn is_primary(
        self: &Arc<Self>,
        sentinels: &Sentinels,
        limit: Duration,
    ) -> bool {
        let needed = self.replicas.load(Ordering::Relaxed).max(1);
        let (mut role, end) = (pin!(self.check_role()), Instant::now().plus(LONGEST_STALL));
        while Instant::now() < end {
            if let Ok(named) = sentinels.primary_without_delay().await {
                return named == self.address;
            }
            if let Some(role) = with_timeout(limit, role.as_mut()).await {
                return role.is_ok_and(|replicas| replicas >= needed);
            }
        }
        false
    }

    /// Returns the number of replicas, or fails if the server is not a primary. The sentinels may
    /// name an old or a future primary.
    async fn check_role(self: &Arc<Self>) -> Result<usize, Fault> {
        let fields = match self.send(&redis::cmd("ROLE")).await? {
            Value::Array(fields) => fields,
            // If the user may not call ROLE, the first write reveals a replica.
            Value::ServerError(_) => return Ok(0),
            _ => Vec::new(),
        };
        match fields.first().and_then(replies::bytes) {
            Some(b"master") => Ok(fields.get(2).and_then(Value::as_sequence).map_or(0, <[_]>::len)),
            _ => Err(Fault::Sentinel {
                refused: false,
                text: "the server that the sentinels name is not the primary (yet)".into(),
            }),
        }
    }

    /// Returns true if the next request may use this connection.
    pub(crate) fn is_usable(self: &Arc<Self>) -> bool {
        let now = Instant::now();
        let last = Instant::from_nanos(self.used.swap(now.as_nanos(), Ordering::Relaxed));
        let trusted = !self.doubtful.load(Ordering::Acquire);
        if !trusted || last.until(now) > IDLE {
            self.drive(true);
        }
        !self.broken.load(Ordering::Acquire) && (trusted || !self.has_gone_silent())
    }

    /// Returns true if the server has been silent since a request timed out.
    fn has_gone_silent(&self) -> bool {
        let mut given_up = self.given_up();
        match *given_up {
            Some((sent, arrived)) if arrived == self.wire.arrivals() => {
                sent.until(Instant::now()) >= SILENCE
            }
            _ => {
                *given_up = None;
                self.doubtful.store(false, Ordering::Release);
                false
            }
        }
    }

    fn given_up(&self) -> MutexGuard<'_, Option<(Instant, u64)>> {
        self.given_up.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request under way. If it is dropped without an answer, its connection becomes doubtful. A
/// black hole in the network must not cost more than the time limit of one request.
struct Sent<'a> {
    connection: &'a Connection,
    at: Instant,
    arrivals: u64,
    answered: bool,
}

impl<'a> Sent<'a> {
    fn on(connection: &'a Connection) -> Self {
        let arrivals = connection.wire.arrivals();
        Sent { connection, at: Instant::now(), arrivals, answered: false }
    }

    fn answered<T>(mut self, reply: &RedisResult<T>) {
        self.answered = true;
        if let Err(error) = reply
            && (error.is_io_error() || error.is_unrecoverable_error())
        {
            self.connection.distrust();
        }
    }
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        let silent = self.arrivals == self.connection.wire.arrivals();
        if !self.answered && silent && self.at.until(Instant::now()) >= SURELY_WRITTEN {
            let mut given_up = self.connection.given_up();
            if given_up.is_none_or(|(_, arrivals)| arrivals != self.arrivals) {
                *given_up = Some((self.at, self.arrivals));
            }
            self.connection.doubtful.store(true, Ordering::Release);
        }
    }
}
