//! The native part of a client.

use std::future::pending;
use std::sync::Arc;

use fencelock_shared::arguments::{self, client_options, lock_options};
use fencelock_shared::model::ToModel;
use fencelock_shared::{OpenClient, panic};
use napi::Env;
use napi_derive::napi;

use crate::bridge::{Bridge, Call};
use crate::errors::{NativeError, to_native_error};
use crate::lock::Lock;
use crate::value::CallResult;

/// Connects to a backend.
#[napi(catch_unwind)]
pub(crate) fn connect(
    env: Env,
    bridge: &Bridge,
    blocking: bool,
    url: Option<String>,
    options: Vec<String>,
) -> Result<CallResult, NativeError> {
    let options = client_options("node", &options).map_err(|e| to_native_error(&e))?;
    bridge.run(env, blocking, Call::new(OpenClient::connect(url, options)))
}

/// Returns JSON with the names and the kinds of all options.
#[napi]
pub(crate) fn option_kinds() -> String {
    arguments::option_kinds()
}

/// The native part of JavaScript's `Client`.
#[napi]
pub struct Client(pub(crate) Arc<OpenClient>);

#[napi]
impl Client {
    /// Creates a lock over one name or several. No I/O.
    #[napi(catch_unwind)]
    pub fn lock(&self, names: Vec<String>, options: Vec<String>) -> Result<Lock, NativeError> {
        let lock = panic::catch(|| self.0.lock(names, lock_options(&options)?));
        Ok(Lock(lock.map_err(|e| to_native_error(&e))?))
    }

    /// Takes over a detached lease. `trace` comes from `tracing.js`.
    #[napi(catch_unwind)]
    pub fn resume(
        &self,
        env: Env,
        bridge: &Bridge,
        detached: String,
        trace: Option<String>,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.0.resume(detached, trace, pending())))
    }

    /// Returns the state of one name in the backend.
    #[napi(catch_unwind)]
    pub fn inspect(
        &self,
        env: Env,
        bridge: &Bridge,
        name: String,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.0.inspect(name)))
    }

    /// Returns all locks that have a holder or a waiter.
    #[napi(catch_unwind)]
    pub fn list(&self, env: Env, bridge: &Bridge) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.0.list()))
    }

    /// Returns the guarantees of the deployment as JSON.
    #[napi(catch_unwind)]
    pub fn guarantees(&self, env: Env, bridge: &Bridge) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.0.guarantees()))
    }

    /// Returns the stats of this client as JSON.
    #[napi(catch_unwind)]
    pub fn stats(&self) -> String {
        self.0.stats().to_json()
    }

    /// Ends the leases that hold a name.
    #[napi(catch_unwind)]
    pub fn force_release(
        &self,
        env: Env,
        bridge: &Bridge,
        name: String,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, false, Call::new(self.0.force_release(name)))
    }

    /// Ends only the lease with this token.
    #[napi(catch_unwind)]
    pub fn force_release_lease(
        &self,
        env: Env,
        bridge: &Bridge,
        name: String,
        token: String,
    ) -> Result<CallResult, NativeError> {
        let token = arguments::token(&token).map_err(|e| to_native_error(&e))?;
        bridge.run(env, false, Call::new(self.0.force_release_lease(name, token)))
    }

    /// Ends all waits, and closes the connections after the last lease. `force` releases the leases.
    #[napi(catch_unwind)]
    pub fn close(
        &self,
        env: Env,
        bridge: &Bridge,
        blocking: bool,
        force: bool,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, blocking, Call::new(self.0.close(force)))
    }

    /// Returns true if the client was closed.
    #[napi(getter)]
    pub fn closed(&self) -> bool {
        self.0.is_closed()
    }
}
