//! TCP, TLS and Unix sockets to the server. TCP keepalive detects dead connections.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::select_ok;
use redis::ConnectionAddr;
use redis::io::tcp::socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio_rustls::client::TlsStream;

use super::tls::{self, Tls};
use super::unix::shared_socket::{SharedSocket, SocketIo};
use crate::backend::redis::error::RequestError;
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
    stream: Stream,
    shared_socket: Arc<SharedSocket>,
    certificate_error: Arc<OnceLock<RequestError>>,
}

enum Stream {
    Plain(SocketIo),
    Tls(Box<TlsStream<SocketIo>>),
}

impl Socket {
    /// Connects to the server. `limit` is the timeout for the TLS handshake only.
    pub(crate) async fn open(
        address: &ConnectionAddr,
        tls: Option<&Tls>,
        limit: Duration,
    ) -> Result<Self, RequestError> {
        let shared_socket = match address {
            ConnectionAddr::Tcp(host, port) => {
                SharedSocket::tcp(open_tcp(host, *port).await?.into_std()?)
            }
            ConnectionAddr::Unix(path) => {
                SharedSocket::unix(UnixStream::connect(path).await?.into_std()?)
            }
            _ => return Err(io::Error::from(io::ErrorKind::Unsupported).into()),
        };
        let io = SocketIo::new(shared_socket.clone())?;
        let stream = match (address, tls) {
            (ConnectionAddr::Tcp(host, _), Some(tls)) => {
                Stream::Tls(tls.connect(host, io, limit).await?)
            }
            _ => Stream::Plain(io),
        };
        Ok(Socket { stream, shared_socket, certificate_error: Arc::default() })
    }

    pub(crate) fn is_plain_tcp(&self) -> bool {
        matches!(self.stream, Stream::Plain(_)) && self.shared_socket.is_tcp()
    }

    /// Returns the cell in which a later read stores a certificate error. With TLS 1.3, the
    /// server's rejection of a client certificate arrives only after the handshake.
    pub(crate) fn certificate_error(&self) -> Arc<OnceLock<RequestError>> {
        self.certificate_error.clone()
    }

    pub(crate) fn shared_socket(&self) -> Arc<SharedSocket> {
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
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match &mut this.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Stream::Tls(stream) => {
                let polled = Pin::new(stream).poll_read(cx, buffer);
                if let Poll::Ready(Err(error)) = &polled
                    && let Some(certificate_error) = tls::certificate_error(error)
                {
                    // The driver keeps only the text of an I/O error, so save the typed certificate
                    // error here for the caller.
                    let _ = this.certificate_error.set(certificate_error);
                }
                polled
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
