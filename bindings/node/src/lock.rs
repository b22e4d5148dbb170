//! The native part of a lock.

use fencelock::fence;
use fencelock_shared::{arguments, operation};
use napi::Env;
use napi_derive::napi;

use crate::bridge::{Bridge, Call, Cancel};
use crate::errors::{NativeError, to_native_error};
use crate::fence::Fence;
use crate::value::CallResult;

/// The native part of JavaScript's `Lock`.
#[napi]
pub struct Lock(pub(crate) operation::Lock);

#[napi]
impl Lock {
    /// Returns the name, or the first one of several.
    #[napi(getter)]
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// Starts a transaction that acquires this lock. `timeout` overrides the lock's own.
    #[napi(catch_unwind)]
    pub fn fence(&self, timeout: Option<f64>, evict_stale: bool) -> Result<Fence, NativeError> {
        Fence::new(timeout, |timeout| fence::Fence::for_lock(&self.0, timeout, evict_stale))
    }

    /// Waits for the lock. `timeout` overrides the lock's own. `trace` comes from `tracing.js`.
    #[napi(catch_unwind)]
    pub fn acquire(
        &self,
        env: Env,
        bridge: &Bridge,
        blocking: bool,
        timeout: Option<f64>,
        cancel: Option<&Cancel>,
        trace: Option<String>,
    ) -> Result<CallResult, NativeError> {
        let timeout = arguments::timeout(timeout).map_err(|e| to_native_error(&e))?;
        let work = self.0.acquire(trace, timeout, Cancel::cancelled(cancel));
        bridge.run(env, blocking, Call::new(work))
    }

    /// Makes one attempt to acquire the lock.
    #[napi(catch_unwind)]
    pub fn try_acquire(
        &self,
        env: Env,
        bridge: &Bridge,
        blocking: bool,
        trace: Option<String>,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, blocking, Call::new(self.0.try_acquire(trace)))
    }
}
