//! The native part of a fenced transaction. `fencelock.fence` carries out its actions.

use fencelock::fence::{self, DatabaseError};
use fencelock_shared::model::ToModel;
use pyo3::prelude::*;

use crate::convert;
use crate::errors::{CallError, exception};
use crate::lease::Lease;
use crate::lock::Lock;

/// The JSON of a `model::Action`.
type Action = Result<String, CallError>;

#[pyclass(module = "fencelock._native")]
pub(crate) struct Fence(fence::Fence);

#[pymethods]
impl Fence {
    /// Starts the timeout of a transaction. `source` is a native lock or lease.
    #[new]
    fn new(
        source: &Bound<'_, PyAny>,
        timeout: &Bound<'_, PyAny>,
        evict_stale: &Bound<'_, PyAny>,
    ) -> Result<Self, CallError> {
        let timeout = convert::call_timeout(timeout)?;
        let evict_stale = convert::flag(evict_stale, "evict_stale")?;
        if let Ok(lock) = source.cast::<Lock>() {
            return Ok(Fence(fence::Fence::for_lock(&lock.get().0, timeout, evict_stale)?));
        }
        let lease = source.cast::<Lease>().map_err(PyErr::from)?;
        Ok(Fence(fence::Fence::for_lease(&lease.get().0, timeout, evict_stale)?))
    }

    fn time_left(&self) -> Option<f64> {
        self.0.time_left().map(|time| time.as_secs_f64())
    }

    fn pool_timeout(&self) -> Option<f64> {
        self.0.pool_timeout().map(|time| time.as_secs_f64())
    }

    /// Returns the exception for a failure that the binding has detected.
    fn error(&self, py: Python<'_>, failure: &str) -> Result<Py<PyAny>, CallError> {
        Ok(exception(py, &self.0.error(failure.parse()?)).into_value(py).into_any())
    }

    fn check_join(&mut self, dialect: &str) -> Action {
        Ok(self.0.check_join(dialect.parse()?)?.to_json())
    }

    fn write(&mut self, lease: &Lease, dialect: &str, start: &str) -> Action {
        Ok(self.0.write(&lease.0, dialect.parse()?, start.parse()?)?.to_json())
    }

    fn verify(&mut self, is_idle: bool) -> Action {
        Ok(self.0.verify(is_idle)?.to_json())
    }

    fn finish(&mut self) {
        self.0.finish();
    }

    fn executed(&mut self, value: Option<&str>) -> Action {
        Ok(self.0.executed(value)?.to_json())
    }

    fn failed(&mut self, sqlstate: Option<String>, code: Option<i64>, message: String) -> Action {
        Ok(self.0.failed(&DatabaseError { sqlstate, code, message })?.to_json())
    }
}
