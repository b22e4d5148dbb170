//! Threads that wait for work and read the answers themselves.
//!
//! If the engine's thread read an answer, it would then have to wake the blocked thread. A blocked
//! thread that reads its own answer saves that second wake-up.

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
use crate::runtime::unix::Bell;

/// A connection that a blocked thread can read.
pub(crate) trait ReadSource: Send + Sync {
    fn socket(&self) -> BorrowedFd<'_>;

    /// Reads the data that has arrived, for every caller that waits for it.
    fn read(self: Arc<Self>);
}

thread_local! {
    static THREAD: PerProcess<Arc<Blocked>> = const { PerProcess::new() };
    /// The current thread, while it waits in [`wait_for`].
    static WAITING: RefCell<Option<Arc<Blocked>>> = const { RefCell::new(None) };
}

/// Polls `work` on the current thread until it is done or the time is over.
pub(in crate::runtime) fn wait_for<F: Future>(
    mut work: Pin<&mut F>,
    limit: Option<Duration>,
) -> Option<F::Output> {
    let thread = THREAD.with(|thread| thread.get().clone());
    let _waiting = Waiting::begin(&thread);
    let waker = Waker::from(thread.clone());
    let end = limit.and_then(|limit| Instant::now().checked_add(limit));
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

const AWAKE: u8 = 0;
const WOKEN: u8 = 1;
const PARKED: u8 = 2;
const READING: u8 = 3;

/// A thread that can wait for work. Its waker ends the sleep.
struct Blocked {
    thread: Thread,
    state: AtomicU8,
    /// Wakes the thread while it reads a source.
    bell: Option<Bell>,
    source: Mutex<Option<Arc<dyn ReadSource>>>,
}

impl Default for Blocked {
    fn default() -> Self {
        Blocked {
            thread: thread::current(),
            state: AtomicU8::new(AWAKE),
            bell: Bell::new(),
            source: Mutex::new(None),
        }
    }
}

impl Blocked {
    fn source(&self) -> MutexGuard<'_, Option<Arc<dyn ReadSource>>> {
        self.source.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_sleep(&self, how: u8) -> bool {
        self.state.compare_exchange(AWAKE, how, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Sleeps until the waker is called, the source has data, or the time is over.
    fn sleep(&self, limit: Option<Duration>) {
        let source = self.source().clone();
        match source {
            Some(source) => self.read(source, limit),
            None if self.begin_sleep(PARKED) => match limit {
                Some(limit) => thread::park_timeout(limit),
                None => thread::park(),
            },
            None => {}
        }
    }

    fn read(&self, source: Arc<dyn ReadSource>, limit: Option<Duration>) {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let Some(bell) = &self.bell else { return };
        if !self.begin_sleep(READING) {
            return;
        }
        let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
        let (socket, rung) = (source.socket(), bell.as_fd());
        let mut ready = [PollFd::new(&socket, PollFlags::IN), PollFd::new(&rung, PollFlags::IN)];
        // A signal or an error ends the sleep too. The caller then polls the work again.
        let _ = poll(&mut ready, limit.as_ref());
        // The answer wakes this thread, which is awake already. So it must not ring its own bell.
        self.state.store(AWAKE, Ordering::SeqCst);
        let [is_readable, is_rung] = ready.map(|fd| !fd.revents().is_empty());
        if is_rung {
            bell.silence();
        }
        if is_readable {
            source.read();
        }
    }
}

impl Wake for Blocked {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        match self.state.swap(WOKEN, Ordering::SeqCst) {
            PARKED => self.thread.unpark(),
            READING => {
                if let Some(bell) = &self.bell {
                    bell.ring();
                }
            }
            _ => {}
        }
    }
}

/// Marks the current thread as blocked.
struct Waiting {
    /// The blocked call around this one, if there is one.
    outer: Option<Arc<Blocked>>,
}

impl Waiting {
    fn begin(thread: &Arc<Blocked>) -> Self {
        Waiting { outer: WAITING.replace(Some(thread.clone())) }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(outer) = &self.outer {
            // Its waker may have been called in the meantime.
            outer.state.store(WOKEN, Ordering::SeqCst);
        }
        WAITING.set(self.outer.take());
    }
}

/// Lets one blocked thread read a source until this value is dropped.
pub(crate) struct DirectRead(Arc<Blocked>);

impl DirectRead {
    /// Makes the current thread read `source` while it sleeps.
    ///
    /// Returns `None` if the thread isn't blocked or already reads another source.
    pub(crate) fn begin(source: impl FnOnce() -> Arc<dyn ReadSource>) -> Option<Self> {
        let thread = WAITING.with_borrow(Option::clone)?;
        if thread.bell.is_some() {
            let mut reads = thread.source();
            if reads.is_none() {
                *reads = Some(source());
                drop(reads);
                return Some(DirectRead(thread));
            }
        }
        None
    }

    /// Returns true if the current thread reads the source.
    pub(crate) fn is_here(&self) -> bool {
        WAITING.with_borrow(|thread| thread.as_ref().is_some_and(|it| Arc::ptr_eq(it, &self.0)))
    }
}

impl Drop for DirectRead {
    fn drop(&mut self) {
        let _source = self.0.source().take();
    }
}
