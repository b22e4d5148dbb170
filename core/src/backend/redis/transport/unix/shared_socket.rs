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

/// The maximum size of one read. Most answers have less than a hundred bytes.
const CHUNK: usize = 4096;
/// The interval between attempts on a socket that can't be watched, because the process has no free
/// descriptor.
pub(crate) const UNWATCHED: Duration = Duration::from_millis(5);

/// A socket in non-blocking mode.
pub(crate) struct Wire {
    stream: Stream,
    /// The users of the connection watch the socket themselves. They drive the connection when
    /// something happens.
    shared: AtomicBool,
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

impl Wire {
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
        Arc::new(Wire {
            stream,
            shared: AtomicBool::new(false),
            readable: AtomicBool::new(true),
            congested: AtomicBool::new(false),
            arrivals: AtomicU64::new(0),
        })
    }

    /// Leaves it to the users of the connection to watch the socket from now on.
    pub(crate) fn share(&self) {
        self.shared.store(true, Ordering::Release);
    }

    pub(crate) fn may_be_readable(&self) {
        self.readable.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_congested(&self) -> bool {
        self.congested.swap(false, Ordering::Relaxed)
    }

    /// Returns a number that grows with each arrival.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Relaxed)
    }

    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        match &self.stream {
            Stream::Tcp(stream) => stream.as_fd(),
            Stream::Unix(stream) => stream.as_fd(),
        }
    }

    /// Returns the socket, watched by the current runtime. It has its own descriptor, because a
    /// runtime can watch each descriptor only once.
    pub(crate) fn watched(&self) -> io::Result<AsyncFd<OwnedFd>> {
        // This is deprecated for types with a descriptor that can change. The descriptor of an
        // `OwnedFd` can't change. The replacement needs unsafe code, which this crate forbids.
        #[expect(deprecated)]
        AsyncFd::new(self.socket().try_clone_to_owned()?)
    }

    /// Waits until the socket accepts more bytes.
    pub(crate) async fn writable(&self) {
        match self.watched() {
            Ok(socket) => drop(socket.writable().await),
            Err(_) => sleep(UNWATCHED).await,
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

/// One end of a [`Wire`], as drivers need it. The runtime that opened the wire watches it until the
/// wire is shared.
pub(crate) struct End {
    wire: Arc<Wire>,
    watched: Option<AsyncFd<OwnedFd>>,
}

impl End {
    pub(crate) fn new(wire: Arc<Wire>) -> io::Result<Self> {
        Ok(End { watched: Some(wire.watched()?), wire })
    }

    /// Returns the watched socket, or `None` once the users watch it themselves.
    fn watched(&mut self) -> Option<&AsyncFd<OwnedFd>> {
        if self.wire.shared.load(Ordering::Acquire) {
            self.watched = None;
        }
        self.watched.as_ref()
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let wire = this.wire.clone();
        let room = buffer.remaining().min(CHUNK);
        loop {
            let watched = this.watched();
            if watched.is_none() && !wire.readable.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            match wire.read(buffer.initialize_unfilled_to(room)) {
                Ok(count) => {
                    // A read that leaves room has taken everything. Only the end of the stream
                    // stays readable, so that the next read finds it again.
                    if count > 0 && count < room {
                        wire.readable.store(false, Ordering::Relaxed);
                    }
                    buffer.advance(count);
                    wire.arrivals.fetch_add(1, Ordering::Relaxed);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    wire.readable.store(false, Ordering::Relaxed);
                    let Some(watched) = watched else { return Poll::Pending };
                    ready!(watched.poll_read_ready(cx))?.clear_ready();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    wire.arrivals.fetch_add(1, Ordering::Relaxed);
                    return Poll::Ready(Err(error));
                }
            }
        }
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        loop {
            match this.wire.write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => match this.watched() {
                    Some(watched) => ready!(watched.poll_write_ready(cx))?.clear_ready(),
                    None => {
                        this.wire.congested.store(true, Ordering::Relaxed);
                        return Poll::Pending;
                    }
                },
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
