//! Sockets to the server, with a quick detection of dead connections.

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
use super::unix::shared_socket::{End, Wire};
use crate::backend::redis::error::Fault;
use crate::runtime::unix;

/// The silence after which the kernel probes a TCP connection. This costs the server no command,
/// and finds a dead connection within about ten seconds.
const PROBE_AFTER: Duration = Duration::from_secs(5);
const PROBE_EVERY: Duration = Duration::from_secs(2);
const PROBES: u32 = 3;
/// The maximum time that sent bytes may stay unacknowledged.
const UNACKNOWLEDGED: Duration = Duration::from_secs(10);

/// A socket, with TLS or without.
pub(crate) struct Socket {
    stream: Stream,
    wire: Arc<Wire>,
    refusal: Arc<OnceLock<Fault>>,
}

enum Stream {
    Plain(End),
    Tls(Box<TlsStream<End>>),
}

impl Socket {
    /// Connects to the server. `limit` applies to the TLS handshake.
    pub(crate) async fn open(
        address: &ConnectionAddr,
        tls: Option<&Tls>,
        limit: Duration,
    ) -> Result<Self, Fault> {
        let wire = match address {
            ConnectionAddr::Tcp(host, port) => Wire::tcp(open_tcp(host, *port).await?.into_std()?),
            ConnectionAddr::Unix(path) => Wire::unix(UnixStream::connect(path).await?.into_std()?),
            _ => return Err(io::Error::from(io::ErrorKind::Unsupported).into()),
        };
        let end = End::new(wire.clone())?;
        let stream = match (address, tls) {
            (ConnectionAddr::Tcp(host, _), Some(tls)) => {
                Stream::Tls(tls.connect(host, end, limit).await?)
            }
            _ => Stream::Plain(end),
        };
        Ok(Socket { stream, wire, refusal: Arc::default() })
    }

    pub(crate) fn is_plain_tcp(&self) -> bool {
        matches!(self.stream, Stream::Plain(_)) && self.wire.is_tcp()
    }

    /// Returns the place for the fault if the server rejects the client certificate. The server
    /// does this only after the handshake.
    pub(crate) fn refusal(&self) -> Arc<OnceLock<Fault>> {
        self.refusal.clone()
    }

    pub(crate) fn wire(&self) -> Arc<Wire> {
        self.wire.clone()
    }
}

/// Connects to all addresses of the host at once, and keeps the first connection. So a dead address
/// doesn't use up the time limit.
async fn open_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let attempts: Vec<_> =
        lookup_host((host, port)).await?.map(|a| Box::pin(TcpStream::connect(a))).collect();
    if attempts.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address"));
    }
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    let keepalive =
        TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    unix::set_tcp_user_timeout(&socket, UNACKNOWLEDGED)?;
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
                    && let Some(refusal) = tls::refusal(error)
                {
                    // The driver keeps only the text of an error, so the fault is stored here.
                    let _ = this.refusal.set(refusal);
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
