//! A client.

use std::collections::HashMap;
use std::sync::Arc;

use fencelock::Result;
use fencelock_shared::OpenClient;
use fencelock_shared::duration::{CLIENT_TIMEOUT_RANGE, from_seconds};
use fencelock_shared::model::{Guarantee, LockInfo, Stats, ToModel};

use crate::call::{run, run_detached};
use crate::error::FencelockError;
use crate::lock::{Lock, LockOptions};
use crate::pending::{AcquireMode, PendingAcquire, PendingConnect};

/// Options of a client. A missing option has its default.
#[derive(Clone, Default, uniffi::Record)]
pub struct ClientOptions {
    /// The connect timeout in seconds.
    pub connect_timeout: Option<f64>,
    /// The request timeout in seconds.
    pub request_timeout: Option<f64>,
    /// The other options by their names in URLs.
    pub texts: HashMap<String, String>,
}

/// The connections to one backend.
#[derive(uniffi::Object)]
pub struct Client {
    pub(crate) client: Arc<OpenClient>,
}

/// Prepares to connect to `url`. Without a URL, the environment variable `FENCELOCK_URL` applies.
#[uniffi::export]
pub fn connect(
    url: Option<String>,
    options: ClientOptions,
) -> std::result::Result<Arc<PendingConnect>, FencelockError> {
    Ok(PendingConnect::new(url, options.into_core()?))
}

#[uniffi::export]
impl Client {
    /// Returns a lock over one or several names. This doesn't acquire anything.
    pub fn lock(
        &self,
        names: Vec<String>,
        options: LockOptions,
    ) -> std::result::Result<Arc<Lock>, FencelockError> {
        let lock = self.client.lock(names, options.into_core()?)?;
        Ok(Arc::new(Lock { lock }))
    }

    /// Prepares to take over a detached lease.
    pub fn resume(&self, detached: String) -> Arc<PendingAcquire> {
        PendingAcquire::new(AcquireMode::Resume(self.client.clone(), detached))
    }

    /// Returns the state of one name in the backend.
    pub async fn inspect(&self, name: String) -> std::result::Result<LockInfo, FencelockError> {
        #[cfg(debug_assertions)]
        crate::test_hooks::fail_on_request(&name).await?;
        Ok(run(self.client.inspect(name)).await?.to_model())
    }

    /// Returns all locks that are held or waited for.
    pub async fn list(&self) -> std::result::Result<Vec<LockInfo>, FencelockError> {
        Ok(run(self.client.list()).await?.to_model())
    }

    /// Returns the guarantees of the deployment, as reported by its servers.
    pub async fn guarantees(&self) -> std::result::Result<Vec<Guarantee>, FencelockError> {
        Ok(run(self.client.guarantees()).await?.to_model())
    }

    /// Returns the statistics of this client in this process.
    pub fn stats(&self) -> Vec<Stats> {
        self.client.stats().to_model()
    }

    /// Revokes all leases of a name. Returns false if there were none.
    pub async fn force_release(&self, name: String) -> std::result::Result<bool, FencelockError> {
        run(self.client.force_release(name)).await
    }

    /// Revokes only the lease with this token. Returns false if it has already ended.
    pub async fn force_release_lease(
        &self,
        name: String,
        token: u64,
    ) -> std::result::Result<bool, FencelockError> {
        run(self.client.force_release_lease(name, token)).await
    }

    /// Ends all waits, and with `force` also releases all leases. It isn't named `close`, because
    /// uniffi's Kotlin code uses that name for freeing this object.
    pub async fn shutdown(&self, force: bool) -> std::result::Result<(), FencelockError> {
        run_detached(self.client.close(force)).await
    }
}

impl ClientOptions {
    fn into_core(self) -> Result<fencelock::ClientOptions> {
        let mut options = fencelock::ClientOptions::new().language("kotlin");
        if let Some(seconds) = self.connect_timeout {
            options = options.connect_timeout(from_seconds(
                seconds,
                "connect_timeout",
                CLIENT_TIMEOUT_RANGE,
            )?);
        }
        if let Some(seconds) = self.request_timeout {
            options = options.request_timeout(from_seconds(
                seconds,
                "request_timeout",
                CLIENT_TIMEOUT_RANGE,
            )?);
        }
        for (name, value) in &self.texts {
            options = options.set(name, value)?;
        }
        Ok(options)
    }
}
