//! A socket that several runtimes can watch for readiness at once.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

/// The maximum size of one read. Most replies have less than a hundred bytes.
const MAX_READ_BYTES: usize = 4096;
/// The number of bytes after which a reader lets timers and other tasks run. Otherwise, a server
/// that never stops sending would block the thread.
const MAX_BYTES_PER_TURN: usize = 64 * 1024;
/// The interval between I/O attempts if the socket can't be registered with a runtime. That happens
/// when the process runs out of file descriptors.
pub(crate) const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A non-blocking socket that any thread can read and write.
pub(crate) struct SharedSocket {
    stream: Stream,
    /// True once the connection's readers, rather than [`SocketIo`], watch the socket for
    /// readiness.
    is_watched_by_readers: AtomicBool,
    /// True if data may have arrived since the last read.
    is_readable: AtomicBool,
    /// True if a write would have blocked, so unsent bytes remain.
    is_write_blocked: AtomicBool,
    /// True if a read stopped at [`MAX_BYTES_PER_TURN`], so unread bytes may remain.
    is_read_paused: AtomicBool,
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

    fn new(stream: Stream) -> Arc<Self> {
        Arc::new(SharedSocket {
            stream,
            is_watched_by_readers: AtomicBool::new(false),
            is_readable: AtomicBool::new(true),
            is_write_blocked: AtomicBool::new(false),
            is_read_paused: AtomicBool::new(false),
        })
    }

    /// Stops [`SocketIo`] from watching the socket for readiness. From now on, the connection's
    /// readers watch it.
    pub(crate) fn hand_over_to_readers(&self) {
        self.is_watched_by_readers.store(true, Ordering::Release);
    }

    pub(crate) fn mark_readable(&self) {
        self.is_readable.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_write_blocked_flag(&self) -> bool {
        self.is_write_blocked.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn take_read_paused_flag(&self) -> bool {
        self.is_read_paused.swap(false, Ordering::Relaxed)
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
/// socket watches it until [`SharedSocket::hand_over_to_readers`].
pub(crate) struct SocketIo {
    shared_socket: Arc<SharedSocket>,
    registered: Option<AsyncFd<OwnedFd>>,
    /// The bytes read since the last pause.
    bytes_in_turn: usize,
}

impl SocketIo {
    pub(crate) fn new(shared_socket: Arc<SharedSocket>) -> io::Result<Self> {
        Ok(SocketIo {
            registered: Some(shared_socket.register()?),
            shared_socket,
            bytes_in_turn: 0,
        })
    }

    /// Returns the registered socket, or `None` once the connection's readers watch it.
    fn registered_fd(&mut self) -> Option<&AsyncFd<OwnedFd>> {
        if self.shared_socket.is_watched_by_readers.load(Ordering::Acquire) {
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
        if this.bytes_in_turn >= MAX_BYTES_PER_TURN {
            this.bytes_in_turn = 0;
            if this.registered_fd().is_some() {
                ready!(pin!(tokio::task::yield_now()).poll(cx));
            } else if shared_socket.is_readable.swap(false, Ordering::Relaxed) {
                shared_socket.is_read_paused.store(true, Ordering::Relaxed);
            }
        }
        let capacity = buffer.remaining().min(MAX_READ_BYTES);
        loop {
            let registered = this.registered_fd();
            if registered.is_none() && !shared_socket.is_readable.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            match shared_socket.read(buffer.initialize_unfilled_to(capacity)) {
                Ok(count) => {
                    // A short read means that the socket is drained. At EOF the flag stays set, so
                    // that the next read also reports EOF.
                    if count > 0 && count < capacity {
                        shared_socket.is_readable.store(false, Ordering::Relaxed);
                    }
                    buffer.advance(count);
                    this.bytes_in_turn += count;
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    shared_socket.is_readable.store(false, Ordering::Relaxed);
                    let Some(registered) = registered else { return Poll::Pending };
                    ready!(registered.poll_read_ready(cx))?.clear_ready();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Poll::Ready(Err(error)),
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
                    match this.registered_fd() {
                        Some(registered) => ready!(registered.poll_write_ready(cx))?.clear_ready(),
                        None => {
                            this.shared_socket.is_write_blocked.store(true, Ordering::Relaxed);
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
