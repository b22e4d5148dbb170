//! Blocks a thread on a future, and lets that thread read the replies itself.
//!
//! If the engine's thread read a reply, it would then have to wake the calling thread. Reading the
//! reply on the calling thread saves that thread switch.

use std::cell::RefCell;
use std::future::Future;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::runtime::fork::PerProcess;
use crate::runtime::unix::WakeupFd;

/// A connection from which a thread in a blocking call can read its own replies.
pub(crate) trait ReadSource: Send + Sync {
    fn socket(&self) -> BorrowedFd<'_>;

    /// Reads the available replies and delivers each one to its caller.
    fn read(self: Arc<Self>);
}

thread_local! {
    static THREAD_STATE: PerProcess<Arc<BlockedThread>> = const { PerProcess::new() };
    /// The current thread, while it waits in [`block_on`].
    static BLOCKED_THREAD: RefCell<Option<Arc<BlockedThread>>> = const { RefCell::new(None) };
}

/// Polls `work` on the current thread until it is done or the timeout expires.
pub(in crate::runtime) fn block_on<F: Future>(
    mut work: Pin<&mut F>,
    timeout: Option<Duration>,
) -> Option<F::Output> {
    let thread = THREAD_STATE.with(|thread| thread.get().clone());
    let _blocking = BlockingGuard::enter(&thread);
    let waker = Waker::from(thread.clone());
    let end = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        thread.state.store(AWAKE, Ordering::SeqCst);
        if let Poll::Ready(output) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        let left = end.map(|end| end.saturating_duration_since(Instant::now()));
        if left.is_some_and(|left| left.is_zero()) {
            return None;
        }
        thread.sleep(left);
    }
}

// The states of a blocked thread. It sleeps in `thread::park` if `PARKED`, and in `poll(2)` if
// `READING`.
const AWAKE: u8 = 0;
const WOKEN: u8 = 1;
const PARKED: u8 = 2;
const READING: u8 = 3;

/// The state of a thread that can block on a future. It is also that future's waker.
struct BlockedThread {
    thread: Thread,
    state: AtomicU8,
    /// Interrupts the thread's `poll(2)` call. `None` if no `eventfd` is available.
    wakeup: Option<WakeupFd>,
    source: Mutex<Option<Arc<dyn ReadSource>>>,
}

impl Default for BlockedThread {
    fn default() -> Self {
        BlockedThread {
            thread: thread::current(),
            state: AtomicU8::new(AWAKE),
            wakeup: WakeupFd::new(),
            source: Mutex::new(None),
        }
    }
}

impl BlockedThread {
    fn source(&self) -> MutexGuard<'_, Option<Arc<dyn ReadSource>>> {
        self.source.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_begin_sleep(&self, state: u8) -> bool {
        self.state.compare_exchange(AWAKE, state, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Sleeps until the waker is called, the thread's connection is readable, or the timeout
    /// expires.
    fn sleep(&self, timeout: Option<Duration>) {
        let source = self.source().clone();
        match source {
            Some(source) => self.sleep_until_readable(source, timeout),
            None if self.try_begin_sleep(PARKED) => match timeout {
                Some(timeout) => thread::park_timeout(timeout),
                None => thread::park(),
            },
            None => {}
        }
    }

    fn sleep_until_readable(&self, source: Arc<dyn ReadSource>, timeout: Option<Duration>) {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let Some(wakeup) = &self.wakeup else { return };
        if !self.try_begin_sleep(READING) {
            return;
        }
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let (socket, wakeup_fd) = (source.socket(), wakeup.as_fd());
        let mut ready =
            [PollFd::new(&socket, PollFlags::IN), PollFd::new(&wakeup_fd, PollFlags::IN)];
        // Treat a signal or an error as a spurious wake-up. The caller polls its future again.
        let _ = poll(&mut ready, timeout.as_ref());
        // Set `AWAKE` before reading. Reading a reply calls this thread's own waker, which can skip
        // the wake-up system call if the state is `AWAKE`.
        self.state.store(AWAKE, Ordering::SeqCst);
        let [is_readable, is_woken] = ready.map(|fd| !fd.revents().is_empty());
        if is_woken {
            wakeup.reset();
        }
        if is_readable {
            source.read();
        }
    }
}

impl Wake for BlockedThread {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match self.state.swap(WOKEN, Ordering::SeqCst) {
            PARKED => self.thread.unpark(),
            READING => {
                if let Some(wakeup) = &self.wakeup {
                    wakeup.wake();
                }
            }
            _ => {}
        }
    }
}

/// Marks the current thread as being in a blocking call, until this guard is dropped.
struct BlockingGuard {
    /// The enclosing blocking call, if calls are nested.
    outer: Option<Arc<BlockedThread>>,
}

impl BlockingGuard {
    fn enter(thread: &Arc<BlockedThread>) -> Self {
        BlockingGuard { outer: BLOCKED_THREAD.replace(Some(thread.clone())) }
    }
}

impl Drop for BlockingGuard {
    fn drop(&mut self) {
        if let Some(outer) = &self.outer {
            // This nested call may have consumed a wake-up meant for the outer call, so make the
            // outer call poll its future again.
            outer.state.store(WOKEN, Ordering::SeqCst);
        }
        BLOCKED_THREAD.set(self.outer.take());
    }
}

/// A guard that lets a thread in a blocking call read replies directly from a connection.
pub(crate) struct DirectReadGuard(Arc<BlockedThread>);

impl DirectReadGuard {
    /// Makes the current thread read replies from `source` while its blocking call waits.
    ///
    /// Returns `None` if the thread isn't in a blocking call or already reads another source.
    pub(crate) fn try_start(source: impl FnOnce() -> Arc<dyn ReadSource>) -> Option<Self> {
        let thread = BLOCKED_THREAD.with_borrow(Option::clone)?;
        if thread.wakeup.is_some() {
            let mut reads = thread.source();
            if reads.is_none() {
                *reads = Some(source());
                drop(reads);
                return Some(DirectReadGuard(thread));
            }
        }
        None
    }

    /// Returns true if called from a blocking call on the thread that created this guard.
    pub(crate) fn is_current_thread(&self) -> bool {
        BLOCKED_THREAD
            .with_borrow(|thread| thread.as_ref().is_some_and(|it| Arc::ptr_eq(it, &self.0)))
    }
}

impl Drop for DirectReadGuard {
    fn drop(&mut self) {
        let _source = self.0.source().take();
    }
}
