//! Wraps the body of every exported function. No panic reaches C, and an error becomes a code and
//! an error object.

use std::future::Future;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::operation::{start, wait};
use fencelock_shared::{codes, panic};
use tokio::sync::oneshot;

use crate::errors::{self, FENCELOCK_OK, fencelock_code, fencelock_error};
use crate::pointer::{self, Opaque, OutPtr};

/// Runs the work, and stores its error in `err` if the caller wants it.
pub(crate) fn call(
    err: OutPtr<*mut fencelock_error>,
    work: impl FnOnce() -> Result<()>,
) -> fencelock_code {
    err.write(std::ptr::null_mut());
    match catch(work) {
        Ok(()) => FENCELOCK_OK,
        Err(error) => fail(&err, error),
    }
}

fn fail(err: &OutPtr<*mut fencelock_error>, error: Error) -> fencelock_code {
    let code = codes::number(error.kind());
    // Without `err`, the caller couldn't free the object.
    if !err.is_null() {
        err.write(errors::new_object(error));
    }
    code
}

/// Returns the value of `work`, or `fallback` if it fails.
pub(crate) fn value_or<T>(fallback: T, work: impl FnOnce() -> Result<T>) -> T {
    catch(work).unwrap_or(fallback)
}

/// Turns a panic into an error, and keeps its message off the host's standard error.
pub(crate) fn catch<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    panic::log_panics();
    panic::catch(work)
}

/// Frees the object behind a pointer. Ignores NULL, a freed pointer, and a pointer of the parent in
/// a forked child.
pub(crate) fn free<T: Opaque>(pointer: *const T) {
    // Dropping the value runs library code too, which can panic.
    let _ = catch(|| pointer::take(pointer).map(drop));
}

/// Runs the work on the runtime's thread, and waits for its result.
pub(crate) fn wait_on_runtime<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    start(work, |outcome| drop(sender.send(outcome)))?;
    let dropped = |_| Err(Error::new(ErrorKind::Internal, "the task ended without a result"));
    wait(async { receiver.await.unwrap_or_else(dropped) })
}

/// Converts a timeout of the caller. -1 means no limit.
pub(crate) fn timeout_from_ms(millis: i64) -> Result<Option<std::time::Duration>> {
    (millis != -1).then(|| fencelock::option_table::timeout(millis as f64 / 1e3)).transpose()
}

/// Returns the error for an argument that must not be null.
pub(crate) fn null_argument(what: &str) -> Error {
    Error::new(ErrorKind::InvalidArgument, format!("{what} is NULL"))
}
