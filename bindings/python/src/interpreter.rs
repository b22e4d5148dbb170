//! Calls that may run Python code. All of them go through this module.
//!
//! Python code can release the GIL. Before 3.14, an interpreter that shuts down ends each other
//! thread that asks for the GIL again, with `pthread_exit`. That unwinds the Rust frames below,
//! whose destructors then use Python without the GIL, and the process crashes. This module blocks
//! such a thread forever instead, as Python 3.14 does. PyO3 only does so where it takes the GIL
//! itself.

use std::cell::Cell;
use std::hint::black_box;
use std::ptr::null_mut;

use pyo3::BoundObject;
use pyo3::ffi::{PyGILState_Ensure, PyObject};
use pyo3::prelude::*;
use pyo3::types::{PyString, PyTuple};

// PyO3 declares that these functions never unwind.
unsafe extern "C-unwind" {
    fn PyImport_Import(name: *mut PyObject) -> *mut PyObject;
    fn PyObject_CallObject(function: *mut PyObject, arguments: *mut PyObject) -> *mut PyObject;
    fn PyFloat_AsDouble(number: *mut PyObject) -> f64;
    fn PyErr_WriteUnraisable(context: *mut PyObject);
}

type Unary<T> = unsafe extern "C-unwind" fn(*mut PyObject) -> T;
type Binary<T> = unsafe extern "C-unwind" fn(*mut PyObject, *mut PyObject) -> T;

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
        let module = park_on_unwind(PyImport_Import as Unary<_>, |import| import(name.as_ptr()));
        let function = Bound::from_owned_ptr_or_err(py, module)?.getattr(function)?;
        let result = park_on_unwind(PyObject_CallObject as Binary<_>, |call| {
            call(function.as_ptr(), arguments.as_ptr())
        });
        Bound::from_owned_ptr_or_err(py, result)
    }
}

/// Converts a number, which may have a `__float__` method.
pub(crate) fn float(value: &Bound<'_, PyAny>) -> PyResult<f64> {
    // SAFETY: this thread has the GIL, and the value is alive.
    let number =
        park_on_unwind(PyFloat_AsDouble as Unary<_>, |float| unsafe { float(value.as_ptr()) });
    PyErr::take(value.py()).map_or(Ok(number), Err)
}

/// Passes an exception that no caller can catch to `sys.unraisablehook`.
pub(crate) fn write_unraisable(py: Python<'_>, error: PyErr) {
    error.restore(py);
    // SAFETY: this thread has the GIL, and an exception is set.
    park_on_unwind(PyErr_WriteUnraisable as Unary<_>, |write| unsafe { write(null_mut()) });
}

/// Keeps the Python state of a Rust thread until the process ends.
///
/// Otherwise the thread's last release of the GIL would run the destructors of its thread-locals.
pub(crate) fn keep_thread_locals(_: Python<'_>) {
    thread_local!(static IS_KEPT: Cell<bool> = const { Cell::new(false) });
    if !IS_KEPT.replace(true) {
        // SAFETY: this thread has the GIL, so the call only counts one more user of its state.
        unsafe { PyGILState_Ensure() };
    }
}

/// Blocks this thread until the process ends.
fn block_forever() -> ! {
    loop {
        std::thread::park();
    }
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
