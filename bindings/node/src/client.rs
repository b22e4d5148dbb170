//! The native part of a client.

use std::collections::HashMap;
use std::sync::Arc;

use fencelock::{ClientOptions, LockOptions};
use fencelock_shared::model::ToModel;
use fencelock_shared::{OpenClient, duration, operation, panic};
use napi::Env;
use napi_derive::napi;

use crate::bridge::{Bridge, Call};
use crate::convert;
use crate::errors::{NativeError, to_native_error};
use crate::lock::Lock;
use crate::value::CallResult;

/// Options of a client. Times are in milliseconds.
#[napi(object, object_to_js = false)]
pub(crate) struct ClientOptionsInput {
    pub connect_timeout: Option<f64>,
    pub request_timeout: Option<f64>,
    /// The other options by their names in URLs.
    pub texts: HashMap<String, String>,
}

/// Options of a lock. Times are in milliseconds.
#[napi(object, object_to_js = false)]
pub struct LockOptionsInput {
    pub timeout: Option<f64>,
    pub ttl: Option<f64>,
    pub renew: Option<bool>,
    pub max_hold: Option<f64>,
    pub min_hold: Option<f64>,
    pub limit: Option<f64>,
    pub shared: Option<bool>,
    pub metadata: Option<String>,
    pub group: Option<String>,
}

impl ClientOptionsInput {
    fn convert(self) -> fencelock::Result<ClientOptions> {
        let mut options = ClientOptions::new().language("node");
        let expected = duration::CLIENT_TIMEOUT_RANGE;
        if let Some(time) = convert::time(self.connect_timeout, "connect_timeout", expected)? {
            options = options.connect_timeout(time);
        }
        if let Some(time) = convert::time(self.request_timeout, "request_timeout", expected)? {
            options = options.request_timeout(time);
        }
        for (name, value) in &self.texts {
            options = options.set(name, value)?;
        }
        Ok(options)
    }
}

impl LockOptionsInput {
    fn convert(self) -> fencelock::Result<LockOptions> {
        let mut options = LockOptions::new().timeout(convert::timeout(self.timeout)?);
        if let Some(ttl) = convert::time(self.ttl, "ttl", duration::TTL_RANGE)? {
            options = options.ttl(ttl);
        }
        if let Some(renew) = self.renew {
            options = options.renew(renew);
        }
        options = options
            .max_hold(convert::time(self.max_hold, "max_hold", convert::MAX_HOLD)?)
            .min_hold(convert::time(self.min_hold, "min_hold", duration::MIN_HOLD_RANGE)?);
        if let Some(limit) = self.limit {
            options = options.limit(operation::limit(limit)?);
        }
        if self.shared == Some(true) {
            options = options.shared();
        }
        if let Some(text) = self.metadata {
            options = options.metadata(text);
        }
        if let Some(group) = self.group {
            options = options.group(group);
        }
        Ok(options)
    }
}

/// Connects to a backend.
#[napi(catch_unwind)]
pub(crate) fn connect(
    env: Env,
    bridge: &Bridge,
    blocking: bool,
    url: Option<String>,
    options: ClientOptionsInput,
) -> Result<CallResult, NativeError> {
    let options = options.convert().map_err(|e| to_native_error(&e))?;
    bridge.run(env, blocking, Call::new(OpenClient::connect(url, options)))
}

/// The native part of JavaScript's `Client`.
#[napi]
pub struct Client(pub(crate) Arc<OpenClient>);

#[napi]
impl Client {
    /// Creates a lock over one name or several. No I/O.
    #[napi(catch_unwind)]
    pub fn lock(&self, names: Vec<String>, options: LockOptionsInput) -> Result<Lock, NativeError> {
        let lock = panic::catch(|| self.0.lock(names, options.convert()?));
        Ok(Lock(lock.map_err(|e| to_native_error(&e))?))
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

    /// Returns all names that are held.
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

    /// Releases all leases, ends all waits and closes the connections.
    #[napi(catch_unwind)]
    pub fn close(
        &self,
        env: Env,
        bridge: &Bridge,
        blocking: bool,
    ) -> Result<CallResult, NativeError> {
        bridge.run(env, blocking, Call::new(self.0.close()))
    }

    /// Returns true if the client was closed.
    #[napi(getter)]
    pub fn closed(&self) -> bool {
        self.0.is_closed()
    }
}
