//! Runs operations of the core on the runtime that all bindings share.

use std::future::Future;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::Runtime;
use fencelock_shared::operation::{TaskHandle, start};
use tokio::sync::oneshot;

use crate::error::FencelockError;
use crate::host;

/// Runs the work on the runtime and returns its result. Dropping this future drops the work too,
/// which cancels a wait in the core.
///
/// The host is woken on a separate thread. A coroutine may continue on that thread and keep it
/// busy, but the runtime's own thread has leases to renew.
pub(crate) async fn run<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> std::result::Result<T, FencelockError> {
    let mut task = spawn(work)?;
    task.join().await
}

/// Does the same as [`run`], but the work continues after this future is dropped. Use it for
/// cleanup.
pub(crate) async fn run_detached<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> std::result::Result<T, FencelockError> {
    let mut task = spawn(work)?;
    task.handle = None;
    task.join().await
}

fn spawn<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<Task<T>> {
    let runtime = Runtime::current()?;
    let (sender, outcome) = oneshot::channel();
    let handle = start(work, move |outcome| {
        runtime.call_host(move || match host::is_exiting() {
            // Dropping the sender would wake the host too, and the host is exiting.
            true => std::mem::forget(sender),
            false => drop(sender.send(outcome)),
        });
    })?;
    Ok(Task { handle: Some(handle), outcome })
}

/// Running work. Dropping it cancels the work, unless `handle` is `None`.
struct Task<T> {
    handle: Option<TaskHandle>,
    outcome: oneshot::Receiver<Result<T>>,
}

impl<T> Task<T> {
    async fn join(&mut self) -> std::result::Result<T, FencelockError> {
        let closed = |_| Err(Error::new(ErrorKind::Closed, "the process is exiting"));
        Ok((&mut self.outcome).await.unwrap_or_else(closed)?)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if let Some(handle) = &self.handle {
            handle.cancel();
        }
    }
}
