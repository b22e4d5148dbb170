//! The native part of a fenced transaction. `fencelock.fence` carries out its actions.

use fencelock::fence::{self, Action, DatabaseError, Failure, Options, Start};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert;
use crate::errors::{CallError, exception};
use crate::lease::Lease;
use crate::lock::Lock;

/// An action as a plain Python value. `None` stands for `Done`.
#[derive(IntoPyObject)]
enum Step {
    Execute(String, Vec<String>, Option<&'static str>),
    Retry(f64, bool),
    Rethrow(&'static str),
}

type NextStep = Result<Option<Step>, CallError>;

fn step(action: fencelock::Result<Action>) -> NextStep {
    Ok(match action? {
        Action::Execute(statement) => {
            let (sql, values) = (statement.sql().to_owned(), statement.values().to_vec());
            Some(Step::Execute(sql, values, statement.column()))
        }
        Action::Done => None,
        Action::Retry { delay, release } => Some(Step::Retry(delay.as_secs_f64(), release)),
        Action::Rethrow => Some(Step::Rethrow("rethrow")),
    })
}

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
        let options = Options {
            timeout: convert::timeout(timeout)?,
            evict_stale: convert::flag(evict_stale, "evict_stale")?,
        };
        if let Ok(lock) = source.cast::<Lock>() {
            return Ok(Fence(fence::Fence::for_lock(&lock.get().0, options)?));
        }
        let lease = source.cast::<Lease>().map_err(PyErr::from)?;
        Ok(Fence(fence::Fence::for_lease(&lease.get().0, options)?))
    }

    fn time_left(&self) -> Option<f64> {
        self.0.time_left().map(|time| time.as_secs_f64())
    }

    fn pool_timeout(&self) -> Option<f64> {
        self.0.pool_timeout().map(|time| time.as_secs_f64())
    }

    /// Returns the exception for a failure that the binding has detected.
    fn error(&self, py: Python<'_>, failure: &str) -> PyResult<Py<PyAny>> {
        let failure = match failure {
            "pool_timeout" => Failure::PoolTimeout,
            "autocommit" => Failure::Autocommit,
            "snapshot" => Failure::Snapshot,
            "ended" => Failure::Ended,
            "read_only" => Failure::ReadOnly,
            _ => return Err(PyValueError::new_err(format!("unknown failure {failure:?}"))),
        };
        Ok(exception(py, &self.0.error(failure)).into_value(py).into_any())
    }

    fn check_join(&mut self, dialect: &str) -> NextStep {
        step(self.0.check_join(dialect.parse()?))
    }

    fn write(&mut self, lease: &Lease, dialect: &str, start: &str) -> NextStep {
        let start = match start {
            "own" => Start::Own,
            "unverified" => Start::Unverified,
            "joined" => Start::Joined,
            _ => return Err(PyValueError::new_err(format!("unknown start {start:?}")).into()),
        };
        step(self.0.write(&lease.0, dialect.parse()?, start))
    }

    fn verify(&mut self, is_idle: bool) -> NextStep {
        step(self.0.verify(is_idle))
    }

    fn finish(&mut self) {
        self.0.finish();
    }

    fn executed(&mut self, value: Option<&str>) -> NextStep {
        step(self.0.executed(value))
    }

    fn failed(&mut self, sqlstate: Option<String>, code: Option<i64>, message: String) -> NextStep {
        step(self.0.failed(&DatabaseError { sqlstate, code, message }))
    }
}
