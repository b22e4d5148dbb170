//! The bridge that brings the results of calls into one event loop, of the main thread or a worker.
//!
//! The event loop reads the replies to its calls itself. If it is busy, the engine does. The
//! results then wait in a queue here, and a threadsafe function without arguments wakes the event
//! loop. Node leaks the arguments of such a function if its environment ends first. A leaked lease
//! would be renewed forever.

use std::cell::{Cell, OnceCell};
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use fencelock::Result;
use fencelock::engine::EventLoop;
use fencelock_shared::operation::{self, BoxedOperation};
use fencelock_shared::{OpenClient, Output, Runtime, runtime};
use futures_util::FutureExt;
use futures_util::future::join_all;
use napi::bindgen_prelude::{Either6, Function, FunctionRef, Unknown};
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi::{Env, Status, sys};
use napi_derive::napi;

use crate::errors::{ErrorData, NativeError, internal, to_native_error};
#[cfg(unix)]
use crate::poll;
use crate::value::{CallResult, to_js};
use crate::warnings;

/// The id of a call. It is exact in JavaScript and never used again.
pub(crate) type CallId = f64;

/// A function that wakes the event loop, but doesn't keep it alive.
type Waker = ThreadsafeFunction<(), Unknown<'static>, (), Status, false, true>;

/// An operation of the core that has not begun.
pub(crate) struct Call {
    work: BoxedOperation,
    /// True if the process must stay alive until the call ends.
    awaited: bool,
}

impl Call {
    pub(crate) fn new<T: Into<Output>>(
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Call { work: operation::boxed(work), awaited: true }
    }

    /// Lets the process end before this call, which only watches a lease.
    pub(crate) fn detached(self) -> Self {
        Call { awaited: false, ..self }
    }
}

/// The results and warnings that wait for the event loop of one environment.
pub(crate) struct CompletionQueue {
    waker: Waker,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    /// True once the environment has ended. The queue then accepts nothing more.
    closed: bool,
    /// True while the event loop reads replies. It takes the results right after that.
    is_reading: bool,
    /// True from a call of the waker until the event loop takes the entries.
    is_woken: bool,
    ended: Vec<(CallId, bool, Result<Output>)>,
    warnings: Vec<Warning>,
    /// The clients that this environment has connected. It closes them when it ends.
    clients: Vec<Weak<OpenClient>>,
}

impl CompletionQueue {
    fn push(&self, id: CallId, awaited: bool, outcome: Result<Output>) {
        // A watch that ends without a loss has nothing to report, so it waits for the next result,
        // which is usually that of the release.
        let may_wait = !awaited && outcome.is_ok();
        self.add(may_wait, |state| state.ended.push((id, awaited, outcome)));
    }

    /// Queues a warning. Returns false if this environment can't show it.
    pub(crate) fn warn(&self, is_bug: bool, message: &str) -> bool {
        let warning = Warning { is_bug, message: message.to_owned() };
        self.add(false, |state| state.warnings.push(warning))
    }

    /// Adds an entry and wakes the event loop. Dropping an undelivered entry releases its lease.
    ///
    /// If the entry `may_wait` and is the only one, the next entry wakes the event loop for both.
    fn add(&self, may_wait: bool, add: impl FnOnce(&mut QueueState)) -> bool {
        let mut state = self.state();
        if state.closed {
            return false;
        }
        let skips_wake = state.is_reading || state.is_woken || (may_wait && state.ended.is_empty());
        state.is_woken |= !skips_wake;
        add(&mut state);
        drop(state);
        skips_wake || self.waker.call((), ThreadsafeFunctionCallMode::NonBlocking) == Status::Ok
    }

    /// Reads the replies that have arrived. Returns true if there are results or warnings.
    #[cfg(unix)]
    fn turn(&self, event_loop: &Arc<EventLoop>) -> bool {
        self.state().is_reading = true;
        event_loop.turn();
        let mut state = self.state();
        state.is_reading = false;
        !state.ended.is_empty() || !state.warnings.is_empty()
    }

