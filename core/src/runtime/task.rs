//! Background tasks.

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};

use crate::error::{Error, ErrorKind, Result};
use crate::runtime::host;

/// Runs `work` in the background, on the current runtime. Inside a call of a client, that is the
/// engine.
pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    match host::current() {
        Some(host) => host.spawn(Box::pin(work)),
        None => drop(tokio::spawn(work)),
    }
}

/// Runs `work` in a runtime that has no thread, and so never runs the tasks that `work` spawns.
pub(crate) fn without_engine(work: impl FnOnce() -> Result<()>) -> Result<()> {
    if host::current().is_some() {
        return work();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(|error| {
        Error::new(ErrorKind::Internal, "the configuration can't be checked").with_source(error)
    })?;
    let result = {
        let _entered = runtime.enter();
        work()
    };
    // A drop would panic inside the caller's own runtime.
    runtime.shutdown_background();
    result
}

/// A background task that is cancelled when this handle is dropped.
pub(crate) struct OwnedTask(AbortHandle);

impl OwnedTask {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        let (work, handle) = abortable(work);
        spawn(work.map(drop));
        OwnedTask(handle)
    }
}

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
