//! Lets a host language's event loop, such as Node's, read the replies to its own calls.
//!
//! That saves a thread switch, because the engine's thread doesn't have to read each reply and then
//! wake the event loop.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::time::sleep;

use crate::mutex::Mutex;
use crate::runtime::engine::{Engine, Executor, RuntimeGuard, process_id};
use crate::runtime::fork::PidCacheGuard;
use crate::runtime::unix::Poller;

/// The interval at which the engine checks for unfinished calls. It takes over those older than one
/// interval, so that a busy event loop can't delay a call until its lease expires.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(5);
/// The number of [`TAKEOVER_INTERVAL`]s without a new call, after which the engine stops checking
/// an event loop for slow calls.
const MAX_IDLE_INTERVALS: u32 = 20;

/// A host language's event loop, such as Node's. It runs its own calls and reads their replies.
pub struct EventLoop {
    engine: &'static Engine,
    poller: Poller,
    sources: Mutex<RegisteredSockets>,
    calls: Mutex<RecentCalls>,
    /// An id that is unique within the process and never reused.
    id: u64,
    /// The id of the process that created the event loop. A forked child must not use its copy,
    /// which shares the poller and the connections with the parent.
    pid: u32,
}

#[derive(Default)]
struct RegisteredSockets {
    by_id: HashMap<u64, (OwnedFd, Arc<ReadCallback>)>,
    last_id: u64,
}

/// A callback for a readable descriptor. It returns false to unregister the descriptor.
pub(crate) type ReadCallback = dyn Fn() -> bool + Send + Sync;

/// The calls that started in the current and the previous [`TAKEOVER_INTERVAL`]. If one stays
/// pending for too long, it is moved to the engine's thread.
#[derive(Default)]
struct RecentCalls {
    current: Vec<Arc<EventLoopCall>>,
    previous: Vec<Arc<EventLoopCall>>,
    /// True while the engine runs [`take_over_slow_calls`] for these calls.
    is_supervised: bool,
}

impl EventLoop {
    /// Creates a poller. The binding must add its [`descriptor`](EventLoop::descriptor) to the host
    /// language's event loop.
    ///
    /// # Errors
    ///
    /// Fails if the system has no free file descriptor or no `epoll`. The engine then reads the
    /// replies instead.
    pub fn new(engine: &'static Engine) -> io::Result<Arc<Self>> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let poller = Poller::new()?;
        Ok(Arc::new(EventLoop {
            engine,
            poller,
            sources: Mutex::default(),
            calls: Mutex::default(),
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            pid: process_id(),
        }))
    }

    pub(in crate::runtime) fn id(&self) -> u64 {
        self.id
    }

    /// Returns true in the process that created the event loop, and false in a forked child.
    pub fn is_in_original_process(&self) -> bool {
        self.pid == process_id()
    }

