//! TCP, TLS and Unix sockets to the server. TCP keepalive detects dead connections.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::ConnectionAddr;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};

use super::reply_limits::ReplyLimits;
use super::tls::{self, Tls};
use super::unix::shared_socket::{SharedSocket, SocketIo};
use crate::backend::redis::error::RequestError;
use crate::runtime::host::{self, Stream};
use crate::runtime::unix;

/// The idle time before the kernel sends TCP keepalive probes. They detect a dead connection within
/// about ten seconds, without any Redis command.
const KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_RETRIES: u32 = 3;
/// The maximum time that sent bytes may stay unacknowledged.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);

/// A socket to a Redis server, with or without TLS.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    /// The descriptor below `stream`, unless a host has opened the socket.
    shared_socket: Option<Arc<SharedSocket>>,
    is_plain_tcp: bool,
    limits: ReplyLimits,
    state: Arc<SocketState>,
}

/// The state of a socket that its connection can still read after the driver has taken the socket.
#[derive(Default)]
pub(crate) struct SocketState {
    /// With TLS 1.3, the server's rejection of a client certificate arrives only after the
    /// handshake. The driver keeps only the text of an I/O error, so a read stores the error here.
    pub(crate) certificate_error: OnceLock<RequestError>,
    /// True if no new request may use the socket.
    pub(crate) is_broken: AtomicBool,
    read_count: AtomicU64,
}

impl SocketState {
    /// Returns a counter that grows each time a read returns data or an error.
    pub(crate) fn read_count(&self) -> u64 {
        self.read_count.load(Ordering::Relaxed)
    }
}

impl Socket {
    /// Connects to the server. `limit` is the timeout for the TLS handshake only.
    pub(crate) async fn open(
        address: &ConnectionAddr,
        tls: Option<&Tls>,
        limit: Duration,
    ) -> Result<Self, RequestError> {
        let share = |socket: Arc<SharedSocket>| -> io::Result<(Box<dyn Stream>, _)> {
            Ok((Box::new(SocketIo::new(socket.clone())?), Some(socket)))
        };
        let (stream, shared_socket) = match (address, host::current()) {
            (ConnectionAddr::Tcp(name, port), Some(host)) => {
                (host.connect(name, *port).await?, None)
            }
            (ConnectionAddr::Tcp(name, port), None) => {
                share(SharedSocket::tcp(open_tcp(name, *port).await?.into_std()?))?
            }
            (ConnectionAddr::Unix(path), None) => {
                share(SharedSocket::unix(UnixStream::connect(path).await?.into_std()?))?
            }
            _ => return Err(io::Error::from(io::ErrorKind::Unsupported).into()),
        };
        let stream: Box<dyn Stream> = match (address, tls) {
            (ConnectionAddr::Tcp(name, _), Some(tls)) => tls.connect(name, stream, limit).await?,
            _ => stream,
        };
        let is_plain_tcp = matches!(address, ConnectionAddr::Tcp(..)) && tls.is_none();
        let limits = ReplyLimits::default();
        Ok(Socket { stream, shared_socket, is_plain_tcp, limits, state: Arc::default() })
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

/// Connects to all of the host's addresses in parallel, and keeps the first connection that
/// succeeds. A dead address therefore can't use up the connect timeout.
async fn open_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let attempts: Vec<_> =
        lookup_host((host, port)).await?.map(|a| Box::pin(TcpStream::connect(a))).collect();
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address"));
    }
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    socket.set_tcp_keepalive(&keepalive)?;
    unix::set_tcp_user_timeout(&socket, TCP_USER_TIMEOUT)?;
    Ok(stream)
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
