//! Event loops of a host that read the answers to their own calls.
//!
//! If the engine's thread read an answer, it would then have to wake the event loop.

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

use crate::runtime::engine::{Engine, Entered, Executor, process_id};
use crate::runtime::fork::SameProcess;
use crate::runtime::unix::Poller;

/// The engine continues a call that its event loop hasn't finished after one to two of these
/// periods. The event loop may be busy, and then the lease would not be renewed.
const PATIENCE: Duration = Duration::from_millis(5);
/// The engine looks after an event loop until it makes no calls for this many periods.
const QUIET_PERIODS: u32 = 20;

/// An event loop of a host, such as Node's. It runs its own calls and reads the answers to them.
pub struct EventLoop {
    engine: &'static Engine,
    poller: Poller,
    sources: Mutex<Sources>,
    calls: Mutex<Calls>,
    /// Tells this event loop from all others, even from those that have ended.
    pub(in crate::runtime) number: u64,
    /// The process that the event loop belongs to. A forked child has a copy that it must not use,
    /// because both share the poller and the connections.
    process: u32,
}

#[derive(Default)]
struct Sources {
    by_number: HashMap<u64, (OwnedFd, Arc<Read>)>,
    last: u64,
}

/// Reads a source. Returns false if no call needs the source any more.
pub(crate) type Read = dyn Fn() -> bool + Send + Sync;

/// The calls that the engine hasn't looked at yet.
#[derive(Default)]
struct Calls {
    new: Vec<Arc<Call>>,
    old: Vec<Arc<Call>>,
    /// True while a task of the engine looks after them.
    has_guard: bool,
}

impl EventLoop {
    /// Creates the part of an event loop that the host can watch.
    ///
    /// # Errors
    ///
    /// The system has no free descriptor or no `epoll`. The engine can read for such a host.
    pub fn new(engine: &'static Engine) -> io::Result<Arc<Self>> {
        static LAST: AtomicU64 = AtomicU64::new(0);
        let poller = Poller::new()?;
        Ok(Arc::new(EventLoop {
            engine,
            poller,
            sources: Mutex::default(),
            calls: Mutex::default(),
            number: LAST.fetch_add(1, Ordering::Relaxed),
            process: process_id(),
        }))
    }

    /// Returns false in a forked child of the process that the event loop belongs to.
    pub fn is_here(&self) -> bool {
        self.process == process_id()
    }

    /// Returns the descriptor that is readable when an answer has arrived. The event loop then calls
    /// [`turn`](EventLoop::turn).
    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }

    /// Reads the answers that have arrived, and continues the calls that waited for them.
    pub fn turn(self: &Arc<Self>) {
        if !self.is_here() {
            return;
        }
        self.run(|| {
            for number in self.poller.ready() {
                let source = self.sources().by_number.get(&number).map(|(_, read)| read.clone());
                let Some(read) = source else { continue };
                // The host may be written in C, which a panic must not reach.
                if !catch_unwind(AssertUnwindSafe(|| read())).unwrap_or(false) {
                    self.forget(number);
                }
            }
        });
    }

    /// Makes the descriptor readable when the host's `bell` is. A turn then calls `silence`.
    ///
    /// # Errors
    ///
    /// The system has no free descriptor.
    pub fn add_bell(
        self: &Arc<Self>,
        bell: BorrowedFd<'_>,
        silence: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<()> {
        let read = move || {
            silence();
            true
        };
        self.add(bell, Arc::new(read)).map(drop)
    }

    /// Begins `work` on the thread of the event loop, so its first request leaves at once.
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
        self.run(|| call.step());
        if call.is_over() {
            return;
        }
        let mut calls = self.calls();
        calls.new.push(call.clone());
        if !std::mem::replace(&mut calls.has_guard, true) {
            drop(self.engine.spawn(guard(Arc::downgrade(self))));
        }
        drop(calls);
        // Another thread may have woken the call after its first step.
        if call.is_woken.load(Ordering::SeqCst) {
            call.move_to_engine();
        }
    }

    /// Runs `first`, and then the calls that it wakes.
    fn run(self: &Arc<Self>, first: impl FnOnce()) {
        let _inside = Entered::at(self.engine.runtime(), Executor::Loop(self.clone()));
        let _same = SameProcess::begin();
        let outer = WOKEN.replace(Some(VecDeque::new()));
        first();
        let next = || WOKEN.with_borrow_mut(|woken| woken.as_mut().and_then(VecDeque::pop_front));
        while let Some(call) = next() {
            call.step();
        }
        WOKEN.set(outer);
    }

    /// Lets the event loop call `read` when the socket is readable, until `read` returns false or
    /// the returned value is dropped.
    pub(crate) fn watch(
        self: &Arc<Self>,
        socket: BorrowedFd<'_>,
        read: Arc<Read>,
    ) -> io::Result<SocketRegistration> {
        let number = self.add(socket, read)?;
        Ok(SocketRegistration { event_loop: Arc::downgrade(self), number, process: process_id() })
    }

    fn add(&self, socket: BorrowedFd<'_>, read: Arc<Read>) -> io::Result<u64> {
        // This is a separate descriptor, so that the poller can forget the socket after its owner
        // has closed it.
        let socket = socket.try_clone_to_owned()?;
        let mut sources = self.sources();
        sources.last += 1;
        let number = sources.last;
        self.poller.add(&socket, number)?;
        sources.by_number.insert(number, (socket, read));
        Ok(number)
    }

    fn forget(&self, number: u64) {
        let source = self.sources().by_number.remove(&number);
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

/// Moves calls to the engine that their event loop doesn't finish soon.
async fn guard(event_loop: Weak<EventLoop>) {
    let mut quiet = 0;
    while quiet < QUIET_PERIODS {
        sleep(PATIENCE).await;
        let Some(event_loop) = event_loop.upgrade() else { return };
        let mut calls = event_loop.calls();
        let new = std::mem::take(&mut calls.new);
        quiet = if new.is_empty() { quiet + 1 } else { 0 };
        let old = std::mem::replace(&mut calls.old, new);
        calls.has_guard = quiet < QUIET_PERIODS;
        drop(calls);
        let (_, polled): (Vec<_>, Vec<_>) = old.into_iter().partition(|call| call.move_to_engine());
        if !polled.is_empty() {
            quiet = 0;
            event_loop.calls().new.extend(polled);
        }
    }
}

/// A source that an event loop watches.
pub(crate) struct SocketRegistration {
    event_loop: Weak<EventLoop>,
    number: u64,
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
            event_loop.forget(self.number);
        }
    }
}

thread_local! {
    /// The calls that were woken on this thread, while it runs calls of its event loop.
    static WOKEN: RefCell<Option<VecDeque<Arc<Call>>>> = const { RefCell::new(None) };
}

/// A call that an event loop runs, until it is woken on another thread.
struct Call {
    /// `None` once the call is over or runs on the engine.
    work: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    is_woken: AtomicBool,
    engine: &'static Engine,
}

impl Call {
    fn step(self: &Arc<Self>) {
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
            self.go_on();
        }
    }

    fn go_on(self: &Arc<Self>) {
        // An ending thread has no such list any more.
        let is_here = WOKEN.try_with(|woken| match &mut *woken.borrow_mut() {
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

    fn is_over(&self) -> bool {
        self.work.try_lock().is_ok_and(|work| work.is_none())
    }
}

impl Wake for Call {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.go_on();
    }
}
