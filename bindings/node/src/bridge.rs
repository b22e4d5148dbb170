//! The bridge that brings the results of calls into one event loop, of the main thread or a worker.
//!
//! The event loop reads the answers to its calls itself. If it is busy, the engine does. The results
//! then wait in a queue here, and a threadsafe function without arguments wakes the event loop. Node
//! leaks the arguments of such a function if its environment ends first. A leaked lease would be
//! renewed forever.

use std::cell::{Cell, OnceCell};
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use fencelock::Result;
use fencelock::engine::EventLoop;
use fencelock_shared::operation::{self, Work};
use fencelock_shared::{OpenClient, Runtime, Value, runtime};
use futures_util::future::join_all;
use napi::bindgen_prelude::{Either6, Function, FunctionRef, Unknown};
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi::{Env, Status, sys};
use napi_derive::napi;

use crate::errors::{Failure, Thrown, internal, thrown};
use crate::value::{Reply, reply};
use crate::{poll, warnings};

/// The number of a call. It is exact in JavaScript and never used again.
pub(crate) type Number = f64;

/// A function that wakes the event loop, but doesn't keep it alive.
type Bell = ThreadsafeFunction<(), Unknown<'static>, (), Status, false, true>;

/// An operation of the core that has not begun.
pub(crate) struct Call {
    work: Work,
    /// True if the process must stay alive until the call ends.
    awaited: bool,
}

impl Call {
    pub(crate) fn new<T: Into<Value>>(
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Self {
        Call { work: operation::work(work), awaited: true }
    }

    /// Lets the process end before this call, which only watches a lease.
    pub(crate) fn watching(self) -> Self {
        Call { awaited: false, ..self }
    }
}

/// The queue of one environment.
pub(crate) struct Queue {
    bell: Bell,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// True once the environment has ended. The queue then accepts nothing more.
    closed: bool,
    /// True while the event loop reads answers. It takes the results right after that.
    reading: bool,
    ended: Vec<(Number, bool, Result<Value>)>,
    warnings: Vec<Warning>,
    /// The clients that this environment has connected. It closes them when it ends.
    clients: Vec<Weak<OpenClient>>,
}

impl Queue {
    fn push(&self, number: Number, awaited: bool, outcome: Result<Value>) {
        self.add(|state| state.ended.push((number, awaited, outcome)));
    }

    /// Queues a warning. Returns false if this environment can't show it.
    pub(crate) fn warn(&self, fault: bool, message: &str) -> bool {
        self.add(|state| state.warnings.push(Warning { fault, message: message.to_owned() }))
    }

    /// Adds an entry and wakes the event loop. Dropping an undelivered entry releases its lease.
    fn add(&self, add: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state();
        if state.closed {
            return false;
        }
        let rung = state.reading || !state.ended.is_empty() || !state.warnings.is_empty();
        add(&mut state);
        drop(state);
        rung || self.bell.call((), ThreadsafeFunctionCallMode::NonBlocking) == Status::Ok
    }

    /// Reads the answers that have arrived. Returns true if there are results or warnings.
    fn turn(&self, event_loop: &Arc<EventLoop>) -> bool {
        self.state().reading = true;
        event_loop.turn();
        let mut state = self.state();
        state.reading = false;
        !state.ended.is_empty() || !state.warnings.is_empty()
    }

