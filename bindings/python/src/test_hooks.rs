//! Functions for the tests of this binding. Optimised builds lack them.

use fencelock::ErrorKind;
use fencelock::fence::Dialect;
use pyo3::prelude::*;

use crate::call::Call;

/// Adds the functions to the module, but not to its `__all__`, which must match the stubs.
pub(crate) fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.setattr("error_codes_for_test", wrap_pyfunction!(error_codes_for_test, module)?)?;
    module.setattr("fence_sql_for_test", wrap_pyfunction!(fence_sql_for_test, module)?)?;
    module.setattr("panic_for_test", wrap_pyfunction!(panic_for_test, module)?)
}

/// Returns the codes of all error kinds.
#[pyfunction]
fn error_codes_for_test() -> Vec<&'static str> {
    ErrorKind::ALL.iter().map(|kind| kind.code()).collect()
}

/// Returns SQLite's statement for fencing by hand, so that a test can compare a page with it.
#[pyfunction]
fn fence_sql_for_test() -> Option<&'static str> {
    Dialect::Sqlite.fence_sql()
}

/// Panics in a call.
#[pyfunction]
fn panic_for_test() -> Call {
    Call::new::<()>(async { panic!("asked for by a test") })
}
