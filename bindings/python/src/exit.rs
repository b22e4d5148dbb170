//! The steps of Python's exit. `_process_exit.py` calls them.
//!
//! [`begin_exit`] is one exit function among those of the program, and its place depends on the
//! moment of the import. So it only writes out the log, while `logging` still has its handlers.
//! [`end_exit`] follows the last exit function, and the leases are released after Python has ended.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use fencelock::engine::process_id;
use fencelock_shared::{exit, log, runtime};
use pyo3::prelude::*;

use crate::interpreter;

/// The longest time that the exit waits for a warning to be logged. Python aborts if its shutdown
/// stops a thread that is writing to `sys.stdout`.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The id of the process whose exit has begun, or 0.
static BEGUN_PID: AtomicU32 = AtomicU32::new(0);
/// The id of the process whose exit functions have all run, or 0.
static ENDED_PID: AtomicU32 = AtomicU32::new(0);

/// Returns true from the first step on.
pub(crate) fn has_begun() -> bool {
    BEGUN_PID.load(Ordering::Acquire) == process_id() || has_ended()
}

/// Returns true once all exit functions have run.
pub(crate) fn has_ended() -> bool {
    ENDED_PID.load(Ordering::Acquire) == process_id()
}

/// Returns true if the exit no longer waits for any work, but may need a mutex that a waiting
/// thread holds. `logging` takes the mutex of each handler, and a handler may wait for a lock.
pub(crate) fn may_need_mutex() -> bool {
    let ask = |py: Python<'_>| interpreter::call(py, "is_logging_ending", ())?.is_truthy();
    has_ended() || matches!(Python::try_attach(ask), Some(Ok(true)))
}

/// Accepts work again, for hosts that restart Python in the same process.
pub(crate) fn reopen() {
    BEGUN_PID.store(0, Ordering::Release);
    ENDED_PID.store(0, Ordering::Release);
    runtime::reopen();
}

/// Writes out the log, and arranges for the release of all leases after Python has ended.
#[pyfunction]
pub(crate) fn begin_exit(py: Python<'_>) {
    arrange_release(py);
    stop_log(py);
    // The remaining exit functions can lose a lease too.
    if !has_ended() {
        runtime::reopen();
    }
}

/// Stops the log for good, because Python is about to tear itself down.
#[pyfunction]
pub(crate) fn end_exit(py: Python<'_>) {
    // Python skips `begin_exit` if another exit function was the first to import fencelock.
    arrange_release(py);
    ENDED_PID.store(process_id(), Ordering::Release);
    stop_log(py);
}

/// Ends all waits and rejects new work, in a process that is about to call `os._exit`. With
/// `force`, it also releases all leases.
#[pyfunction]
pub(crate) fn close_all(py: Python<'_>, force: bool) {
    ENDED_PID.store(process_id(), Ordering::Release);
    interpreter::detach(py, || {
        if force {
            runtime::close_all();
        } else {
            runtime::close_all_but_leases();
        }
        log::finish(LOG_FLUSH_TIMEOUT);
    });
}

fn arrange_release(_: Python<'_>) {
    if BEGUN_PID.swap(process_id(), Ordering::AcqRel) != process_id() {
        // After Ctrl-C, Python ends by the signal, so the C library's exit handlers don't run.
        // Some servers in turn never finalize Python.
        // SAFETY: this thread is attached, and the function doesn't use Python.
        unsafe { pyo3::ffi::Py_AtExit(Some(exit::close_all)) };
        exit::release_at_exit();
    }
}

fn stop_log(py: Python<'_>) {
    interpreter::detach(py, || {
        runtime::begin_exit();
        log::finish(LOG_FLUSH_TIMEOUT);
    });
}
