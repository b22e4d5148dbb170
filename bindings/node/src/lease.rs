//! The native part of a lease. Garbage collection doesn't release a lease, because it can happen
//! while the work under the lock is still running. Languages that count references do release it.

use std::cell::Cell;

use fencelock::{Error, ErrorKind, fence};
use fencelock_shared::{arguments, operation, panic};
use napi::Env;
use napi::bindgen_prelude::BigInt;
use napi_derive::napi;

use crate::bridge::{Bridge, Call};
use crate::errors::{NativeError, to_native_error};
use crate::fence::Fence;
use crate::value::CallResult;

/// The native part of JavaScript's `Lease`.
#[napi]
pub struct Lease {
    lease: operation::Lease,
    /// True once JavaScript has called a release. The core notices it a moment later, when its task
    /// begins.
    released: Cell<bool>,
}

impl Lease {
    pub(crate) fn new(lease: operation::Lease) -> Self {
        Lease { lease, released: Cell::new(false) }
    }

    pub(crate) fn core(&self) -> &fencelock::Lease {
        &self.lease
    }
}

#[napi]
impl Lease {
    /// Returns the name of the lock.
    #[napi(getter)]
    pub fn name(&self) -> &str {
        self.lease.name()
    }

    /// Returns the owner id.
    #[napi(getter)]
    pub fn owner(&self) -> String {
        self.lease.owner()
    }

    /// Returns the trace that held the lock when the wait began.
    #[napi(getter)]
    pub fn waited_for(&self) -> Option<&str> {
        self.lease.waited_for()
    }

    /// Returns the fencing token.
    #[napi(getter)]
    pub fn token(&self) -> BigInt {
        self.lease.token().get().into()
    }

    /// Returns the fencing token of each name.
    #[napi(getter)]
    pub fn tokens(&self) -> Vec<(String, BigInt)> {
        let pair = |(name, token): (&str, fencelock::Token)| (name.to_owned(), token.get().into());
        self.lease.tokens().map(pair).collect()
    }

    /// Starts a transaction under this lease.
    #[napi(catch_unwind)]
    pub fn fence(&self, timeout: Option<f64>, evict_stale: bool) -> Result<Fence, NativeError> {
        Fence::new(timeout, |timeout| fence::Fence::for_lease(&self.lease, timeout, evict_stale))
    }

    /// Returns true while the lock is yours.
    #[napi(getter)]
    pub fn held(&self) -> bool {
        !self.released.get() && self.lease.is_held()
    }

    /// Works like `held`, for a result that the program gets to see.
    #[napi(catch_unwind)]
    pub fn report_held(&self) -> bool {
        !self.released.get() && self.lease.report_held()
    }

    /// Tells core that the end of a running block will release the lease.
    #[napi(catch_unwind)]
    pub fn enter_block(&self) {
        self.lease.set_in_block(true);
    }

    /// Returns true if the lease was lost.
    #[napi(getter)]
    pub fn lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Returns the milliseconds for which the lock is guaranteed to stay yours.
    #[napi(getter)]
    pub fn remaining(&self) -> f64 {
        if self.released.get() { 0.0 } else { self.lease.remaining().as_secs_f64() * 1e3 }
    }

    /// Throws unless the lease is held.
    #[napi(catch_unwind)]
    pub fn check(&self) -> Result<(), NativeError> {
        let held = panic::catch(|| {
            self.lease.check()?;
            if self.released.get() {
                let what = format!("lock {:?}: the lease was released", self.lease.name());
                return Err(Error::new(ErrorKind::Lost, what));
            }
            Ok(())
        });
        held.map_err(|e| to_native_error(&e))
    }

    /// Extends the lease to `ttl` milliseconds from now, or to the lock's ttl.
    #[napi(catch_unwind)]
    pub fn renew(
        &self,
        env: Env,
        bridge: &Bridge,
        ttl: Option<f64>,
    ) -> Result<CallResult, NativeError> {
        let ttl = arguments::ttl(ttl).map_err(|e| to_native_error(&e))?;
        bridge.run(env, false, Call::new(self.lease.renew(ttl)))
    }

    /// Stops the renewals, and returns the string for a resume.
    #[napi(catch_unwind)]
    pub fn detach(&self, env: Env, bridge: &Bridge) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.lease.detach()))
    }

    /// Releases the lock.
    #[napi(catch_unwind)]
    pub fn release(
        &self,
        env: Env,
        bridge: &Bridge,
        blocking: bool,
        ends_block: bool,
    ) -> Result<CallResult, NativeError> {
        self.released.set(true);
        bridge.run(env, blocking, Call::new(self.lease.release(ends_block)))
    }

    /// Releases a lease in the background, because its caller has cancelled the acquire.
    #[napi(catch_unwind)]
    pub fn discard(&self) {
        self.released.set(true);
        self.lease.discard();
    }

    /// Waits for the end of the lease, and fails if it was lost. This doesn't keep the process
    /// alive.
    #[napi(catch_unwind)]
    pub fn ended(&self, env: Env, bridge: &Bridge) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.lease.watch().outcome()).detached())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.released.get()
            && let Some(warning) = self.lease.keep("lock.using(…)")
        {
            tracing::warn!("{warning}");
        }
    }
}
