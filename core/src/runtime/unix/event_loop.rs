//! Lets the event loop of a host, such as Node's, read the replies to its own calls.
//!
//! If the engine's thread read a reply, it would then have to wake the event loop.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::time::sleep;

use crate::runtime::engine::{Engine, Executor, RuntimeGuard, process_id};
use crate::runtime::fork::CachedPid;
use crate::runtime::unix::Poller;

/// The engine takes over a call that its event loop hasn't finished within one to two of these
/// intervals. Otherwise a busy event loop could delay the call until its lease expires.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(5);
/// The engine stops supervising an event loop after this many intervals without a call.
const MAX_IDLE_INTERVALS: u32 = 20;

/// An event loop of a host, such as Node's. It runs its own calls and reads the replies to them.
pub struct EventLoop {
    engine: &'static Engine,
    poller: Poller,
    sources: Mutex<Sources>,
    calls: Mutex<Calls>,
    /// The id of this event loop. No other event loop of the process ever has the same id.
    pub(in crate::runtime) id: u64,
    /// The process that the event loop belongs to. A forked child has a copy that it must not use,
    /// because both share the poller and the connections.
    process: u32,
}

#[derive(Default)]
struct Sources {
    by_id: HashMap<u64, (OwnedFd, Arc<ReadFn>)>,
    last_id: u64,
}

/// Reads a source. Returns false if no call needs the source any more.
pub(crate) type ReadFn = dyn Fn() -> bool + Send + Sync;

/// The calls that the engine may have to take over: those of this interval and of the previous one.
#[derive(Default)]
struct Calls {
    new: Vec<Arc<Call>>,
    old: Vec<Arc<Call>>,
    /// True while the engine runs [`supervise`] for these calls.
    is_supervised: bool,
}

impl EventLoop {
    /// Creates a poller, whose descriptor the host adds to its own event loop.
    ///
    /// # Errors
    ///
    /// The system has no free descriptor or no `epoll`. The engine then reads the replies instead.
    pub fn new(engine: &'static Engine) -> io::Result<Arc<Self>> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let poller = Poller::new()?;
        Ok(Arc::new(EventLoop {
            engine,
            poller,
            sources: Mutex::default(),
            calls: Mutex::default(),
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            process: process_id(),
        }))
    }

    /// Returns false in a forked child of the process that the event loop belongs to.
    pub fn is_here(&self) -> bool {
        self.process == process_id()
    }

