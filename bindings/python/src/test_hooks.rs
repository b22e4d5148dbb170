//! Functions for the tests of this binding. Optimised builds lack them.

use std::sync::Barrier;

use fencelock::ErrorKind;
use pyo3::prelude::*;

use crate::call::Call;
use crate::errors::CallError;

/// Adds the functions to the module, but not to its `__all__`, which must match the stubs.
pub(crate) fn add_to(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.setattr("error_codes_for_test", wrap_pyfunction!(error_codes_for_test, module)?)?;
    module.setattr("meet_for_test", wrap_pyfunction!(meet_for_test, module)?)?;
    module.setattr("paused_for_test", wrap_pyfunction!(paused_for_test, module)?)?;
    module.setattr("panic_for_test", wrap_pyfunction!(panic_for_test, module)?)
}

/// Returns the codes of all error kinds.
#[pyfunction]
fn error_codes_for_test() -> Vec<&'static str> {
    ErrorKind::ALL.iter().map(|kind| kind.code()).collect()
}

/// Panics in a call.
#[pyfunction]
fn panic_for_test() -> Call {
    Call::new::<()>(async { panic!("asked for by a test") })
}

static MEETING: Barrier = Barrier::new(2);

/// Returns a call that has the result of `call`, but first waits for `meet_for_test` twice. It
/// blocks its thread meanwhile, so a cancellation comes too late to drop the work.
#[pyfunction]
fn paused_for_test(call: &Call) -> Result<Call, CallError> {
    let work = call.take_work()?;
    Ok(Call::new(async move {
        let outcome = work.await;
        MEETING.wait();
        MEETING.wait();
        outcome
    }))
}

/// Waits for the thread that runs a call of `paused_for_test`.
#[pyfunction]
fn meet_for_test(py: Python<'_>) {
    py.detach(|| MEETING.wait());
}
