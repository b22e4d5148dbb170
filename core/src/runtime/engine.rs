//! The engine: one background thread per process for fencelock's own work.
//!
//! Connections, timers, renewals and background releases run on this thread. Your runtime may
//! block, end, stand idle or pause its clock without losing a lease.

use std::cell::RefCell;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Handle, Id, Runtime};
use tokio::task::{JoinHandle, unconstrained};

use crate::error::{Error, ErrorKind, Result};
use crate::runtime::fork::SameProcess;
pub use crate::runtime::fork::{PerProcess, id as process_id, report as report_process};
use crate::runtime::pending;
use crate::runtime::unix::blocked;
pub use crate::runtime::unix::event_loop::EventLoop;

static ENGINE: PerProcess<Engine> = PerProcess::new();

/// The engine of one process. A forked child starts its own.
#[derive(Debug)]
pub struct Engine {
    /// `None` only while the engine is dropped.
    runtime: Option<Runtime>,
    /// True for a binding, which closes all clients when the process exits.
    has_host: bool,
}

impl Engine {
    /// Returns the engine of this process and starts it if there is none yet.
    ///
    /// # Errors
    ///
    /// `Internal` when the system can't start a thread.
    pub fn current() -> Result<&'static Engine> {
        ENGINE.get_or_try_make(|| Engine::start(None))
    }

    /// [`current`](Engine::current) for a binding, which closes all clients when the process
    /// exits. Each new thread of the engine calls `on_thread_start` first.
    pub fn for_host(on_thread_start: fn()) -> Result<&'static Engine> {
        ENGINE.get_or_try_make(|| Engine::start(Some(on_thread_start)))
    }

    fn start(on_thread_start: Option<fn()>) -> Result<Engine> {
        // One thread moves bytes between sockets and callers. With a second one, an uncontended
        // acquire and release from Python took 9.3 context switches instead of 6.1.
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("fencelock")
            .on_thread_start(on_thread_start.unwrap_or(|| {}))
            .enable_all()
            .build()
            .map_err(|e| {
                Error::new(ErrorKind::Internal, "the system can't start a thread").with_source(e)
            })?;
        Ok(Engine { runtime: Some(runtime), has_host: on_thread_start.is_some() })
    }

    /// Runs `work` to its end on the calling thread.
    pub fn block_on<F: Future>(&self, work: F) -> F::Output {
        self.wait(pin!(work), None).expect("the wait has no limit")
    }

    /// Runs `work` on the calling thread for at most this long.
    ///
    /// Returns `None` when the time is over. You can continue the work later, even on another
    /// thread.
    pub fn block_on_for<F: Future + ?Sized>(
        &self,
        limit: Duration,
        work: Pin<&mut F>,
    ) -> Option<F::Output> {
        self.wait(work, Some(limit))
    }

    fn wait<F: Future + ?Sized>(
        &self,
        work: Pin<&mut F>,
        limit: Option<Duration>,
    ) -> Option<F::Output> {
        let _same = SameProcess::begin();
        let _inside = Entered::blocked(self.runtime());
        // In async code, a blocking call has the budget of its task. This thread never renews that
        // budget, so the work must run without one.
        blocked::wait_for(pin!(unconstrained(work)), limit)
    }

    /// Runs `work` on the engine's thread.
    pub fn spawn<F>(&self, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.runtime().spawn(work)
    }

    /// Begins `work` on the calling thread, so its first request leaves at once.
    ///
    /// The engine's thread continues the work. Returns `None` if the work is already done.
    pub fn begin<F>(&self, work: F) -> Option<JoinHandle<()>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut work = Box::pin(work);
        let first = {
            let _inside = Entered::blocked(self.runtime());
            // This poll needs no waker, because the engine polls the work again.
            pin!(unconstrained(work.as_mut())).poll(&mut Context::from_waker(Waker::noop()))
        };
        first.is_pending().then(|| self.spawn(work))
    }

    /// Spawns the release of a lease or of a place in the queue.
    ///
    /// If the calling thread ends first, it waits for the answer. Otherwise the process would exit
    /// at the end of `main` before the release is done.
    pub(crate) fn release<F>(&self, work: F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.has_host { self.spawn(work) } else { self.spawn(pending::tracked(work)) }
    }

    /// Runs `work` in the caller's task.
    ///
    /// The timers, connections and tasks that `work` creates belong to the engine, not to the
    /// caller's runtime.
    pub(crate) async fn call<F: Future>(&self, work: F) -> F::Output {
        let work = pin!(Some(work));
        Inside { runtime: self.runtime(), work }.await
    }

    /// Runs `work` inside the engine's runtime. For work that doesn't wait; see
    /// [`call`](Engine::call).
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _inside = Entered::new(self.runtime());
        work()
    }

    pub(super) fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the engine is in use")
    }
}

impl Drop for Engine {
    /// Stops a surplus engine: another thread started the engine of this process a moment earlier.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The place that polls a call. It also reads the answers to it.
#[derive(Clone)]
pub(crate) enum Executor {
    Runtime(Handle),
    Loop(Arc<EventLoop>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutorId {
    Runtime(Id),
    /// The number of the event loop.
    Loop(u64),
}

impl Executor {
    pub(crate) fn id(&self) -> ExecutorId {
        match self {
            Executor::Runtime(runtime) => ExecutorId::Runtime(runtime.id()),
            Executor::Loop(event_loop) => ExecutorId::Loop(event_loop.number),
        }
    }
}

thread_local! {
    /// The caller's place, while this thread polls a call inside the engine's runtime.
    static CALLER: RefCell<Option<Executor>> = const { RefCell::new(None) };
}

/// Returns the place of the task that makes the current call.
///
/// For the engine's own work and for blocked threads, that is the engine's runtime.
pub(crate) fn caller_executor() -> Executor {
    CALLER.with_borrow(Option::clone).unwrap_or_else(|| Executor::Runtime(Handle::current()))
}

/// A guard that keeps the current thread inside the engine's runtime.
pub(super) struct Entered<'a> {
    _inside: EnterGuard<'a>,
    caller_before: Option<Executor>,
}

impl<'a> Entered<'a> {
    fn new(runtime: &'a Runtime) -> Self {
        let caller = Handle::try_current().ok();
        let caller_before = match caller.filter(|caller| caller.id() != runtime.handle().id()) {
            Some(caller) => CALLER.replace(Some(Executor::Runtime(caller))),
            None => CALLER.with_borrow(Option::clone),
        };
        Entered { _inside: runtime.enter(), caller_before }
    }

    /// Enters the runtime for a blocked thread. The thread's own runtime may need this thread, so
    /// it can't read for it.
    fn blocked(runtime: &'a Runtime) -> Self {
        Entered { _inside: runtime.enter(), caller_before: CALLER.take() }
    }

    /// Enters the runtime for calls that this place polls.
    pub(super) fn at(runtime: &'a Runtime, place: Executor) -> Self {
        Entered { _inside: runtime.enter(), caller_before: CALLER.replace(Some(place)) }
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        CALLER.set(self.caller_before.take());
    }
}

/// Work that is polled and dropped inside the engine's runtime.
struct Inside<'a, F> {
    runtime: &'a Runtime,
    work: Pin<&'a mut Option<F>>,
}

impl<F: Future> Future for Inside<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let _inside = Entered::new(self.runtime);
        let _same = SameProcess::begin();
        let work = self.work.as_mut().as_pin_mut().expect("work is only dropped at the end");
        work.poll(cx)
    }
}

impl<F> Drop for Inside<'_, F> {
    fn drop(&mut self) {
        let _inside = Entered::new(self.runtime);
        self.work.set(None);
    }
}
