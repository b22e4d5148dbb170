//! The native module of the Python package. It translates types, errors and cancellation between
//! Python and the core, and decides nothing. The public, typed classes are written in Python
//! (`python/`).
//!
//! Rules of this binding, each of which prevents a known bug:
//!
//! - The engine's thread never takes the GIL, because a busy interpreter would stop all renewals.
//! - Only `interpreter.rs` runs Python code, because the exit of the process may end a thread there.
//! - A lease that crosses from Rust releases itself if Python never receives it.
//! - Nothing process-wide is created inside a `LazyLock`: a child that is forked meanwhile hangs.

mod call;
mod client;
mod completions;
mod convert;
mod errors;
mod fence;
mod interpreter;
mod lease;
mod lock;
#[cfg(debug_assertions)]
mod test_hooks;
mod wakeup;

use std::time::Duration;

use fencelock::Histogram;
use fencelock::fence::{CONSTRAINT_NAME, Dialect};
use fencelock_shared::log::Severity;
use fencelock_shared::{exit, log, panic, runtime};
use pyo3::prelude::*;

use crate::errors::CallError;

/// The longest time that the exit waits for a warning to be logged. Python aborts if its shutdown
/// ends a thread that is writing to `sys.stdout`.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[pymodule]
mod _native {
    use super::*;

    #[pymodule_export]
    use super::call::Call;
    #[pymodule_export]
    use super::client::Client;
    #[pymodule_export]
    use super::completions::Completions;
    #[pymodule_export]
    use super::fence::Fence;
    #[pymodule_export]
    use super::lease::{Lease, LeaseWatcher};
    #[pymodule_export]
    use super::lock::Lock;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        interpreter::warn_unless_first(module.py())?;
        log::install(log_to_python);
        panic::log_panics();
        runtime::reopen();
        #[cfg(debug_assertions)]
        test_hooks::add_to(module)?;
        let bounds: Vec<_> = Histogram::bounds().map(|bound| bound.as_secs_f64()).collect();
        module.add("BUCKETS", bounds)?;
        module.add("FENCE_CONSTRAINT", CONSTRAINT_NAME)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }

    /// Writes out the log, and arranges for `close_all` after all other exit functions.
    #[pyfunction]
    fn begin_exit(py: Python<'_>) {
        // After Ctrl-C, Python ends by the signal, so the C library's exit handlers don't run.
        // Some servers in turn never finalize Python.
        // SAFETY: this thread has the GIL, and the function doesn't use Python.
        unsafe { pyo3::ffi::Py_AtExit(Some(exit::close_all)) };
        exit::release_at_exit();
        interpreter::detach(py, || {
            runtime::begin_exit();
            log::finish(LOG_FLUSH_TIMEOUT);
        });
    }

    /// Ends all waits and rejects new work, for the exit of the process. With `force`, it also
    /// releases all leases.
    #[pyfunction]
    fn close_all(py: Python<'_>, force: bool) {
        interpreter::detach(py, || {
            if force {
                runtime::close_all();
            } else {
                runtime::close_all_but_leases();
            }
            log::finish(LOG_FLUSH_TIMEOUT);
        });
    }

    /// Returns the statement that creates the fence table.
    #[pyfunction]
    fn fence_table(database: &str) -> Result<&'static str, CallError> {
        Ok(database.parse::<Dialect>()?.create_table())
    }
}

/// Writes a warning to Python's logging. This runs on the log's own thread, which may wait for the
/// GIL.
fn log_to_python(severity: Severity, message: &str) {
    let level = match severity {
        Severity::Warning => 30,
        Severity::Error => 40,
    };
    // `try_attach` also copes with an interpreter that is shutting down.
    Python::try_attach(|py| {
        interpreter::keep_thread_locals(py);
        match interpreter::call(py, "log", (level, message)) {
            Ok(_) => {}
            Err(error) if !runtime::is_exiting() => interpreter::write_unraisable(py, error),
            // At exit, a handler that waits for a lock fails, which is expected. Dropping
            // the error would run the destructors of the handler's variables.
            Err(error) => std::mem::forget(error),
        }
    });
}
