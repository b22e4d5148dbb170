//! Sends warnings to a function of the host.

use std::ffi::{c_char, c_void};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use fencelock_shared::log::{self, Severity};

use crate::call::value_or;
use crate::{exit, text};

/// A warning for operators, such as a lost lease or a release without a reply.
pub const FENCELOCK_LOG_WARNING: i32 = 1;
/// A bug in this library.
pub const FENCELOCK_LOG_ERROR: i32 = 2;

/// Receives one line of the log, on a dedicated thread of the library. It may block and call the
/// library, but must neither throw nor longjmp out.
///
/// @param level FENCELOCK_LOG_WARNING or FENCELOCK_LOG_ERROR.
/// @param message One line of UTF-8 without a line break, valid during the call.
/// @param user_data The pointer that you passed to fencelock_set_log().
pub type fencelock_log_callback =
    Option<unsafe extern "C" fn(level: i32, message: *const c_char, user_data: *mut c_void)>;

struct LogTarget {
    callback: fencelock_log_callback,
    user_data: *mut c_void,
    /// The previous target. Targets are never freed, because the log's thread may be using one.
    /// This pointer keeps them reachable, so that no tool reports them as a leak.
    _previous: *mut LogTarget,
}

static LOG_TARGET: AtomicPtr<LogTarget> = AtomicPtr::new(ptr::null_mut());

/// Sends the library's warnings to your function: lost leases, releases without a reply, bugs.
/// Without a function, they are dropped. All clients of the process share one function. A later
/// call replaces it, but the earlier function may still be running when that call returns.
///
/// @param callback The function; NULL for none.
/// @param user_data Passed to the function unchanged. It must stay valid until the process ends.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_set_log(callback: fencelock_log_callback, user_data: *mut c_void) {
    value_or((), || {
        exit::release_at_exit();
        let previous = LOG_TARGET.load(Ordering::Acquire);
        let target = Box::new(LogTarget { callback, user_data, _previous: previous });
        LOG_TARGET.store(Box::into_raw(target), Ordering::Release);
        log::install(write_to_callback);
        Ok(())
    });
}

fn write_to_callback(severity: Severity, message: &str) {
    // SAFETY: each pointer in `LOG_TARGET` came from a box that is never freed.
    let Some(target) = (unsafe { LOG_TARGET.load(Ordering::Acquire).as_ref() }) else { return };
    let Some(callback) = target.callback else { return };
    let level = match severity {
        Severity::Warning => FENCELOCK_LOG_WARNING,
        Severity::Error => FENCELOCK_LOG_ERROR,
    };
    let message = text::to_c_string(&message.replace('\n', " "));
    // SAFETY: the caller of `fencelock_set_log` passed a function of this type, which does not
    // unwind, and its `user_data`.
    unsafe { callback(level, message.as_ptr(), target.user_data) }
}
