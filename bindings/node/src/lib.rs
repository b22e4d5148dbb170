//! The native module of the Node package. It translates types, errors and cancellation between
//! JavaScript and the core, and decides nothing. The public classes are written in JavaScript
//! (`lib/`).
//!
//! Rules of this binding, each of which prevents a known bug:
//!
//! - A threadsafe function only wakes the event loop. A lease inside it would leak when its
//!   environment ends first.
//! - Every native function catches panics, because a panic in a synchronous function ends the
//!   process.
//! - Errors are made in JavaScript, in the async function that failed, so that their stack shows
//!   the caller.

mod bridge;
mod client;
mod errors;
mod fence;
mod lease;
mod lock;
#[cfg(unix)]
mod poll;
#[cfg(debug_assertions)]
mod test_hooks;
mod value;
mod warnings;

use fencelock::Histogram;
use fencelock_shared::{arguments, exit, log, panic, runtime};
use napi_derive::napi;

use crate::errors::{NativeError, to_native_error};

/// Prepares this process for calls. Each worker thread calls this again, which is harmless.
#[napi]
pub fn start() {
    log::install(warnings::deliver);
    panic::log_panics();
}

/// Returns the version of the native module, which must equal that of the package.
#[napi]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

/// Writes out the log for the exit of the process. The C library's exit handler then releases all
/// leases. With `releases_now`, this call does so itself.
#[napi(catch_unwind)]
pub fn begin_exit(releases_now: bool) {
    if releases_now {
        return runtime::close_all();
    }
    exit::release_at_exit();
    #[cfg(target_os = "linux")]
    {
        unsafe extern "C" {
            safe fn at_quick_exit(handler: extern "C" fn()) -> i32;
        }
        // On Linux, Bun ends through `quick_exit`, which has handlers of its own.
        at_quick_exit(exit::close_all);
    }
    runtime::begin_exit();
}

/// Returns the bounds between the buckets of histograms, in seconds.
#[napi]
pub fn buckets() -> Vec<f64> {
    Histogram::bounds().map(|bound| bound.as_secs_f64()).collect()
}

/// Throws if the timeout of a wait is invalid.
#[napi(catch_unwind)]
pub fn check_timeout(timeout: Option<f64>) -> Result<(), NativeError> {
    arguments::timeout(timeout).map(drop).map_err(|e| to_native_error(&e))
}
