//! TCP, TLS and Unix sockets to the server.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use redis::{Cmd, ConnectionAddr, RedisConnectionInfo, RedisResult, cmd, parse_redis_value_async};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::reply_limits::ReplyLimits;
use super::system::{self, SharedSocket};
use super::tls::{self, Tls};
use crate::backend::redis::error::RequestError;
use crate::mutex::Mutex;
use crate::protocol::link::{Event, Health, Moment};
use crate::runtime::clock::Instant;
use crate::runtime::host::{self, Stream};
use crate::runtime::resolver::Resolver;

/// A socket to a Redis server, with or without TLS.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    /// The descriptor below `stream`, if callers can read from it directly.
    shared_socket: Option<Arc<SharedSocket>>,
    is_plain_tcp: bool,
    limits: ReplyLimits,
    state: Arc<SocketState>,
}

/// The state of a socket that its connection can still read after the driver has taken the socket.
pub(crate) struct SocketState {
    /// With TLS 1.3, the server's rejection of a client certificate arrives only after the
    /// handshake. The driver keeps only the text of an I/O error, so a read stores the error here.
    pub(crate) certificate_error: OnceLock<RequestError>,
    pub(super) health: Mutex<Health>,
    /// Cancelled when the driver has ended, so that no reply can come any more.
    pub(crate) closed: CancellationToken,
    read_count: AtomicU64,
}

impl SocketState {
    fn new(retry_interval: Duration) -> Arc<Self> {
        let health = Mutex::new(Health::new(retry_interval, Instant::now()));
        let (certificate_error, closed, read_count) = Default::default();
        Arc::new(SocketState { certificate_error, health, closed, read_count })
    }

    pub(super) fn now(&self) -> Moment {
        Moment { time: Instant::now(), reads: self.read_count() }
    }

    pub(super) fn report(&self, event: Event) {
        self.health.lock().handle(event, self.now());
    }

    /// Returns a counter that grows each time a read returns data or an error.
    pub(crate) fn read_count(&self) -> u64 {
        self.read_count.load(Ordering::Relaxed)
    }
}

impl Socket {
    /// Connects to the server. `limit` is the timeout for the TLS handshake only.
    pub(crate) async fn open(
        address: &ConnectionAddr,
        resolver: &Resolver,
        tls: Option<&Tls>,
        limit: Duration,
        retry_interval: Duration,
    ) -> Result<Self, RequestError> {
        let state = SocketState::new(retry_interval);
        let (stream, shared_socket) = match (address, host::current()) {
            (ConnectionAddr::Tcp(name, port), Some(host)) => {
                (host.connect(name, *port, tls.is_some() && Tls::IS_DONE_BY_HOST).await?, None)
            }
            (_, Some(_)) => return Err(io::Error::from(io::ErrorKind::Unsupported).into()),
            (_, None) => system::open(address, resolver, &state).await?,
        };
        let stream: Box<dyn Stream> = match (address, tls) {
            (ConnectionAddr::Tcp(name, _), Some(tls)) => tls.connect(name, stream, limit).await?,
            _ => stream,
        };
        let is_plain_tcp = matches!(address, ConnectionAddr::Tcp(..)) && tls.is_none();
        let limits = ReplyLimits::default();
        Ok(Socket { stream, shared_socket, is_plain_tcp, limits, state })
    }

    /// Sends AUTH if there is a password. No other request may be in flight.
    pub(crate) async fn log_in(&mut self, settings: &RedisConnectionInfo) -> RedisResult<()> {
        let Some(password) = settings.password() else { return Ok(()) };
        match self.request(cmd("AUTH").arg(settings.username()).arg(password)).await {
            // Redis 5 has no users.
            Err(error) if error.to_string().contains("wrong number of arguments") => {
                self.request(cmd("AUTH").arg(password)).await
            }
            reply => reply,
        }
    }

    /// Sends a command, and only returns its error. No other request may be in flight.
    pub(crate) async fn request(&mut self, command: &Cmd) -> RedisResult<()> {
        self.write_all(&command.get_packed_command()).await?;
        self.flush().await?;
        parse_redis_value_async(&mut Default::default(), self).await?.extract_error().map(drop)
    }

    pub(crate) fn is_plain_tcp(&self) -> bool {
        self.is_plain_tcp
    }

    pub(crate) fn state(&self) -> Arc<SocketState> {
        self.state.clone()
    }

    pub(crate) fn shared_socket(&self) -> Option<Arc<SharedSocket>> {
        self.shared_socket.clone()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        self.state.read_count.fetch_add(1, Ordering::Relaxed);
        if let Some(error) = read.as_ref().err().and_then(tls::certificate_error) {
            let _ = self.state.certificate_error.set(error);
        }
        let read = read.and_then(|()| self.limits.check(&buffer.filled()[start..]));
        if read.is_err() {
            buffer.set_filled(start);
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
