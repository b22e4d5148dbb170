//! The native part of a client.

use std::sync::Arc;

use fencelock::option_table::{CLIENT, LOCK};
use fencelock::{ClientOptions, LockOptions};
use fencelock_shared::model::ToModel;
use fencelock_shared::{CancelToken, OpenClient, panic};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::call::Call;
use crate::convert;
use crate::errors::CallError;
use crate::lock::Lock;

#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Client(pub(crate) Arc<OpenClient>);

#[pymethods]
impl Client {
    /// Returns a lazy client at once, and otherwise the call that connects.
    #[staticmethod]
    fn connect(url: &Bound<'_, PyAny>, given: &Bound<'_, PyDict>) -> Result<Py<PyAny>, CallError> {
        let url = convert::maybe_text(url, "url")?;
        let mut options = ClientOptions::new().language("python");
        for option in given.iter().filter(|(_, value)| !value.is_none()) {
            options = convert::option(&CLIENT, options, option)?;
        }
        Ok(match panic::catch(|| OpenClient::new_if_lazy(url.as_deref(), &options))? {
            Some(client) => Client(client).into_py_any(given.py()),
            None => Call::new(OpenClient::connect(url, options)).into_py_any(given.py()),
        }?)
    }

    fn lock(
        &self,
        names: Vec<Bound<'_, PyAny>>,
        given: &Bound<'_, PyDict>,
    ) -> Result<Lock, CallError> {
        let names: Result<Vec<_>, _> =
            names.iter().map(|name| convert::text(name, "name")).collect();
        let names = names?;
        let mut options = LockOptions::new();
        for option in given {
            // Only `skip_if_locked` passes this name.
            let is_job = option.0.extract::<&str>().is_ok_and(|name| name == "job");
            options = if is_job { options.job() } else { convert::option(&LOCK, options, option)? };
        }
        Ok(Lock(panic::catch(|| self.0.lock(names, options))?))
    }

    fn resume(
        &self,
        detached: &Bound<'_, PyAny>,
        trace: Option<String>,
    ) -> Result<Call, CallError> {
        let detached = convert::text(detached, "the detached lease")?;
        let cancel = CancelToken::default();
        let work = self.0.resume(detached, trace, cancel.cancelled());
        Ok(Call::interruptible(cancel, work))
    }

    fn inspect(&self, name: &Bound<'_, PyAny>) -> Result<Call, CallError> {
        Ok(Call::new(self.0.inspect(convert::text(name, "name")?)))
    }

    fn list(&self) -> Call {
        Call::new(self.0.list())
    }

    fn guarantees(&self) -> Call {
        Call::new(self.0.guarantees())
    }

    fn stats(&self) -> String {
        self.0.stats().to_json()
    }

    fn holds(&self, name: &str) -> bool {
        self.0.holds(name)
    }

    fn force_release(&self, name: &Bound<'_, PyAny>) -> Result<Call, CallError> {
        Ok(Call::new(self.0.force_release(convert::text(name, "name")?)))
    }

    fn force_release_lease(
        &self,
        name: &Bound<'_, PyAny>,
        token: &Bound<'_, PyAny>,
    ) -> Result<Call, CallError> {
        let token =
            fencelock_shared::arguments::token(&convert::integer(token, "token")?.to_string())?;
        Ok(Call::new(self.0.force_release_lease(convert::text(name, "name")?, token)))
    }

    /// Returns the call that closes the client, unless nothing is left to do.
    fn close(&self, force: bool) -> Option<Call> {
        let is_done = (!force && self.0.is_closed()) || self.0.close_if_unused();
        (!is_done).then(|| Call::new(self.0.close(force)))
    }

    #[getter]
    fn closed(&self) -> bool {
        self.0.is_closed()
    }
}
