//! Blocking calls and event loops on systems without file descriptors. There, the engine reads all
//! replies.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::runtime::engine::Engine;

/// Polls `work` on the current thread until it is done or the timeout expires.
pub(in crate::runtime) fn block_on<F: Future>(
    mut work: Pin<&mut F>,
    timeout: Option<Duration>,
) -> Option<F::Output> {
    let blocked = Arc::new(BlockedThread { thread: thread::current(), is_woken: true.into() });
    let waker = Waker::from(blocked.clone());
    let end = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
    loop {
        blocked.is_woken.store(false, Ordering::SeqCst);
        if let Poll::Ready(output) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        match end.map(|end| end.saturating_duration_since(Instant::now())) {
            Some(Duration::ZERO) => return None,
            // A nested blocking call may have consumed the thread's wake-up.
            _ if blocked.is_woken.load(Ordering::SeqCst) => {}
            Some(left) => thread::park_timeout(left),
            None => thread::park(),
        }
    }
}

struct BlockedThread {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Wake for BlockedThread {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

/// A placeholder for an event loop that reads its own replies. None can be created.
pub enum EventLoop {}

#[allow(missing_docs, reason = "the module `unix` describes these functions")]
impl EventLoop {
    pub fn new(_: &'static Engine) -> io::Result<Arc<Self>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(in crate::runtime) fn id(&self) -> u64 {
        match *self {}
    }

    pub fn is_in_original_process(&self) -> bool {
        match *self {}
    }

    pub fn turn(self: &Arc<Self>) {}

    pub fn start_call(self: &Arc<Self>, _: impl Future<Output = ()> + Send + 'static) {}

    pub fn start_watch(self: &Arc<Self>, _: impl Future<Output = ()> + Send + 'static) {}
}
