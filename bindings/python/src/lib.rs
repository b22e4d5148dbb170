//! The native module of the Python package. It translates types, errors and cancellation between
//! Python and the core, and decides nothing. The public, typed classes are written in Python
//! (`python/`).
//!
//! Rules of this binding, each of which prevents a known bug:
//!
//! - The engine's thread never takes the GIL, because a busy interpreter would stop all renewals.
//! - A lease that crosses from Rust releases itself if Python never receives it.
//! - Nothing process-wide is created inside a `LazyLock`: a child that is forked meanwhile hangs.

mod call;
mod client;
mod completions;
mod convert;
mod errors;
mod exit;
mod fence;
mod interpreter;
mod lease;
mod lock;
#[cfg(debug_assertions)]
mod test_hooks;
mod wakeup;

use fencelock::Histogram;
use fencelock::fence::Dialect;
use fencelock_shared::log::Severity;
use fencelock_shared::{log, panic, runtime};
use pyo3::prelude::*;

use crate::errors::CallError;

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
    use super::exit::{begin_exit, close_all, end_exit};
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
        exit::reopen();
        #[cfg(debug_assertions)]
        test_hooks::add_to(module)?;
        let bounds: Vec<_> = Histogram::bounds().map(|bound| bound.as_secs_f64()).collect();
        module.add("BUCKETS", bounds)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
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
        // At exit, a handler that waits for a lock fails, which is expected.
        if let Err(error) = interpreter::call(py, "log", (level, message))
            && !runtime::is_exiting()
        {
            error.write_unraisable(py, None);
        }
    });
}