    /// Closes the clients of an ending environment, which releases their leases.
    fn close(&self) {
        let QueueState { ended, clients, .. } = std::mem::replace(
            &mut *self.state(),
            QueueState { closed: true, ..QueueState::default() },
        );
        drop(ended);
        let clients: Vec<_> = clients.iter().filter_map(Weak::upgrade).collect();
        if let Some(runtime) = Runtime::existing().filter(|_| !clients.is_empty()) {
            runtime.run_exit_step(join_all(clients.iter().map(|client| client.close_at_exit())));
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of a call that was begun.
#[napi(object, object_from_js = false)]
pub struct Completion {
    /// The id of the call.
    pub id: CallId,
    /// The value, if the call succeeded.
    pub value: CallResult,
    /// The error, if the call failed.
    pub error: Option<ErrorData>,
}

/// A warning for `process.emitWarning`.
#[napi(object, object_from_js = false)]
pub struct Warning {
    /// True for a bug in fencelock.
    pub is_bug: bool,
    /// One line.
    pub message: String,
}

/// The results and warnings since the last call of `drain`.
#[napi(object, object_from_js = false)]
pub struct Drained {
    /// The calls that have ended.
    pub ended: Vec<Completion>,
    /// The warnings, or `None` if there are none, as nearly always.
    pub warnings: Option<Vec<Warning>>,
}

/// The bridge of one environment. All its methods run on that environment's thread.
#[napi]
pub struct Bridge {
    queue: Arc<CompletionQueue>,
    /// The function that the event loop calls after it got results.
    #[cfg_attr(windows, expect(dead_code))]
    on_wake: Arc<FunctionRef<(), Unknown<'static>>>,
    /// Reads the replies since the first call. `None` if the engine has to read them all.
    event_loop: OnceCell<Option<Arc<EventLoop>>>,
    is_worker: bool,
    next_id: Cell<CallId>,
    /// The number of calls in flight that must keep the event loop alive.
    awaited: Cell<usize>,
}

#[napi]
impl Bridge {
    /// Creates a bridge. It calls `on_wake` in the event loop when `drain` has something to return.
    #[napi(constructor)]
    pub fn new(
        env: Env,
        on_wake: Function<'_, (), Unknown<'static>>,
        is_worker: bool,
    ) -> Result<Self, NativeError> {
        let waker = on_wake.build_threadsafe_function().weak::<true>().build();
        let waker = waker.map_err(|e| internal(&e))?;
        let queue = Arc::new(CompletionQueue { waker, state: Mutex::default() });
        warnings::listen(Arc::downgrade(&queue));
        let on_wake = Arc::new(on_wake.create_ref().map_err(|e| internal(&e))?);
        let hook = env.add_env_cleanup_hook(queue.clone(), |queue| queue.close());
        hook.map_err(|e| internal(&e))?;
        let (event_loop, next_id, awaited) = (OnceCell::new(), Cell::new(1.0), Cell::new(0));
        Ok(Bridge { queue, on_wake, event_loop, is_worker, next_id, awaited })
    }

    /// Returns the results and warnings since the last call.
    #[napi(catch_unwind)]
    pub fn drain(&self, env: Env) -> Drained {
        let (ended, warnings) = {
            let mut state = self.queue.state();
            state.is_woken = false;
            (std::mem::take(&mut state.ended), std::mem::take(&mut state.warnings))
        };
        let awaited = ended.iter().filter(|(_, awaited, _)| *awaited).count();
        self.awaited.set(self.awaited.get() - awaited);
        if awaited > 0 && self.awaited.get() == 0 {
            self.keep_alive(&env, false);
        }
        let outcome = |(id, _, outcome): (CallId, bool, Result<Output>)| match outcome {
            Ok(value) => Completion { id, value: self.to_js(value), error: None },
            Err(error) => Completion { id, value: None, error: Some((&error).into()) },
        };
        Drained {
            ended: ended.into_iter().map(outcome).collect(),
            warnings: Some(warnings).filter(|warnings| !warnings.is_empty()),
        }
    }
}

impl Bridge {
    /// Makes a call on this thread, or begins the call and returns its id.
    pub(crate) fn run(
        &self,
        env: Env,
        blocking: bool,
        call: Call,
    ) -> Result<CallResult, NativeError> {
        if blocking {
            let outcome = match Runtime::existing().filter(|_| self.is_worker) {
                // The exit of the process waits for its workers, and can't interrupt this call.
                Some(runtime) => operation::wait(async { runtime.until_exit(call.work).await? }),
                None => operation::wait(call.work),
            };
            // The error is returned, because a thrown one has no field for the holder of the lock.
            return Ok(outcome.map_or_else(
                |error| Some(Either6::F((&error).into())),
                |value| self.to_js(value),
            ));
        }
        let id = self.begin(&env, call).map_err(|error| to_native_error(&error))?;
        Ok(Some(Either6::A(id)))
    }

    fn begin(&self, env: &Env, call: Call) -> Result<CallId> {
        let Call { work, awaited } = call;
        let id = self.next_id.get();
        let queue = self.queue.clone();
        let ended = move |outcome| queue.push(id, awaited, outcome);
        match self.event_loop.get_or_init(|| self.attach_event_loop(env)) {
            Some(event_loop) if !awaited => {
                runtime::check_open()?;
                event_loop.start_watch(work.map(ended));
            }
            event_loop => drop(operation::start_in(event_loop.as_ref(), work, ended)?),
        }
        self.next_id.set(id + 1.0);
        if awaited {
            if self.awaited.get() == 0 {
                self.keep_alive(env, true);
            }
            self.awaited.set(self.awaited.get() + 1);
        }
        Ok(id)
    }

    fn to_js(&self, value: Output) -> CallResult {
        if let Output::Client(client) = &value {
            let clients = &mut self.queue.state().clients;
            clients.retain(|client| client.strong_count() > 0);
            clients.push(Arc::downgrade(client));
        }
        to_js(value)
    }

    /// Makes the event loop read the replies to its calls.
    #[cfg(unix)]
    fn attach_event_loop(&self, env: &Env) -> Option<Arc<EventLoop>> {
        let event_loop = Runtime::current().ok()?.event_loop()?;
        let (env_of_loop, on_wake) = (*env, self.on_wake.clone());
        let (queue, reader) = (self.queue.clone(), event_loop.clone());
        let turn = move || {
            if queue.turn(&reader) {
                poll::invoke_callback(&env_of_loop, &on_wake);
            }
        };
        poll::watch(env, event_loop.descriptor(), turn).then_some(event_loop)
    }

    /// Returns `None`, because the engine reads all replies on Windows.
    #[cfg(windows)]
    fn attach_event_loop(&self, _: &Env) -> Option<Arc<EventLoop>> {
        None
    }

    fn keep_alive(&self, env: &Env, keep: bool) {
        let waker = self.queue.waker.raw();
        // SAFETY: `env` is the caller's environment, and this is its thread. The waker is alive,
        // because its environment is alive and the queue owns a reference to the waker. At worst,
        // Node rejects the call.
        let _ = unsafe {
            if keep {
                sys::napi_ref_threadsafe_function(env.raw(), waker)
            } else {
                sys::napi_unref_threadsafe_function(env.raw(), waker)
            }
        };
    }
}

/// A signal that cancels an acquire.
#[napi]
pub struct Cancel(fencelock_shared::CancelToken);

#[napi]
impl Cancel {
    /// Creates a signal that is not cancelled yet.
    #[napi(constructor)]
    #[allow(clippy::new_without_default)] // for JavaScript
    pub fn new() -> Self {
        Cancel(fencelock_shared::CancelToken::default())
    }

    /// Makes the acquire withdraw from the queue and end soon.
    #[napi]
    pub fn cancel(&self) {
        self.0.cancel();
    }
}

impl Cancel {
    pub(crate) fn cancelled(this: Option<&Self>) -> impl Future<Output = ()> + Send + 'static {
        this.map(|cancel| cancel.0.clone()).unwrap_or_default().cancelled()
    }
}