    /// Returns the descriptor that is readable when a reply has arrived. The event loop then calls
    /// [`turn`](EventLoop::turn).
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }

    /// Reads the replies that have arrived, and continues the calls that waited for them.
    pub fn turn(self: &Arc<Self>) {
        if !self.is_in_original_process() {
            return;
        }
        self.run_then_poll_woken_calls(|| {
            for id in self.poller.ready_ids() {
                let source = self.sources.lock().by_id.get(&id).map(|(_, read)| read.clone());
                let Some(read) = source else { continue };
                // Catch panics, because they must not unwind into a caller written in C.
                if !catch_unwind(AssertUnwindSafe(|| read())).unwrap_or(false) {
                    self.unregister(id);
                }
            }
        });
    }

    /// Adds the binding's `wakeup` descriptor to the poller. When it is readable,
    /// [`turn`](EventLoop::turn) calls `reset`.
    ///
    /// # Errors
    ///
    /// Fails if the system has no free file descriptor.
    pub fn add_wakeup(
        self: &Arc<Self>,
        wakeup: BorrowedFd<'_>,
        reset: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<()> {
        let read = move || {
            reset();
            true
        };
        self.register(wakeup, Arc::new(read)).map(drop)
    }

    /// Starts `work` on the event loop's thread, so that its first request is sent without a thread
    /// switch.
    pub fn start_call(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        let Some(call) = self.poll_first(work).filter(|call| !call.is_done()) else { return };
        let mut calls = self.calls.lock();
        calls.current.push(call.clone());
        if !std::mem::replace(&mut calls.is_supervised, true) {
            self.engine.spawn(take_over_slow_calls(Arc::downgrade(self)));
        }
        drop(calls);
        // If another thread has woken the call since its first poll, let the engine continue it.
        if call.is_woken.load(Ordering::SeqCst) {
            call.move_to_engine();
        }
    }

    /// Starts `work` that sends no request, such as a wait for the end of a lease.
    ///
    /// The engine only takes it over when another thread wakes it, because it needs no reply that a
    /// busy event loop could delay. Until then, its waker owns it.
    pub fn start_watch(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        self.poll_first(work);
    }

    /// Polls `work` on this thread. Returns `None` in a forked child, whose engine gets the work.
    fn poll_first(
        self: &Arc<Self>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Option<Arc<EventLoopCall>> {
        if !self.is_in_original_process() {
            drop(Engine::current().map(|engine| engine.poll_then_spawn(work)));
            return None;
        }
        let call = Arc::new(EventLoopCall {
            work: Mutex::new(Some(Box::pin(work))),
            is_woken: AtomicBool::new(false),
            engine: self.engine,
        });
        self.run_then_poll_woken_calls(|| call.poll_once());
        Some(call)
    }

    /// Runs `first`, then polls every call that it woke on this thread, directly or indirectly.
    fn run_then_poll_woken_calls(self: &Arc<Self>, first: impl FnOnce()) {
        let _entered =
            RuntimeGuard::for_executor(self.engine.runtime(), Executor::Loop(self.clone()));
        let _cached_pid = PidCacheGuard::enter();
        let outer = WOKEN_CALLS.replace(Some(VecDeque::new()));
        first();
        let next =
            || WOKEN_CALLS.with_borrow_mut(|woken| woken.as_mut().and_then(VecDeque::pop_front));
        while let Some(call) = next() {
            call.poll_once();
        }
        WOKEN_CALLS.set(outer);
    }

    /// Lets the event loop call `read` when the socket is readable, until `read` returns false or
    /// the returned value is dropped.
    pub(crate) fn watch(
        self: &Arc<Self>,
        socket: BorrowedFd<'_>,
        read: Arc<ReadCallback>,
    ) -> io::Result<SocketRegistration> {
        let id = self.register(socket, read)?;
        Ok(SocketRegistration { event_loop: Arc::downgrade(self), id, pid: process_id() })
    }

    fn register(&self, socket: BorrowedFd<'_>, read: Arc<ReadCallback>) -> io::Result<u64> {
        // Duplicate the descriptor, so that the poller can remove the socket after its owner has
        // closed it.
        let socket = socket.try_clone_to_owned()?;
        let mut sources = self.sources.lock();
        sources.last_id += 1;
        let id = sources.last_id;
        self.poller.add(&socket, id)?;
        sources.by_id.insert(id, (socket, read));
        Ok(id)
    }

    fn unregister(&self, id: u64) {
        let source = self.sources.lock().by_id.remove(&id);
        if let Some((socket, _)) = &source {
            self.poller.remove(socket);
        }
    }
}

impl Drop for EventLoop {
    /// Moves unfinished calls to the engine, so that a release that was never awaited still
    /// completes.
    fn drop(&mut self) {
        let RecentCalls { current, previous, .. } = std::mem::take(&mut *self.calls.lock());
        if self.is_in_original_process() {
            for call in current.iter().chain(&previous) {
                call.move_to_engine();
            }
        } else {
            // Leak the calls, which belong to the parent process. Their destructors could hang on a
            // mutex that was locked during the fork.
            std::mem::forget((current, previous));
        }
    }
}

/// Moves calls to the engine once they have been pending for a full [`TAKEOVER_INTERVAL`].
async fn take_over_slow_calls(event_loop: Weak<EventLoop>) {
    let mut idle_intervals = 0;
    while idle_intervals < MAX_IDLE_INTERVALS {
        sleep(TAKEOVER_INTERVAL).await;
        let Some(event_loop) = event_loop.upgrade() else { return };
        let mut calls = event_loop.calls.lock();
        let new = std::mem::take(&mut calls.current);
        idle_intervals = if new.is_empty() { idle_intervals + 1 } else { 0 };
        let old = std::mem::replace(&mut calls.previous, new);
        calls.is_supervised = idle_intervals < MAX_IDLE_INTERVALS;
        drop(calls);
        let (_, polled): (Vec<_>, Vec<_>) = old.into_iter().partition(|call| call.move_to_engine());
        if !polled.is_empty() {
            idle_intervals = 0;
            event_loop.calls.lock().current.extend(polled);
        }
    }
}

/// Keeps a socket registered with an event loop until it is dropped.
pub(crate) struct SocketRegistration {
    event_loop: Weak<EventLoop>,
    id: u64,
    pid: u32,
}

impl SocketRegistration {
    pub(crate) fn has_ended(&self) -> bool {
        self.event_loop.strong_count() == 0
    }
}

impl Drop for SocketRegistration {
    fn drop(&mut self) {
        // Don't unregister in a forked child. It shares the poller with its parent, which still
        // needs the socket.
        if self.pid == process_id()
            && let Some(event_loop) = self.event_loop.upgrade()
        {
            event_loop.unregister(self.id);
        }
    }
}

thread_local! {
    /// The queue of calls to poll next. It is `Some` only while this thread runs an event loop's
    /// calls.
    static WOKEN_CALLS: RefCell<Option<VecDeque<Arc<EventLoopCall>>>> =
        const { RefCell::new(None) };
}

/// A future that runs on an event loop. It moves to the engine if another thread wakes it.
struct EventLoopCall {
    /// The future, or `None` once it has completed or moved to the engine.
    work: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    is_woken: AtomicBool,
    engine: &'static Engine,
}

impl EventLoopCall {
    fn poll_once(self: &Arc<Self>) {
        self.is_woken.store(false, Ordering::SeqCst);
        let waker = Waker::from(self.clone());
        let mut work = self.work.lock();
        let polled = work.as_mut().map(|work| work.as_mut().poll(&mut Context::from_waker(&waker)));
        if polled.is_some_and(|polled| polled.is_ready()) {
            *work = None;
        }
        drop(work);
        // If another thread woke the call during this poll, it couldn't schedule the call, because
        // `work` was locked. Schedule the call now, so that the wake-up isn't lost.
        if self.is_woken.load(Ordering::SeqCst) {
            self.schedule();
        }
    }

    /// Queues a woken call if this thread is running its event loop. Otherwise moves the call to
    /// the engine.
    fn schedule(self: &Arc<Self>) {
        // Use `try_with`, because an exiting thread may already have destroyed its thread-locals.
        let was_queued = WOKEN_CALLS.try_with(|woken| match &mut *woken.borrow_mut() {
            Some(woken) => {
                woken.push_back(self.clone());
                true
            }
            None => false,
        });
        if !was_queued.unwrap_or(false) {
            self.move_to_engine();
        }
    }

    /// Moves the call to the engine's thread. Returns false if the event loop is polling it right
    /// now.
    fn move_to_engine(&self) -> bool {
        let Some(mut work) = self.work.try_lock() else { return false };
        if let Some(work) = work.take() {
            self.engine.spawn(work);
        }
        true
    }

    fn is_done(&self) -> bool {
        self.work.try_lock().is_some_and(|work| work.is_none())
    }
}

impl Wake for EventLoopCall {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.schedule();
    }
}