    /// Closes the clients of an ending environment, which releases their leases.
    fn close(&self) {
        let State { ended, clients, .. } =
            std::mem::replace(&mut *self.state(), State { closed: true, ..State::default() });
        drop(ended);
        let clients: Vec<_> = clients.iter().filter_map(Weak::upgrade).collect();
        if let Some(runtime) = Runtime::existing().filter(|_| !clients.is_empty()) {
            let closing = join_all(clients.iter().map(|client| client.close()));
            let closing = async { tokio::time::timeout(runtime::CLOSING, closing).await };
            let _ = runtime.block_on(closing);
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of a call that was begun.
#[napi(object, object_from_js = false)]
pub struct Outcome {
    /// The number of the call.
    pub number: Number,
    /// The value, if the call succeeded.
    pub value: Reply,
    /// The error, if the call failed.
    pub failure: Option<Failure>,
}

/// A warning for `process.emitWarning`.
#[napi(object, object_from_js = false)]
pub struct Warning {
    /// True for a fault of fencelock.
    pub fault: bool,
    /// One line.
    pub message: String,
}

/// The results and warnings since the last call of `drain`.
#[napi(object, object_from_js = false)]
pub struct News {
    /// The calls that have ended.
    pub ended: Vec<Outcome>,
    /// The warnings, or `None` if there are none, as nearly always.
    pub warnings: Option<Vec<Warning>>,
}

/// The bridge of one environment. All its methods run on that environment's thread.
#[napi]
pub struct Bridge {
    queue: Arc<Queue>,
    /// The function that the event loop calls after it got results.
    ring: Arc<FunctionRef<(), Unknown<'static>>>,
    /// Reads the answers since the first call. `None` if the engine has to read them all.
    event_loop: OnceCell<Option<Arc<EventLoop>>>,
    next: Cell<Number>,
    /// The number of calls under way that must keep the event loop alive.
    awaited: Cell<usize>,
}

#[napi]
impl Bridge {
    /// Creates a bridge. It calls `ring` in the event loop when `drain` has something to return.
    #[napi(constructor)]
    pub fn new(env: Env, ring: Function<'_, (), Unknown<'static>>) -> Result<Self, Thrown> {
        let bell = ring.build_threadsafe_function().weak::<true>().build();
        let bell = bell.map_err(|e| internal(&e))?;
        let queue = Arc::new(Queue { bell, state: Mutex::default() });
        warnings::listen(Arc::downgrade(&queue));
        let ring = Arc::new(ring.create_ref().map_err(|e| internal(&e))?);
        let hook = env.add_env_cleanup_hook(queue.clone(), |queue| queue.close());
        hook.map_err(|e| internal(&e))?;
        let (event_loop, next, awaited) = (OnceCell::new(), Cell::new(1.0), Cell::new(0));
        Ok(Bridge { queue, ring, event_loop, next, awaited })
    }

    /// Returns the results and warnings since the last call. It must empty the queue, because only
    /// the first entry of an empty queue wakes the event loop.
    #[napi(catch_unwind)]
    pub fn drain(&self, env: Env) -> News {
        let (ended, warnings) = {
            let mut state = self.queue.state();
            (std::mem::take(&mut state.ended), std::mem::take(&mut state.warnings))
        };
        let awaited = ended.iter().filter(|(_, awaited, _)| *awaited).count();
        self.awaited.set(self.awaited.get() - awaited);
        if awaited > 0 && self.awaited.get() == 0 {
            self.keep_alive(&env, false);
        }
        let outcome = |(number, _, outcome): (Number, bool, Result<Value>)| match outcome {
            Ok(value) => Outcome { number, value: self.reply(value), failure: None },
            Err(error) => Outcome { number, value: None, failure: Some((&error).into()) },
        };
        News {
            ended: ended.into_iter().map(outcome).collect(),
            warnings: Some(warnings).filter(|warnings| !warnings.is_empty()),
        }
    }
}

impl Bridge {
    /// Makes a call on this thread, or begins the call and returns its number.
    pub(crate) fn make(&self, env: Env, wait: bool, call: Call) -> Result<Reply, Thrown> {
        if wait {
            // The error is returned, because a thrown one has no field for the holder of the lock.
            let outcome = operation::wait(call.work);
            return Ok(outcome.map_or_else(
                |error| Some(Either6::F((&error).into())),
                |value| self.reply(value),
            ));
        }
        let number = self.begin(&env, call).map_err(|error| thrown(&error))?;
        Ok(Some(Either6::A(number)))
    }

    fn begin(&self, env: &Env, call: Call) -> Result<Number> {
        let Call { work, awaited } = call;
        let number = self.next.get();
        let queue = self.queue.clone();
        let ended = move |outcome| queue.push(number, awaited, outcome);
        // The other calls only watch a lease, and get no answer.
        let event_loop = self.event_loop.get_or_init(|| self.read_answers(env));
        operation::start_in(event_loop.as_ref().filter(|_| awaited), work, ended)?;
        self.next.set(number + 1.0);
        if awaited {
            if self.awaited.get() == 0 {
                self.keep_alive(env, true);
            }
            self.awaited.set(self.awaited.get() + 1);
        }
        Ok(number)
    }

    fn reply(&self, value: Value) -> Reply {
        if let Value::Client(client) = &value {
            let clients = &mut self.queue.state().clients;
            clients.retain(|client| client.strong_count() > 0);
            clients.push(Arc::downgrade(client));
        }
        reply(value)
    }

    /// Makes the event loop read the answers to its calls.
    fn read_answers(&self, env: &Env) -> Option<Arc<EventLoop>> {
        let event_loop = Runtime::current().ok()?.event_loop()?;
        let (env_of_loop, ring) = (*env, self.ring.clone());
        let (queue, reader) = (self.queue.clone(), event_loop.clone());
        let turn = move || {
            if queue.turn(&reader) {
                poll::call_back(&env_of_loop, &ring);
            }
        };
        poll::watch(env, event_loop.descriptor(), turn).then_some(event_loop)
    }

    fn keep_alive(&self, env: &Env, keep: bool) {
        let bell = self.queue.bell.raw();
        // SAFETY: `env` is the caller's environment, and this is its thread. The bell is alive,
        // because its environment is alive and the queue owns a reference to the bell. At worst,
        // Node rejects the call.
        let _ = unsafe {
            if keep {
                sys::napi_ref_threadsafe_function(env.raw(), bell)
            } else {
                sys::napi_unref_threadsafe_function(env.raw(), bell)
            }
        };
    }
}

/// A signal that cancels an acquire.
#[napi]
pub struct Cancel(fencelock_shared::Cancel);

#[napi]
impl Cancel {
    /// Creates a signal that is not cancelled yet.
    #[napi(constructor)]
    #[allow(clippy::new_without_default)] // for JavaScript
    pub fn new() -> Self {
        Cancel(fencelock_shared::Cancel::default())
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
