//! Calls that may run Python code. All of them go through this module.
//!
//! Python code can release the GIL. Before 3.14, an interpreter that shuts down ends each other
//! thread that asks for the GIL again, with `pthread_exit`. That unwinds the Rust frames below,
//! whose destructors then use Python without the GIL, and the process crashes. This module blocks
//! such a thread forever instead, as Python 3.14 does. PyO3 only does so where it takes the GIL
//! itself.

use std::cell::Cell;
use std::hint::black_box;
use std::mem::transmute;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicI64, Ordering};

use fencelock_shared::runtime;
use pyo3::BoundObject;
use pyo3::exceptions::PyRuntimeWarning;
use pyo3::ffi::{
    PyErr_WriteUnraisable, PyFloat_AsDouble, PyGILState_Ensure, PyImport_Import,
    PyInterpreterState_Get, PyInterpreterState_GetID, PyObject, PyObject_CallObject,
};
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

type Unary<T> = unsafe extern "C" fn(*mut PyObject) -> T;
type Binary<T> = unsafe extern "C" fn(*mut PyObject, *mut PyObject) -> T;

thread_local! {
    /// True once this thread has called [`keep_thread_locals`].
    static IS_RUST_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Warns if another interpreter of this process has imported the module, as under mod_wsgi.
///
/// PyO3 shares its classes between interpreters. Since 3.12, each of those numbers the classes for
/// its own attribute cache, so a second one can call the methods of other classes. An error would
/// be worse, because uWSGI then sends this application's requests to the first one.
pub(crate) fn warn_unless_first(py: Python<'_>) -> PyResult<()> {
    static FIRST: AtomicI64 = AtomicI64::new(-1);
    // The log's thread imports the package into the main interpreter, but takes no locks there.
    if py.version_info() < (3, 12) || IS_RUST_THREAD.get() {
        return Ok(());
    }
    // SAFETY: this thread has the GIL, and thus an interpreter.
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
    arguments: impl IntoPyObject<'py, Target = PyTuple>,
) -> PyResult<Bound<'py, PyAny>> {
    let arguments = arguments.into_pyobject(py).map_err(Into::into)?.into_bound();
    let name = PyString::new(py, "fencelock._callbacks");
    // SAFETY: this thread has the GIL, and the arguments are alive. Both functions return a new
    // reference, or null with an exception.
    unsafe {
        let module = call_unary(PyImport_Import, name.as_ptr());
        let function = Bound::from_owned_ptr_or_err(py, module)?.getattr(function)?;
        let result = call_binary(PyObject_CallObject, function.as_ptr(), arguments.as_ptr());
        Bound::from_owned_ptr_or_err(py, result)
    }
}

/// Converts a number, which may have a `__float__` method.
pub(crate) fn float(value: &Bound<'_, PyAny>) -> PyResult<f64> {
    // SAFETY: this thread has the GIL, and the value is alive.
    let number = unsafe { call_unary(PyFloat_AsDouble, value.as_ptr()) };
    PyErr::take(value.py()).map_or(Ok(number), Err)
}

/// Passes an exception that no caller can catch to `sys.unraisablehook`.
pub(crate) fn write_unraisable(py: Python<'_>, error: PyErr) {
    error.restore(py);
    // SAFETY: this thread has the GIL, and an exception is set.
    unsafe { call_unary(PyErr_WriteUnraisable, null_mut()) };
}

/// Keeps the Python state of a Rust thread until the process ends.
///
/// Otherwise the thread's last release of the GIL would run the destructors of its thread-locals.
pub(crate) fn keep_thread_locals(_: Python<'_>) {
    if !IS_RUST_THREAD.replace(true) {
        // SAFETY: this thread has the GIL, so the call only counts one more user of its state.
        unsafe { PyGILState_Ensure() };
    }
}

/// Runs work of the runtime without the GIL.
///
/// uWSGI ends Python from an exit handler of the C library, whose thread has no thread-locals left.
pub(crate) fn detach<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> T {
    py.detach(|| runtime::with_thread_locals(work))
}

/// Blocks this thread until the process ends.
fn block_forever() -> ! {
    loop {
        std::thread::park();
    }
}

/// Calls a function of Python as one that may unwind. PyO3 declares that none does.
unsafe fn call_unary<T>(function: Unary<T>, argument: *mut PyObject) -> T {
    type Unwinding<T> = unsafe extern "C-unwind" fn(*mut PyObject) -> T;
    // SAFETY: the two ABIs differ only in unwinding. The caller vouches for the argument.
    unsafe { park_on_unwind(transmute::<Unary<T>, Unwinding<T>>(function), |call| call(argument)) }
}

/// Does the same as [`call_unary`] with two arguments.
unsafe fn call_binary<T>(function: Binary<T>, a: *mut PyObject, b: *mut PyObject) -> T {
    type Unwinding<T> = unsafe extern "C-unwind" fn(*mut PyObject, *mut PyObject) -> T;
    // SAFETY: as in `call_unary`.
    unsafe { park_on_unwind(transmute::<Binary<T>, Unwinding<T>>(function), |call| call(a, b)) }
}

/// Calls a function pointer, and blocks forever if the call unwinds.
fn park_on_unwind<F, T>(pointer: F, call: impl FnOnce(F) -> T) -> T {
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            block_forever();
        }
    }
    let guard = Guard;
    // The optimiser could otherwise find PyO3's declaration of the function, and remove the guard.
    let result = call(black_box(pointer));
    std::mem::forget(guard);
    result
}
