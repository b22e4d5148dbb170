//! The core's protocol of a fenced transaction. `lib/fence/` carries out its actions.

use fencelock::fence::{self, DatabaseError};
use fencelock::{CallTimeout, Result};
use fencelock_shared::arguments;
use fencelock_shared::model::{ToModel, to_float_millis};
use napi_derive::napi;

use crate::errors::{NativeError, to_native_error};
use crate::lease::Lease;

/// The state of one fenced transaction, with its retries.
#[napi]
pub struct Fence(fence::Fence);

impl Fence {
    /// Converts the timeout of a call, and passes it to one of the core's constructors.
    pub(crate) fn new(
        timeout: Option<f64>,
        make: impl FnOnce(CallTimeout) -> Result<fence::Fence>,
    ) -> Result<Self, NativeError> {
        arguments::timeout(timeout).and_then(make).map(Fence).map_err(|e| to_native_error(&e))
    }
}

#[napi]
impl Fence {
    /// Returns the remaining timeout in milliseconds, if there is one.
    #[napi(catch_unwind)]
    pub fn time_left(&self) -> Option<f64> {
        self.0.time_left().map(to_float_millis)
    }

    /// Returns the milliseconds for getting a connection, if there is a limit.
    #[napi(catch_unwind)]
    pub fn pool_timeout(&self) -> Option<f64> {
        self.0.pool_timeout().map(to_float_millis)
    }

    /// Throws the error for `pool_timeout`, `autocommit`, `snapshot` or `ended`.
    #[napi(catch_unwind)]
    pub fn throw_error(&self, failure: String) -> Result<(), NativeError> {
        let error = failure.parse().map(|failure| self.0.error(failure));
        Err(to_native_error(&error.unwrap_or_else(|unknown| unknown)))
    }

    /// Starts to check if the fence can join an open transaction.
    #[napi(catch_unwind)]
    pub fn check_join(&mut self, dialect: String) -> Result<String, NativeError> {
        to_js(dialect.parse().and_then(|dialect| self.0.check_join(dialect)))
    }

    /// Starts to write the fence. `start` is `own`, `unverified` or `joined`.
    #[napi(catch_unwind)]
    pub fn write(
        &mut self,
        lease: &Lease,
        dialect: String,
        start: String,
    ) -> Result<String, NativeError> {
        let start = start.parse().map_err(|e| to_native_error(&e))?;
        to_js(dialect.parse().and_then(|dialect| self.0.write(lease.core(), dialect, start)))
    }

    /// Starts the check before the commit. No driver of Node reports an idle connection.
    #[napi(catch_unwind)]
    pub fn verify(&mut self) -> Result<String, NativeError> {
        to_js(self.0.verify(false))
    }

    /// Reports that the transaction has ended, so that its lease can be detached.
    #[napi(catch_unwind)]
    pub fn finish(&mut self) {
        self.0.finish();
    }

    /// Reports that a statement has succeeded, with the value of its column.
    #[napi(catch_unwind)]
    pub fn executed(&mut self, value: Option<String>) -> Result<String, NativeError> {
        to_js(self.0.executed(value.as_deref()))
    }

    /// Reports that a statement has failed, or that the transaction couldn't begin.
    #[napi(catch_unwind)]
    pub fn failed(
        &mut self,
        sqlstate: Option<String>,
        code: Option<i64>,
        message: String,
    ) -> Result<String, NativeError> {
        to_js(self.0.failed(&DatabaseError { sqlstate, code, message }))
    }
}

/// Returns the JSON of a `model::Action`.
fn to_js(action: Result<fence::Action>) -> Result<String, NativeError> {
    action.map(|action| action.to_json()).map_err(|e| to_native_error(&e))
}
