//! Conversion of the core's errors for JavaScript. The classes are defined there, because a native
//! module can't make a class that extends `Error`.

use std::error::Error as _;

use fencelock::Error;
use fencelock_shared::model::ToModel;
use napi_derive::napi;

/// The error that a native function throws. It has a `code` of fencelock.
pub(crate) type NativeError = napi::Error<&'static str>;

/// An error as data, for the promise that it rejects.
#[napi(object, object_from_js = false)]
pub struct ErrorData {
    /// The stable code.
    pub code: &'static str,
    /// The message, in one line.
    pub message: String,
    /// The message of the error's cause.
    pub cause: Option<String>,
    /// The holder of the lock when a wait reached its timeout, as JSON.
    pub holder: Option<String>,
    /// The number of waiters ahead of this one.
    pub ahead: Option<u32>,
}

impl From<&Error> for ErrorData {
    fn from(error: &Error) -> Self {
        ErrorData {
            code: error.kind().code(),
            message: error.to_string(),
            cause: error.source().map(ToString::to_string),
            holder: error.holder().map(ToModel::to_json),
            ahead: error.ahead().map(|ahead| ahead as u32),
        }
    }
}

/// Converts an error of the core to one that a native function can throw.
pub(crate) fn to_native_error(error: &Error) -> NativeError {
    let mut thrown = napi::Error::new(error.kind().code(), error.to_string());
    if let Some(cause) = error.source() {
        thrown.set_cause(napi::Error::from_reason(cause.to_string()));
    }
    thrown
}

/// Converts an error of Node-API to an error of this module.
pub(crate) fn internal(error: &napi::Error) -> NativeError {
    napi::Error::new("INTERNAL", error.reason.clone())
}
