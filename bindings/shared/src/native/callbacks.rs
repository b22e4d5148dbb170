//! The threads that run the host's callbacks.
//!
//! A callback may block, or wait for another callback, so each one gets a thread to itself. If the
//! process can start no thread, the callback waits until a thread is idle or can be started. It
//! never runs on the engine's thread, where it would stop all renewals.
//!
//! tokio's blocking pool doesn't fit, because it hides the failure to start a thread for as long as
//! it has another one, even if that thread is blocked.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fencelock::engine::Engine;

use crate::runtime::may_call_host;
use crate::{panic, signals};

/// The number of callbacks that may block at the same time. Further ones wait.
const MAX_THREADS: usize = 10_000;

/// The time after which an idle thread ends. The last one stays, in case no other can be started.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The time between two attempts to start a thread.
const RETRY_DELAY: Duration = Duration::from_millis(50);

type Callback = Box<dyn FnOnce() + Send>;

/// A pool of threads, and the callbacks that wait for one.
#[derive(Default)]
pub(crate) struct CallbackPool {
    state: Mutex<State>,
    not_empty: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Callback>,
    threads: usize,
    /// The number of threads that run no callback, including those that are still starting.
    idle: usize,
    /// True while a task of the engine tries to start the missing threads.
    is_retrying: bool,
}

impl State {
    fn needs_thread(&self) -> bool {
        self.waiting.len() > self.idle && self.threads < MAX_THREADS
    }
}

impl CallbackPool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the callback as soon as there is a thread for it.
    pub(crate) fn submit(&'static self, engine: &Engine, callback: Callback) {
        let mut state = self.state();
        state.waiting.push_back(callback);
        let must_retry = !state.is_retrying && state.needs_thread() && !self.add_thread(&mut state);
        state.is_retrying |= must_retry;
        drop(state);
        self.not_empty.notify_one();
        if must_retry {
            engine.spawn(self.add_missing_threads());
        }
    }

    async fn add_missing_threads(&'static self) {
        loop {
            let was_added = {
                let mut state = self.state();
                if !state.needs_thread() {
                    state.is_retrying = false;
                    return;
                }
                self.add_thread(&mut state)
            };
            if was_added {
                // Thousands of threads may be missing, and renewals must not wait for them.
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Starts a thread, and returns false if the system refuses.
    fn add_thread(&'static self, state: &mut State) -> bool {
        let thread = std::thread::Builder::new().name("fencelock-host".to_owned());
        let has_started = thread.spawn(|| self.serve()).is_ok();
        if has_started {
            state.threads += 1;
            state.idle += 1;
        }
        has_started
    }

    fn serve(&self) {
        signals::block();
        while let Some(callback) = self.next_callback() {
            if may_call_host() {
                let _ = panic::catch(|| {
                    callback();
                    Ok(())
                });
            } else {
                // Dropping the callback could call the host too.
                std::mem::forget(callback);
            }
            self.state().idle += 1;
        }
    }

    /// Waits for a callback, or returns `None` if this thread is no longer needed.
    fn next_callback(&self) -> Option<Callback> {
        let is_empty = |state: &mut State| state.waiting.is_empty();
        let waited = self.not_empty.wait_timeout_while(self.state(), KEEP_ALIVE, is_empty);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if state.idle == 1 {
            let waited = self.not_empty.wait_while(state, is_empty);
            state = waited.unwrap_or_else(PoisonError::into_inner);
        }
        let callback = state.waiting.pop_front();
        state.idle -= 1;
        state.threads -= usize::from(callback.is_none());
        callback
    }
}