    /// Returns the descriptor that is readable when a reply has arrived. The event loop then calls
    /// [`turn`](EventLoop::turn).
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }

    /// Reads the replies that have arrived, and continues the calls that waited for them.
    pub fn turn(self: &Arc<Self>) {
        if !self.is_here() {
            return;
        }
        self.run(|| {
            for id in self.poller.ready() {
                let source = self.sources().by_id.get(&id).map(|(_, read)| read.clone());
                let Some(read) = source else { continue };
                // The host may be written in C, which a panic must not reach.
                if !catch_unwind(AssertUnwindSafe(|| read())).unwrap_or(false) {
                    self.unregister(id);
                }
            }
        });
    }

    /// Makes the descriptor readable whenever the host's `wakeup` descriptor is.
    /// [`turn`](EventLoop::turn) then calls `reset`.
    ///
    /// # Errors
    ///
    /// The system has no free descriptor.
    pub fn add_wakeup(
        self: &Arc<Self>,
        wakeup: BorrowedFd<'_>,
        reset: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<()> {
        let read = move || {
            reset();
            true
        };
        self.add(wakeup, Arc::new(read)).map(drop)
    }

    /// Starts `work` on the thread of the event loop, so its first request leaves at once.
    pub fn begin(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        if !self.is_here() {
            drop(Engine::current().map(|engine| engine.begin(work)));
            return;
        }
        let call = Arc::new(Call {
            work: Mutex::new(Some(Box::pin(work))),
            is_woken: AtomicBool::new(false),
            engine: self.engine,
        });
        self.run(|| call.poll_once());
        if call.is_done() {
            return;
        }
        let mut calls = self.calls();
        calls.new.push(call.clone());
        if !std::mem::replace(&mut calls.is_supervised, true) {
            drop(self.engine.spawn(supervise(Arc::downgrade(self))));
        }
        drop(calls);
        // Another thread may have woken the call after its first poll.
        if call.is_woken.load(Ordering::SeqCst) {
            call.move_to_engine();
        }
    }

    /// Runs `first`, and then the calls that it wakes.
    fn run(self: &Arc<Self>, first: impl FnOnce()) {
        let _entered =
            RuntimeGuard::for_executor(self.engine.runtime(), Executor::Loop(self.clone()));
        let _cached_pid = CachedPid::enter();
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
        read: Arc<ReadFn>,
    ) -> io::Result<SocketRegistration> {
        let id = self.add(socket, read)?;
        Ok(SocketRegistration { event_loop: Arc::downgrade(self), id, process: process_id() })
    }

    fn add(&self, socket: BorrowedFd<'_>, read: Arc<ReadFn>) -> io::Result<u64> {
        // Duplicate the descriptor, so that the poller can remove the socket after its owner has
        // closed it.
        let socket = socket.try_clone_to_owned()?;
        let mut sources = self.sources();
        sources.last_id += 1;
        let id = sources.last_id;
        self.poller.add(&socket, id)?;
        sources.by_id.insert(id, (socket, read));
        Ok(id)
    }

    fn unregister(&self, id: u64) {
        let source = self.sources().by_id.remove(&id);
        if let Some((socket, _)) = &source {
            self.poller.remove(socket);
        }
    }

    fn sources(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for EventLoop {
    /// Lets the engine finish the calls, such as a release that the program doesn't wait for.
    fn drop(&mut self) {
        let calls = self.calls.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Calls { new, old, .. } = std::mem::take(calls);
        if self.is_here() {
            for call in new.iter().chain(&old) {
                call.move_to_engine();
            }
        } else {
            // The calls belong to the parent process. Dropping them could wait forever for one of
            // the parent's threads.
            std::mem::forget((new, old));
        }
    }
}

/// Moves a call to the engine if its event loop doesn't finish it soon.
async fn supervise(event_loop: Weak<EventLoop>) {
    let mut idle_intervals = 0;
    while idle_intervals < MAX_IDLE_INTERVALS {
        sleep(TAKEOVER_INTERVAL).await;
        let Some(event_loop) = event_loop.upgrade() else { return };
        let mut calls = event_loop.calls();
        let new = std::mem::take(&mut calls.new);
        idle_intervals = if new.is_empty() { idle_intervals + 1 } else { 0 };
        let old = std::mem::replace(&mut calls.old, new);
        calls.is_supervised = idle_intervals < MAX_IDLE_INTERVALS;
        drop(calls);
        let (_, polled): (Vec<_>, Vec<_>) = old.into_iter().partition(|call| call.move_to_engine());
        if !polled.is_empty() {
            idle_intervals = 0;
            event_loop.calls().new.extend(polled);
        }
    }
}

/// Keeps a socket registered with an event loop until it is dropped.
pub(crate) struct SocketRegistration {
    event_loop: Weak<EventLoop>,
    id: u64,
    process: u32,
}

impl SocketRegistration {
    pub(crate) fn has_ended(&self) -> bool {
        self.event_loop.strong_count() == 0
    }
}

impl Drop for SocketRegistration {
    fn drop(&mut self) {
        // A forked child shares the poller with its parent, which still needs the source.
        if self.process == process_id()
            && let Some(event_loop) = self.event_loop.upgrade()
        {
            event_loop.unregister(self.id);
        }
    }
}

thread_local! {
    /// The calls that were woken on this thread, while it runs calls of its event loop.
    static WOKEN_CALLS: RefCell<Option<VecDeque<Arc<Call>>>> = const { RefCell::new(None) };
}

/// A call that an event loop runs, until it is woken on another thread.
struct Call {
    /// `None` once the call is done or runs on the engine.
    work: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    is_woken: AtomicBool,
    engine: &'static Engine,
}

impl Call {
    /// Polls the call once.
    fn poll_once(self: &Arc<Self>) {
        self.is_woken.store(false, Ordering::SeqCst);
        let waker = Waker::from(self.clone());
        let mut work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        let polled = work.as_mut().map(|work| work.as_mut().poll(&mut Context::from_waker(&waker)));
        if polled.is_some_and(|polled| polled.is_ready()) {
            *work = None;
        }
        drop(work);
        // Another thread may have woken the call during the poll. That thread could not move it.
        if self.is_woken.load(Ordering::SeqCst) {
            self.schedule();
        }
    }

    /// Queues a woken call if this thread is running its event loop. Otherwise moves the call to
    /// the engine.
    fn schedule(self: &Arc<Self>) {
        // A thread that is exiting has already destroyed this list.
        let is_here = WOKEN_CALLS.try_with(|woken| match &mut *woken.borrow_mut() {
            Some(woken) => {
                woken.push_back(self.clone());
                true
            }
            None => false,
        });
        if !is_here.unwrap_or(false) {
            self.move_to_engine();
        }
    }

    /// Lets the engine continue the call. Returns false if the event loop polls it at this moment.
    fn move_to_engine(&self) -> bool {
        let Ok(mut work) = self.work.try_lock() else { return false };
        if let Some(work) = work.take() {
            drop(self.engine.spawn(work));
        }
        true
    }

    fn is_done(&self) -> bool {
        self.work.try_lock().is_ok_and(|work| work.is_none())
    }
}

impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.schedule();
    }
}
