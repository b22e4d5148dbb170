//! Blocks a thread on a future, and lets that thread read the replies itself.
//!
//! If the engine's thread read a reply, it would then have to wake the calling thread. Reading the
//! reply on the calling thread saves that thread switch.

use std::cell::RefCell;
use std::future::Future;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Condvar};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use crate::mutex::Mutex;
use crate::runtime::fork::PerProcess;
use crate::runtime::unix::WakeupFd;

/// A connection from which a thread in a blocking call can read its own replies.
pub(crate) trait ReadSource: Send + Sync {
    fn socket(&self) -> BorrowedFd<'_>;

    /// Reads the available replies and delivers each one to its caller.
    fn read(self: Arc<Self>);
}

/// The longest sleep of a reading thread that got no [`WakeupFd`], because the process has run out
/// of file descriptors.
const MAX_SLEEP_WITHOUT_WAKEUP: Duration = Duration::from_millis(1);

/// The descriptors that no thread is using. A thread borrows one only while it sleeps in `poll(2)`,
/// so a process needs about one for each connection, however many threads it has.
#[derive(Default)]
struct SpareWakeups(Mutex<Vec<Arc<WakeupFd>>>);

impl SpareWakeups {
    /// Returns a spare descriptor or a new one, or `None` if no `eventfd` is available.
    fn take(&self) -> Option<Arc<WakeupFd>> {
        self.0.lock().pop().or_else(|| WakeupFd::new().map(Arc::new))
    }

    fn put(&self, wakeup: Arc<WakeupFd>) {
        self.0.lock().push(wakeup);
    }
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

// The states of a blocked thread. It sleeps on its condition variable if `WAITING`, and in
// `poll(2)` if `READING`.
const AWAKE: u8 = 0;
const WOKEN: u8 = 1;
const WAITING: u8 = 2;
const READING: u8 = 3;

/// The state of a thread that can block on a future. It is also that future's waker.
struct BlockedThread {
    state: AtomicU8,
    /// Belongs to one process, unlike the parker of std's `Thread`. On macOS, that parker is a
    /// semaphore that a fork doesn't inherit, so a child would crash if its parent had slept on it.
    woken: Condvar,
    sleep_mutex: Mutex<()>,
    /// Interrupts the thread's `poll(2)` call. It is borrowed from `spare_wakeups` for that call.
    wakeup: Mutex<Option<Arc<WakeupFd>>>,
    spare_wakeups: &'static SpareWakeups,
    source: Mutex<Option<Arc<dyn ReadSource>>>,
}

impl Default for BlockedThread {
    fn default() -> Self {
        static SPARE_WAKEUPS: PerProcess<SpareWakeups> = PerProcess::new();
        BlockedThread {
            state: AtomicU8::new(AWAKE),
            woken: Condvar::new(),
            sleep_mutex: Mutex::new(()),
            wakeup: Mutex::new(None),
            spare_wakeups: SPARE_WAKEUPS.get(),
            source: Mutex::new(None),
        }
    }
}

impl BlockedThread {
    fn try_begin_sleep(&self, state: u8) -> bool {
        self.state.compare_exchange(AWAKE, state, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Sleeps until the waker is called, the thread's connection is readable, or the timeout
    /// expires.
    fn sleep(&self, timeout: Option<Duration>) {
        let source = self.source.lock().clone();
        match source {
            Some(source) => self.sleep_until_readable(source, timeout),
            None => self.sleep_until_woken(timeout),
        }
    }

    fn sleep_until_woken(&self, timeout: Option<Duration>) {
        let guard = self.sleep_mutex.lock();
        if self.try_begin_sleep(WAITING) {
            // After a spurious wake-up, the caller just polls its future again.
            match timeout {
                Some(timeout) => drop(self.woken.wait_timeout(guard, timeout)),
                None => drop(self.woken.wait(guard)),
            }
        }
    }

    fn sleep_until_readable(&self, source: Arc<dyn ReadSource>, timeout: Option<Duration>) {
        let wakeup = self.spare_wakeups.take();
        self.wakeup.lock().clone_from(&wakeup);
        let is_readable =
            self.try_begin_sleep(READING) && self.poll(source.socket(), wakeup.as_deref(), timeout);
        if let Some(wakeup) = self.wakeup.lock().take() {
            self.spare_wakeups.put(wakeup);
        }
        if is_readable {
            source.read();
        }
    }

    /// Sleeps in `poll(2)`. Returns true if the socket is readable.
    fn poll(
        &self,
        socket: BorrowedFd<'_>,
        wakeup: Option<&WakeupFd>,
        timeout: Option<Duration>,
    ) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let (wakeup_fd, timeout) = match wakeup {
            Some(wakeup) => (wakeup.as_fd(), timeout),
            None => (socket, Some(MAX_SLEEP_WITHOUT_WAKEUP)),
        };
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let mut ready =
            [PollFd::new(&socket, PollFlags::IN), PollFd::new(&wakeup_fd, PollFlags::IN)];
        // Treat a signal or an error as a spurious wake-up. The caller polls its future again.
        let _ = poll(&mut ready, timeout.as_ref());
        // Set `AWAKE` before reading. Reading a reply calls this thread's own waker, which can skip
        // the wake-up system call if the state is `AWAKE`.
        self.state.store(AWAKE, Ordering::SeqCst);
        let [is_readable, is_woken] = ready.map(|fd| !fd.revents().is_empty());
        if let Some(wakeup) = wakeup.filter(|_| is_woken) {
            wakeup.reset();
        }
        is_readable
    }
}

impl Wake for BlockedThread {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match self.state.swap(WOKEN, Ordering::SeqCst) {
            WAITING => {
                // The thread holds this mutex until it really sleeps.
                drop(self.sleep_mutex.lock());
                self.woken.notify_one();
            }
            READING => {
                if let Some(wakeup) = &*self.wakeup.lock() {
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
        // Without an `eventfd`, as on macOS, the engine reads the replies.
        thread.spare_wakeups.put(thread.spare_wakeups.take()?);
        let mut reads = thread.source.lock();
        if reads.is_some() {
            return None;
        }
        *reads = Some(source());
        drop(reads);
        Some(DirectReadGuard(thread))
    }

    /// Returns true if called from a blocking call on the thread that created this guard.
    pub(crate) fn is_current_thread(&self) -> bool {
        BLOCKED_THREAD
            .with_borrow(|thread| thread.as_ref().is_some_and(|it| Arc::ptr_eq(it, &self.0)))
    }
}

impl Drop for DirectReadGuard {
    fn drop(&mut self) {
        let _source = self.0.source.lock().take();
    }
}
