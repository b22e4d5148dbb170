//! Calls into the interpreter, and the state of its threads.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

use fencelock_shared::{log, runtime};
use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyRuntimeWarning;
use pyo3::ffi::{PyGILState_Ensure, PyInterpreterState_Get, PyInterpreterState_GetID};
use pyo3::prelude::*;

/// Warns if another interpreter of this process has imported the module, as under mod_wsgi.
///
/// PyO3 shares its classes between interpreters. Each of those numbers the classes for its own
/// attribute cache, so a second one can call the methods of other classes. An error would be
/// worse, because uWSGI then sends this application's requests to the first one.
pub(crate) fn warn_unless_first(py: Python<'_>) -> PyResult<()> {
    static FIRST: AtomicI64 = AtomicI64::new(-1);
    // The log's thread imports the package into the main interpreter, but takes no locks there.
    if log::is_log_thread() {
        return Ok(());
    }
    // SAFETY: this thread is attached to an interpreter.
    let id = unsafe { PyInterpreterState_GetID(PyInterpreterState_Get()) };
    match FIRST.compare_exchange(-1, id, Ordering::Relaxed, Ordering::Relaxed) {
        Err(first) if first != id => {
            let message = c"another interpreter of this process has imported fencelock, so calls \
                can raise TypeError; first give each application its own `WSGIProcessGroup` or \
                uWSGI instance, and only then set `WSGIApplicationGroup %{GLOBAL}` or uWSGI's \
                `single-interpreter`";
            PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), message, 1)
        }
        _ => Ok(()),
    }
}

/// Calls a function of `_callbacks.py`.
pub(crate) fn call<'py>(
    py: Python<'py>,
    function: &str,
    arguments: impl PyCallArgs<'py>,
) -> PyResult<Bound<'py, PyAny>> {
    py.import("fencelock._callbacks")?.getattr(function)?.call1(arguments)
}

/// Keeps the Python state of a Rust thread until the process ends.
///
/// Otherwise a log handler would lose its thread-locals, such as a connection, after each warning.
pub(crate) fn keep_thread_locals(_: Python<'_>) {
    thread_local!(static IS_KEPT: Cell<bool> = const { Cell::new(false) });
    if !IS_KEPT.replace(true) {
        // SAFETY: this thread is attached, so the call only counts one more user of its state.
        unsafe { PyGILState_Ensure() };
    }
}

/// Runs work of the runtime without the GIL.
///
/// uWSGI ends Python from an exit handler of the C library, whose thread has no thread-locals left.
pub(crate) fn detach<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    py.detach(|| runtime::with_thread_locals(work))
}
