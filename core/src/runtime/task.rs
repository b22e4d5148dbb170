//! Background tasks.

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, abortable};

use crate::runtime::host;

/// Runs `work` in the background, on the current runtime. Inside a call of a client, that is the
/// engine.
pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    match host::current() {
        Some(host) => host.spawn(Box::pin(work)),
        None => drop(tokio::spawn(work)),
    }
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
