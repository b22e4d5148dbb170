//! The native part of a lock.

use fencelock::CallTimeout;
use fencelock_shared::{CancelToken, operation};
use pyo3::prelude::*;

use crate::call::Call;
use crate::convert;
use crate::errors::CallError;

#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Lock(pub(crate) operation::Lock);

#[pymethods]
impl Lock {
    #[getter]
    fn name(&self) -> &str {
        self.0.name()
    }

    #[getter]
    fn names(&self) -> Vec<&str> {
        self.0.names().collect()
    }

    #[getter]
    fn timeout(&self) -> Option<f64> {
        self.0.timeout().map(|timeout| timeout.as_secs_f64())
    }

    /// Waits for the lock. `trace` comes from `_caller.py`.
    fn acquire(
        &self,
        use_lock_timeout: bool,
        timeout: &Bound<'_, PyAny>,
        trace: Option<String>,
    ) -> Result<Call, CallError> {
        let timeout =
            if use_lock_timeout { CallTimeout::NotGiven } else { convert::call_timeout(timeout)? };
        let cancel = CancelToken::default();
        let work = self.0.acquire(trace, timeout, cancel.cancelled());
        Ok(Call::interruptible(cancel, work))
    }

    fn try_acquire(&self, trace: Option<String>) -> Call {
        Call::new(self.0.try_acquire(trace))
    }
}
