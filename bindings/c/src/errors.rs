//! Codes and error objects.

use std::error::Error as _;
use std::ffi::{CStr, CString, c_char};
use std::ptr;
use std::sync::Arc;

use fencelock::{Error, ErrorKind};
use fencelock_shared::codes;
use fencelock_shared::handles::HandleTarget;

use crate::call::{free, value_or};
use crate::info::{self, Snapshot, fencelock_info};
use crate::pointer::{self, Opaque};
use crate::text;

/// The result of a call: FENCELOCK_OK or one of the error codes below. Later versions
/// may add codes, so treat an unknown code as a failure.
pub type fencelock_code = i32;

/// Success. Every other code is a failure.
pub const FENCELOCK_OK: i32 = 0;
/// The wait for the lock timed out.
pub const FENCELOCK_TIMEOUT: i32 = 1;
/// The lease is lost for good, because its deadline has passed or the backend has dropped it.
pub const FENCELOCK_LOST: i32 = 2;
/// The call was cancelled.
pub const FENCELOCK_CANCELLED: i32 = 3;
/// The client has been closed, or the process is exiting.
pub const FENCELOCK_CLOSED: i32 = 4;
/// The object belongs to the parent of this forked process.
pub const FENCELOCK_FORKED: i32 = 5;
/// An argument, option, URL or object is invalid. The message lists the allowed values.
pub const FENCELOCK_INVALID_ARGUMENT: i32 = 6;
/// This version can't use the server, the URL scheme or the stored layout.
pub const FENCELOCK_UNSUPPORTED: i32 = 7;
/// The backend did not reply, or cannot serve locks now.
pub const FENCELOCK_UNAVAILABLE: i32 = 8;
/// The backend rejected the credentials, or they lack a permission that the lock needs.
pub const FENCELOCK_AUTH_FAILED: i32 = 9;
/// The lock's key contains other data, which fencelock has left untouched.
pub const FENCELOCK_CONFLICT: i32 = 10;
/// A bug in this library.
pub const FENCELOCK_INTERNAL: i32 = 11;
/// The work of a fenced transaction ran outside the fence. No function of this version returns it.
pub const FENCELOCK_UNFENCED: i32 = 12;

// Checks that the constants above match the table that all languages share.
const _: () = {
    const fn is(kind: ErrorKind, code: i32) -> bool {
        codes::number(kind) == code
    }
    assert!(is(ErrorKind::Timeout, FENCELOCK_TIMEOUT));
    assert!(is(ErrorKind::Lost, FENCELOCK_LOST));
    assert!(is(ErrorKind::Cancelled, FENCELOCK_CANCELLED));
    assert!(is(ErrorKind::Closed, FENCELOCK_CLOSED));
    assert!(is(ErrorKind::Forked, FENCELOCK_FORKED));
    assert!(is(ErrorKind::InvalidArgument, FENCELOCK_INVALID_ARGUMENT));
    assert!(is(ErrorKind::Unsupported, FENCELOCK_UNSUPPORTED));
    assert!(is(ErrorKind::Unavailable, FENCELOCK_UNAVAILABLE));
    assert!(is(ErrorKind::AuthFailed, FENCELOCK_AUTH_FAILED));
    assert!(is(ErrorKind::Conflict, FENCELOCK_CONFLICT));
    assert!(is(ErrorKind::Internal, FENCELOCK_INTERNAL));
    assert!(is(ErrorKind::Unfenced, FENCELOCK_UNFENCED));
};

/// The details of a failure. Created by a call that fails, freed by the caller with
/// fencelock_error_free().
pub struct fencelock_error {
    _private: (),
}

impl Opaque for fencelock_error {
    type Value = ErrorObject;
}

pub(crate) struct ErrorObject {
    code: fencelock_code,
    message: CString,
    cause: Option<CString>,
    info: Option<Arc<Snapshot>>,
    ahead: i64,
}

impl HandleTarget for ErrorObject {
    const TYPE_NAME: &'static str = "error";
}

