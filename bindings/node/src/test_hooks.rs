//! Functions that only the tests call. An optimised build doesn't have them.

use fencelock::ErrorKind;
use fencelock::fence::Dialect;
use napi::Env;
use napi_derive::napi;

use crate::bridge::{Bridge, Call};
use crate::errors::{NativeError, to_native_error};
use crate::value::CallResult;

/// Returns the codes of all error kinds, so that a test can compare them with the classes.
#[napi]
pub(crate) fn error_codes_for_test() -> Vec<&'static str> {
    ErrorKind::ALL.iter().map(|kind| kind.code()).collect()
}

/// Returns the statement that creates the fence table.
#[napi(catch_unwind)]
pub(crate) fn fence_table_for_test(dialect: String) -> Result<&'static str, NativeError> {
    dialect.parse().map(Dialect::create_table).map_err(|e| to_native_error(&e))
}

/// Panics in a call, so that a test can check the resulting error.
#[napi(catch_unwind)]
pub(crate) fn panic_in_call_for_test(
    env: Env,
    bridge: &Bridge,
    blocking: bool,
) -> Result<CallResult, NativeError> {
    bridge.run(env, blocking, Call::new::<()>(async { panic!("asked for by a test") }))
}

/// Panics in a function, so that a test can check the resulting error.
#[napi(catch_unwind)]
pub(crate) fn panic_for_test() {
    panic!("asked for by a test")
}
