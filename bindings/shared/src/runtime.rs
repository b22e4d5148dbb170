//! The state that the bindings of one process share: open clients, calls under way, the host's
//! callbacks and the log.
//!
//! A process can end while calls are under way and the host's interpreter is shutting down. So
//! [`close_all`] ends all work and rejects new work. A forked child gets its own runtime.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use fencelock::engine::{Engine, EventLoop, PerProcess, process_id, report_process};
use fencelock::{Error, ErrorKind, Result};
use tokio::runtime::Builder;

use crate::clients::Clients;
use crate::log::Log;
use crate::panic;
use crate::signals::{self, Blocked};

/// The number of host functions that may block at the same time. Further ones wait.
const HOSTS: usize = 10_000;

/// The longest time that [`close_all`] takes, even if the servers don't answer.
pub const CLOSING: Duration = Duration::from_millis(500);

static RUNTIME: PerProcess<Runtime> = PerProcess::new();

/// The id of the process in which [`close_all`] was called, or 0.
static CLOSED_IN: AtomicU32 = AtomicU32::new(0);

/// The id of the process in which [`close_all`] has returned, or 0.
static ENDED_IN: AtomicU32 = AtomicU32::new(0);

/// The runtime of this process.
pub struct Runtime {
    engine: &'static Engine,
    /// Threads for the host's functions, which may block for any time. The engine has only 512 such
    /// threads, and needs them to look up the names of servers.
    hosts: tokio::runtime::Runtime,
    calls: AtomicUsize,
    pub(crate) clients: Clients,
    pub(crate) log: Log,
}

impl Runtime {
    /// Returns the runtime of this process, and starts it if necessary.
    ///
    /// # Errors
    ///
    /// `Closed` after [`close_all`]; `Internal` when no thread can be started.
    pub fn current() -> Result<&'static Runtime> {
        check_open()?;
        RUNTIME.get_or_try_make(Runtime::start)
    }

    /// Returns the runtime of this process, if it was started.
    pub fn existing() -> Option<&'static Runtime> {
        RUNTIME.existing()
    }

    fn start() -> Result<Runtime> {
        report_forks();
        let blocked = Blocked::here();
        // tokio panics when it can't start any thread.
        let made = panic::catch(|| {
            let engine = Engine::for_host(signals::block)?;
            let hosts = Builder::new_current_thread()
                .max_blocking_threads(HOSTS)
                .thread_name("fencelock-host")
                .on_thread_start(signals::block)
                .build();
            let failed =
                |e| Error::new(ErrorKind::Internal, "no thread could be started").with_source(e);
            Ok((engine, hosts.map_err(failed)?))
        });
        blocked.undo();
        let (engine, hosts) = made?;
        Ok(Runtime {
            engine,
            hosts,
            calls: AtomicUsize::new(0),
            clients: Clients::default(),
            log: Log::default(),
        })
    }

    /// Runs work to its end on the calling thread.
    pub fn block_on<F: Future>(&self, work: F) -> F::Output {
        self.engine.block_on(work)
    }

    /// Runs work on the calling thread for at most `limit`; see [`Engine::block_on_for`].
    pub fn block_on_for<F: Future + ?Sized>(
        &self,
        limit: Duration,
        work: Pin<&mut F>,
    ) -> Option<F::Output> {
        self.engine.block_on_for(limit, work)
    }

    /// Begins work on the calling thread. The engine's thread continues it.
    pub fn spawn<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        drop(self.engine.begin(work));
    }

    /// Returns the part of an event loop that the host can watch, or `None` if the system has none.
    pub fn event_loop(&self) -> Option<Arc<EventLoop>> {
        EventLoop::new(self.engine).ok()
    }

    /// Runs a function of the host once. The function may block and may call fencelock, so it gets
    /// a separate thread. If no thread can be started, it runs on the caller's thread. After
    /// [`close_all`] has returned, it never starts.
    pub fn call_host(&self, work: impl FnOnce() + Send + 'static) {
        let here = Arc::new(Mutex::new(Some(work)));
        let there = here.clone();
        let begun = panic::catch(|| {
            drop(self.hosts.spawn_blocking(move || take_and_run(&there)));
            Ok(())
        });
        if begun.is_err() {
            take_and_run(&here);
        }
    }

    /// Counts a blocking call while the guard lives. [`close_all`] waits for these calls, so that
    /// their threads return to the host's code before the host shuts down.
    pub fn enter(&self) -> Call<'_> {
        self.calls.fetch_add(1, Ordering::AcqRel);
        Call(self)
    }
}

/// A blocking call under way; see [`Runtime::enter`].
pub struct Call<'a>(&'a Runtime);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Lets each forked child report itself, so that nothing has to ask the system for the process id.
fn report_forks() {
    static ARE_REPORTED: AtomicBool = AtomicBool::new(false);
    extern "C" fn in_child() {
        report_process();
    }
    if !ARE_REPORTED.swap(true, Ordering::Relaxed) {
        // SAFETY: the function only asks for the process id and stores it, which a forked child may
        // do.
        let failed = unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
        if failed == 0 {
            report_process();
        }
    }
}

fn take_and_run(work: &Mutex<Option<impl FnOnce()>>) {
    let work = work.lock().unwrap_or_else(PoisonError::into_inner).take();
    match work {
        Some(work) if may_call_host() => work(),
        // Dropping the work could call the host too.
        work => std::mem::forget(work),
    }
}

/// Returns false once [`close_all`] has returned, because the host then destroys its own state.
pub(crate) fn may_call_host() -> bool {
    ENDED_IN.load(Ordering::Acquire) != process_id()
}

/// Returns an error after [`close_all`].
pub fn check_open() -> Result<()> {
    if CLOSED_IN.load(Ordering::Acquire) == process_id() {
        return Err(Error::new(ErrorKind::Closed, "the process is ending; no new work is taken"));
    }
    Ok(())
}

/// Closes all clients of this process, writes out the log and rejects new work. That releases all
/// leases and ends all waits. Call this at the exit of the process. It returns within [`CLOSING`].
pub fn close_all() {
    let end = Instant::now() + CLOSING;
    CLOSED_IN.store(process_id(), Ordering::Release);
    let Some(runtime) = Runtime::existing() else { return };
    runtime.block_on(runtime.clients.close_all(CLOSING));
    // Some threads can't be woken, such as one that connects to a silent server. So this wait is
    // short.
    while runtime.calls.load(Ordering::Acquire) > 0 && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
    runtime.log.close(end.saturating_duration_since(Instant::now()));
    ENDED_IN.store(process_id(), Ordering::Release);
}

/// Accepts work again after [`close_all`], for hosts that restart in the same process.
pub fn reopen() {
    ENDED_IN.store(0, Ordering::Release);
    if CLOSED_IN.swap(0, Ordering::AcqRel) == process_id()
        && let Some(runtime) = Runtime::existing()
    {
        runtime.log.reopen();
    }
}
