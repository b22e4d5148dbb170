//! A socket of JavaScript as a stream for the core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    safe fn socket_open(socket: u32, host: *const u8, length: usize, port: u16, tls: bool);
    safe fn socket_write(socket: u32, bytes: *const u8, length: usize);
    safe fn socket_close(socket: u32);
}

enum Event {
    Connected,
    /// The TLS handshake has succeeded.
    Secured,
    Data(Vec<u8>),
    Failed(io::Error),
}

thread_local! {
    static SOCKETS: RefCell<BTreeMap<u32, UnboundedSender<Event>>> = RefCell::default();
    static LAST_ID: Cell<u32> = Cell::default();
}

// The kinds of events. `EVENTS` in `lib/socket.js` has the same numbers, and one for other failures.
const CONNECTED: u32 = 0;
const SECURED: u32 = 1;
const DATA: u32 = 2;
const CLOSED: u32 = 3;
const REFUSED: u32 = 4;
const RESET: u32 = 5;
const CERTIFICATE: u32 = 6;

/// Passes an event to a socket.
pub(crate) fn deliver(id: u32, kind: u32, bytes: Vec<u8>) {
    let failed = |kind| Event::Failed(io::Error::new(kind, String::from_utf8_lossy(&bytes)));
    let event = match kind {
        CONNECTED => Event::Connected,
        SECURED => Event::Secured,
        DATA => Event::Data(bytes),
        CLOSED => {
            // Without its sender, the socket reads the end of the stream.
            SOCKETS.with_borrow_mut(|sockets| sockets.remove(&id));
            return;
        }
        REFUSED => failed(io::ErrorKind::ConnectionRefused),
        RESET => failed(io::ErrorKind::ConnectionReset),
        CERTIFICATE => failed(io::ErrorKind::InvalidData),
        _ => failed(io::ErrorKind::Other),
    };
    SOCKETS.with_borrow(|sockets| sockets.get(&id).map(|socket| socket.send(event)));
}

/// A connection. Dropping it closes it.
pub(crate) struct Socket {
    id: u32,
    events: UnboundedReceiver<Event>,
    unread: Cursor<Vec<u8>>,
    is_in_handshake: bool,
}

impl Socket {
    pub(crate) async fn open(host: String, port: u16, tls: bool) -> io::Result<Self> {
        let id = LAST_ID.replace(LAST_ID.get().wrapping_add(1));
        let (sender, events) = unbounded_channel();
        SOCKETS.with_borrow_mut(|sockets| sockets.insert(id, sender));
        let mut socket = Socket { id, events, unread: Cursor::default(), is_in_handshake: tls };
        socket_open(id, host.as_ptr(), host.len(), port, tls);
        poll_fn(|cx| socket.poll_step(cx)).await?;
        Ok(socket)
    }

    /// Waits for the next step of opening the connection.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(match ready!(self.events.poll_recv(cx)) {
            Some(Event::Connected | Event::Secured) => Ok(()),
            Some(Event::Failed(error)) => Err(error),
            Some(Event::Data(_)) | None => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.position() == self.unread.get_ref().len() as u64 {
            match ready!(self.events.poll_recv(cx)) {
                Some(Event::Data(bytes)) => self.unread = Cursor::new(bytes),
                Some(Event::Failed(error)) => return Poll::Ready(Err(error)),
                Some(Event::Connected | Event::Secured) => {}
                None => break,
            }
        }
        Pin::new(&mut self.unread).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    /// Never waits, because JavaScript buffers the bytes.
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        socket_write(self.id, bytes.as_ptr(), bytes.len());
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_in_handshake {
            ready!(self.poll_step(cx))?;
            self.is_in_handshake = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        SOCKETS.with_borrow_mut(|sockets| sockets.remove(&self.id));
        socket_close(self.id);
    }
}
