//! Conversion of panics into `Internal` errors, because a panic must not cross into another
//! language.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Once;

use fencelock::{Error, ErrorKind, Result};
use futures_util::FutureExt;

/// Runs `work` and turns a panic into an error.
pub fn catch<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    // Unwind safety: the values that a caught panic has touched are not used again. The core and
    // this crate ignore poisoned mutexes.
    std::panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(to_error(&*panic)))
}

/// Does the same as [`catch`] for a future.
pub async fn catch_async<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let outcome = AssertUnwindSafe(work).catch_unwind().await;
    outcome.unwrap_or_else(|panic| Err(to_error(&*panic)))
}

/// Sends panic messages to the log instead of the host's standard error. Each binding is a shared
/// library with its own copy of the standard library, so this affects only fencelock's own code.
pub fn log_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        std::panic::set_hook(Box::new(|panic| tracing::error!("bug in fencelock: {panic}")));
    });
}

fn to_error(panic: &(dyn Any + Send)) -> Error {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("unknown");
    Error::new(ErrorKind::Internal, format!("bug in fencelock, please report it: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_an_internal_error() {
        let error = catch::<()>(|| panic!("number {}", 7)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Internal);
        assert!(error.to_string().ends_with("number 7"), "{error}");
        let work = async { panic!("later") };
        let error = futures_util::future::FutureExt::now_or_never(catch_async::<()>(work))
            .expect("ready")
            .unwrap_err();
        assert!(error.to_string().ends_with("later"), "{error}");
    }
}
