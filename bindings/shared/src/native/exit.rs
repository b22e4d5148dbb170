//! Runs the steps of the [`runtime`]'s exit in the exit handlers of the C library.
//!
//! Those handlers run after the host's own exit functions, such as a JVM's shutdown hooks, which
//! may still be working under a lock. They run after a return from `main`, a call of `exit` or a
//! signal that the host handles.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fencelock::engine::ExitTimer;

use crate::{panic, runtime, signals};

/// Makes the exit of the process call [`runtime::close_all`] once, even if you call this
/// repeatedly.
///
/// A library that calls this must never be unloaded (link it with `-z nodelete`). On Windows,
/// this function sees to that.
pub fn release_at_exit() {
    register(close_all);
}

/// Makes the exit of the process call `handler`, unless a handler is registered already.
pub fn register(handler: extern "C" fn()) {
    // A `Once` could block a forked child forever, if another thread was inside it during the fork.
    // Registering the handler twice would do no harm.
    static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
    if !IS_REGISTERED.swap(true, Ordering::AcqRel) {
        super::system::at_exit(handler);
    }
}

/// Makes the exit of the process call [`close_all`] after all handlers that are registered later,
/// including that of [`register`]. A library calls this once, as its constructor.
pub extern "C" fn release_after_later_handlers() {
    super::system::at_exit(close_all);
}

/// Calls [`runtime::begin_exit`], as an exit handler.
pub extern "C" fn begin_exit() {
    run_step(runtime::begin_exit);
}

/// Calls [`runtime::close_all`], as an exit handler.
pub extern "C" fn close_all() {
    if runtime::Runtime::existing().is_some() && runtime::check_open().is_ok() {
        run_step(runtime::close_all);
    }
}

fn run_step(step: fn()) {
    // At this point, a panic can't be reported to a caller. Its text doesn't belong in the host's
    // standard error either.
    panic::log_panics();
    let _ = panic::catch(|| {
        // The runtime needs thread-locals, and this thread has none left. So a new thread does the
        // work.
        let thread = std::thread::Builder::new().spawn(move || {
            signals::block();
            step();
        });
        // The step may never end if another exit handler has torn down the TLS library.
        let mut timer = ExitTimer::new(2 * runtime::CLOSE_TIMEOUT);
        while thread.as_ref().is_ok_and(|it| !it.is_finished()) && !timer.left().is_zero() {
            std::thread::sleep(Duration::from_micros(200));
        }
        if let Some(thread) = thread.ok().filter(|thread| thread.is_finished()) {
            let _ = thread.join();
        }
        Ok(())
    });
}
