//! The socket of a connection, which several runtimes can watch at once.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

/// The maximum size of one read. Most replies have less than a hundred bytes.
const MAX_READ_BYTES: usize = 4096;
/// The poll interval for a socket that no runtime can watch, because the process has no free
/// descriptor.
pub(crate) const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A non-blocking socket that any thread can read and write.
pub(crate) struct SharedSocket {
    stream: Stream,
    /// The connection's readers watch the socket, so [`SocketIo`] no longer does.
    is_shared: AtomicBool,
    /// Something may have arrived since the last read.
    readable: AtomicBool,
    /// Some bytes could not be written yet.
    congested: AtomicBool,
    arrivals: AtomicU64,
}

enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl SharedSocket {
    pub(crate) fn tcp(stream: TcpStream) -> Arc<Self> {
        Self::new(Stream::Tcp(stream))
    }

    pub(crate) fn unix(stream: UnixStream) -> Arc<Self> {
        Self::new(Stream::Unix(stream))
    }

    pub(crate) fn is_tcp(&self) -> bool {
        matches!(self.stream, Stream::Tcp(_))
    }

    fn new(stream: Stream) -> Arc<Self> {
        Arc::new(SharedSocket {
            stream,
            is_shared: AtomicBool::new(false),
            readable: AtomicBool::new(true),
            congested: AtomicBool::new(false),
            arrivals: AtomicU64::new(0),
        })
    }

    /// Leaves it to the connection's readers to watch the socket from now on.
    pub(crate) fn start_sharing(&self) {
        self.is_shared.store(true, Ordering::Release);
    }

    pub(crate) fn mark_readable(&self) {
        self.readable.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_congested(&self) -> bool {
        self.congested.swap(false, Ordering::Relaxed)
    }

    /// Returns a counter that grows each time a read returns data or an error.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Relaxed)
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        match &self.stream {
            Stream::Tcp(stream) => stream.as_fd(),
            Stream::Unix(stream) => stream.as_fd(),
        }
    }

    /// Registers the socket with the current runtime. This duplicates the descriptor, because a
    /// runtime can watch each descriptor only once.
    pub(crate) fn register(&self) -> io::Result<AsyncFd<OwnedFd>> {
        // `AsyncFd::new` is deprecated because some types can change their descriptor, but an
        // `OwnedFd` can't. The replacement needs unsafe code, which this crate forbids.
        #[expect(deprecated)]
        AsyncFd::new(self.fd().try_clone_to_owned()?)
    }

    /// Waits until the socket accepts more bytes.
    pub(crate) async fn writable(&self) {
        match self.register() {
            Ok(socket) => drop(socket.writable().await),
            Err(_) => sleep(FALLBACK_POLL_INTERVAL).await,
        }
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.stream {
            Stream::Tcp(stream) => (&*stream).read(buffer),
            Stream::Unix(stream) => (&*stream).read(buffer),
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.stream {
            Stream::Tcp(stream) => (&*stream).write(bytes),
            Stream::Unix(stream) => (&*stream).write(bytes),
        }
    }
}

/// Implements `AsyncRead` and `AsyncWrite` for a [`SharedSocket`]. The runtime that opened the
/// socket watches it until [`SharedSocket::start_sharing`].
pub(crate) struct SocketIo {
    shared_socket: Arc<SharedSocket>,
    registered: Option<AsyncFd<OwnedFd>>,
}

impl SocketIo {
    pub(crate) fn new(shared_socket: Arc<SharedSocket>) -> io::Result<Self> {
        Ok(SocketIo { registered: Some(shared_socket.register()?), shared_socket })
    }

    /// Returns the registered socket, or `None` once the connection's readers watch it.
    fn registered(&mut self) -> Option<&AsyncFd<OwnedFd>> {
        if self.shared_socket.is_shared.load(Ordering::Acquire) {
            self.registered = None;
        }
        self.registered.as_ref()
    }
}

impl AsyncRead for SocketIo {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let shared_socket = this.shared_socket.clone();
        let capacity = buffer.remaining().min(MAX_READ_BYTES);
        loop {
            let registered = this.registered();
            if registered.is_none() && !shared_socket.readable.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            match shared_socket.read(buffer.initialize_unfilled_to(capacity)) {
                Ok(count) => {
                    // A short read has drained the socket. The end of the stream stays readable, so
                    // that the next read finds it again.
                    if count > 0 && count < capacity {
                        shared_socket.readable.store(false, Ordering::Relaxed);
                    }
                    buffer.advance(count);
                    shared_socket.arrivals.fetch_add(1, Ordering::Relaxed);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    shared_socket.readable.store(false, Ordering::Relaxed);
                    let Some(registered) = registered else { return Poll::Pending };
                    ready!(registered.poll_read_ready(cx))?.clear_ready();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    shared_socket.arrivals.fetch_add(1, Ordering::Relaxed);
                    return Poll::Ready(Err(error));
                }
            }
        }
    }
}

impl AsyncWrite for SocketIo {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        loop {
            match this.shared_socket.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    match this.registered() {
                        Some(registered) => ready!(registered.poll_write_ready(cx))?.clear_ready(),
                        None => {
                            this.shared_socket.congested.store(true, Ordering::Relaxed);
                            return Poll::Pending;
                        }
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
