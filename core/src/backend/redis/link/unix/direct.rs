//! Drives a connection without a thread of its own: the thread that makes a request also writes it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::{unconstrained, yield_now};
use tokio::time::sleep;

use super::readers::Readers;
use super::shared_socket::SharedSocket;
use crate::mutex::Mutex;

/// The time that callers get to read their own replies, before the engine looks for a disconnect.
const DISCONNECT_CHECK_DELAY: Duration = Duration::from_millis(50);

/// Lets the callers of a connection poll its I/O future.
pub(crate) struct DirectDriver {
    /// Writes queued requests and delivers replies. It is `None` once the connection is closed.
    io_future: Mutex<Option<BoxFuture<'static, ()>>>,
    pub(super) socket: Arc<SharedSocket>,
    pub(super) readers: Readers,
    /// The runtime that opened the connection.
    runtime: Handle,
    /// True while a task is waiting for the socket to become writable.
    is_awaiting_writable: AtomicBool,
    /// True while a task is about to continue a paused read.
    is_read_scheduled: AtomicBool,
}

impl DirectDriver {
    pub(crate) fn new(
        socket: Arc<SharedSocket>,
        io_future: impl Future<Output = ()> + Send + 'static,
    ) -> Arc<Self> {
        socket.hand_over_to_readers();
        Arc::new(DirectDriver {
            // The I/O future is polled inside the callers' tasks. `unconstrained` lets it make
            // progress even if such a task has used up its tokio coop budget.
            io_future: Mutex::new(Some(Box::pin(unconstrained(io_future)))),
            socket,
            readers: Readers::default(),
            runtime: Handle::current(),
            is_awaiting_writable: AtomicBool::new(false),
            is_read_scheduled: AtomicBool::new(false),
        })
    }

    /// Waits for the reply to a request. The thread that polls this future also writes the request
    /// to the socket.
    pub(crate) async fn run<F: Future>(self: &Arc<Self>, mut request: Pin<&mut F>) -> F::Output {
        let mut registration = None;
        let reply = poll_fn(|cx| {
            let mut polled = request.as_mut().poll(cx);
            if polled.is_pending() {
                let was_sent = registration.is_some();
                self.readers.register(self, &mut registration);
                // Drive the connection each time this future is polled, because the write queue may
                // have been full last time. Also read from the socket: after a stall, the runtime
                // may run this caller before the reader task. Without the read, the caller would
                // time out although its reply has arrived.
                self.drive(was_sent);
                if was_sent {
                    polled = request.as_mut().poll(cx);
                }
            }
            polled
        });
        reply.await
    }

    /// Notices a disconnect while no caller reads from the socket. After each event, this stops
    /// watching for a while, or every reply would wake the engine's thread.
    pub(crate) async fn read_until_closed(driver: Weak<Self>) {
        while let Some(socket) = driver.upgrade().map(|driver| driver.socket.register()) {
            if let Ok(socket) = socket {
                drop(socket.readable().await);
            }
            sleep(DISCONNECT_CHECK_DELAY).await;
            if !driver.upgrade().is_some_and(|driver| driver.drive(true)) {
                return;
            }
        }
    }

    /// Writes the queued requests and reads the replies. Pass `readable` if data may have arrived
    /// since the last read. Returns false if the connection is closed.
    pub(crate) fn drive(self: &Arc<Self>, readable: bool) -> bool {
        let mut io_future = self.io_future.lock();
        // Take the I/O future out while polling it. If it panics, it isn't put back, so the
        // connection counts as closed.
        let Some(mut future) = io_future.take() else { return false };
        if readable {
            self.socket.mark_readable();
        }
        // No waker is needed, because requests and readers call `drive` whenever there is work.
        if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            return false;
        }
        *io_future = Some(future);
        if self.socket.take_write_blocked_flag()
            && !self.is_awaiting_writable.swap(true, Ordering::AcqRel)
        {
            let driver = self.clone();
            drop(self.runtime.spawn(async move {
                driver.socket.writable().await;
                // Clear the flag before writing, so that `drive` can spawn another task if the
                // socket fills up again.
                driver.is_awaiting_writable.store(false, Ordering::Release);
                driver.drive(false);
            }));
        }
        // A reader wakes only for new bytes, so a task must read the rest.
        if self.socket.take_read_paused_flag()
            && !self.is_read_scheduled.swap(true, Ordering::AcqRel)
        {
            let driver = Arc::downgrade(self);
            drop(self.runtime.spawn(async move {
                yield_now().await;
                let Some(driver) = driver.upgrade() else { return };
                driver.is_read_scheduled.store(false, Ordering::Release);
                driver.drive(true);
            }));
        }
        true
    }
}