impl From<Error> for ErrorObject {
    fn from(error: Error) -> Self {
        let mut causes = Vec::new();
        let mut next = error.source();
        while let Some(cause) = next {
            causes.push(cause.to_string());
            next = cause.source();
        }
        ErrorObject {
            code: codes::number(error.kind()),
            message: text::to_c_string(&error.to_string()),
            cause: (!causes.is_empty()).then(|| text::to_c_string(&causes.join(": "))),
            info: error.info().map(Snapshot::new),
            ahead: error.ahead().map_or(-1, |ahead| ahead as i64),
        }
    }
}

/// Returns the pointer to a new error object, or null if the handle table is full.
pub(crate) fn new_object(error: Error) -> *mut fencelock_error {
    pointer::new(error.into()).unwrap_or(ptr::null_mut())
}

/// Returns the code of an error.
///
/// @param err Any error, or NULL.
/// @return The code; FENCELOCK_OK for NULL; FENCELOCK_INVALID_ARGUMENT if the error was freed.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_code(err: *const fencelock_error) -> fencelock_code {
    if err.is_null() {
        return FENCELOCK_OK;
    }
    value_or(FENCELOCK_INVALID_ARGUMENT, || Ok(pointer::get(err)?.code))
}

/// Returns one line that names the lock, the failure and the fix. It hides the password of your
/// URL, unless you pass that URL as another argument.
///
/// @param err Any error.
/// @return UTF-8, valid until the error is freed; "" for NULL or a freed error.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_message(err: *const fencelock_error) -> *const c_char {
    value_or(c"".as_ptr(), || Ok(pointer::get(err)?.message.as_ptr()))
}

/// Returns the cause of the error, such as a message of the operating system or of the server.
///
/// @param err Any error.
/// @return UTF-8, valid until the error is freed; NULL if there is no further cause.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_cause(err: *const fencelock_error) -> *const c_char {
    value_or(ptr::null(), || Ok(text::as_ptr_or_null(pointer::get(err)?.cause.as_ref())))
}

/// Returns the holders and the queue of the lock, as they were when a wait timed out.
///
/// @param err Any error.
/// @return To be freed with fencelock_info_free(); NULL for other errors, or if the backend did not
/// reply in time.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_info(err: *const fencelock_error) -> *mut fencelock_info {
    value_or(ptr::null_mut(), || match &pointer::get(err)?.info {
        Some(info) => pointer::new(info::InfoHandle(info.clone())),
        None => Ok(ptr::null_mut()),
    })
}

/// Returns the number of waiters ahead of this one when its wait timed out.
///
/// @param err Any error.
/// @return -1 for other errors, or if the backend did not reply in time.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_ahead(err: *const fencelock_error) -> i64 {
    value_or(-1, || Ok(pointer::get(err)?.ahead))
}

/// Returns the stable name of a code, the same in every language: "TIMEOUT", "LOST" and so on.
///
/// @param code Any number.
/// @return A constant string; "OK" for FENCELOCK_OK, "UNKNOWN" for an unknown number.
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_code_name(code: fencelock_code) -> *const c_char {
    name(code).as_ptr()
}

fn name(code: fencelock_code) -> &'static CStr {
    match code {
        FENCELOCK_OK => c"OK",
        FENCELOCK_TIMEOUT => c"TIMEOUT",
        FENCELOCK_LOST => c"LOST",
        FENCELOCK_CANCELLED => c"CANCELLED",
        FENCELOCK_CLOSED => c"CLOSED",
        FENCELOCK_FORKED => c"FORKED",
        FENCELOCK_INVALID_ARGUMENT => c"INVALID_ARGUMENT",
        FENCELOCK_UNSUPPORTED => c"UNSUPPORTED",
        FENCELOCK_UNAVAILABLE => c"UNAVAILABLE",
        FENCELOCK_AUTH_FAILED => c"AUTH_FAILED",
        FENCELOCK_CONFLICT => c"CONFLICT",
        FENCELOCK_INTERNAL => c"INTERNAL",
        FENCELOCK_UNFENCED => c"UNFENCED",
        _ => c"UNKNOWN",
    }
}

/// Frees an error. NULL and a freed error have no effect.
///
/// @param err An error, or NULL.
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_error_free(err: *mut fencelock_error) {
    free(err);
}
