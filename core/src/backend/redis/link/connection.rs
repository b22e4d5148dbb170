//! A connection for requests, which tells [its machine](crate::protocol::link) about each of them.

use std::io;
use std::pin::pin;
use std::sync::Arc;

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
use crate::backend::redis::error::RequestError;
use crate::protocol::link::{Event, Moment, State};
use crate::runtime::task::{OwnedTask, spawn};

/// The maximum number of requests in the write queue. Further requests wait for room, in order.
const MAX_QUEUED_REQUESTS: usize = 4096;

/// The result of each command of a pipeline.
pub(crate) type Replies = Vec<Result<Value, RequestError>>;

/// A connection to one server. If a new connection replaces it, it stays open until its pending
/// requests finish.
pub(crate) struct Connection {
    requests: MultiplexedConnection,
    driver: Driver,
    state: Arc<SocketState>,
    address: ConnectionAddr,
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
        self.0.report(Event::Broke);
        self.0.closed.cancel();
    }
}

impl Connection {
    /// Connects, logs in, and selects the database.
    pub(crate) async fn open(
        address: ConnectionAddr,
        connector: &Connector,
    ) -> Result<Self, RequestError> {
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
        let connection = Self::start(stream, settings, None, address).await.map_err(explain)?;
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
                return Box::pin(Self::open(connection.address.clone(), login)).await;
            }
            Err(error) if database != 0 => return Err(error.for_select()),
            _ => {}
        }
        Ok(connection)
    }

    /// Hands a socket to the driver. With RESP3, `messages` gets what the server sends unasked.
    pub(crate) async fn start(
        stream: Socket,
        settings: RedisConnectionInfo,
        messages: Option<UnboundedSender<PushInfo>>,
        address: ConnectionAddr,
    ) -> RedisResult<Self> {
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
        Ok(Connection { requests, driver, state, address })
    }

    /// Sends one command. A server error is returned as a value.
    pub(crate) async fn send(&self, command: &Cmd) -> RedisResult<Value> {
        self.await_reply(self.requests.clone().send_packed_command(command)).await
    }

    /// Sends several commands at once. Each reply is a value, even a server error.
    pub(crate) async fn send_all(&self, commands: &Pipeline) -> RedisResult<Vec<Value>> {
        let (count, mut requests) = (commands.len(), self.requests.clone());
        match commands.cmd_iter().next().filter(|_| count == 1) {
            Some(only) => Ok(vec![self.await_reply(requests.send_packed_command(only)).await?]),
            None => self.await_reply(requests.send_packed_commands(commands, 0, count)).await,
        }
    }

    /// Works like [`send_all`](Self::send_all), but turns each error reply into an `Err`.
    pub(crate) async fn request(&self, commands: &Pipeline) -> Result<Replies, RequestError> {
        let check = |reply| {
            let Value::ServerError(error) = reply else { return Ok(reply) };
            Err(RedisError::from(error).into()).inspect_err(|error| self.observe_rejection(error))
        };
        Ok(self.send_all(commands).await?.into_iter().map(check).collect())
    }

    /// Sends a command whose missing reply doesn't make the requests wait for a new connection.
    pub(crate) async fn send_probe(&self, command: &Cmd) -> RedisResult<Value> {
        self.drive(self.requests.clone().send_packed_command(command)).await
    }

    /// Waits for a request on another connection to this server. Its timeout also counts for this
    /// connection, so that a retry doesn't have to discover the same outage again.
    pub(crate) async fn share_timeout<T>(&self, request: impl Future<Output = T>) -> T {
        let guard = ReportOnDrop(&self.state, self.state.now());
        let reply = request.await;
        std::mem::forget(guard);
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
        let guard = ReportOnDrop(&self.state, self.state.now());
        self.state.health.lock().handle(Event::Sent, guard.1);
        let reply = self.drive(request).await;
        std::mem::forget(guard);
        if reply.as_ref().is_err_and(|it| it.is_io_error() || it.is_unrecoverable_error()) {
            self.state.report(Event::Broke);
        }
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

    /// Runs a task when the connection breaks or is dropped.
    pub(crate) fn on_end(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closed = self.state.closed.clone();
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

    /// Gives the connection up if its server has become a replica. The next one resolves its target
    /// again, which also follows a changed DNS name or load balancer.
    pub(crate) fn observe_rejection(&self, error: &RequestError) {
        if error.is_rejected_by_replica() {
            self.state.report(Event::Broke);
        }
    }

    /// Returns true if the next request may use this connection.
    pub(crate) fn is_usable(&self) -> bool {
        if !self.state.health.lock().begin_use(self.state.now()) {
            return true;
        }
        if let Driver::Direct(driver) = &self.driver {
            driver.drive(true);
        }
        matches!(self.health(), State::Healthy | State::Suspect)
    }

    pub(crate) fn is_down(&self) -> bool {
        self.health() == State::Down
    }

    fn health(&self) -> State {
        self.state.health.lock().state(self.state.now())
    }
}

/// Reports that the request of this moment was dropped without a reply.
struct ReportOnDrop<'a>(&'a SocketState, Moment);

impl Drop for ReportOnDrop<'_> {
    fn drop(&mut self) {
        self.0.report(Event::Dropped(self.1));
    }
}

#[cfg(test)]
mod tests;
