//! A client.

use std::sync::Arc;

use fencelock_shared::OpenClient;
use fencelock_shared::arguments::{client_options, lock_options};
use fencelock_shared::model::{Guarantee, LockInfo, Stats, ToModel};

use crate::call::{run, run_detached};
use crate::error::FencelockError;
use crate::lock::Lock;
use crate::pending::{AcquireMode, PendingAcquire, PendingConnect};

/// The connections to one backend.
#[derive(uniffi::Object)]
pub struct Client {
    pub(crate) client: Arc<OpenClient>,
}

/// Prepares to connect to `url`. Without a URL, the environment variable `FENCELOCK_URL` applies.
#[uniffi::export]
pub fn connect(
    url: Option<String>,
    options: Vec<String>,
) -> Result<Arc<PendingConnect>, FencelockError> {
    Ok(PendingConnect::new(url, client_options("kotlin", &options)?))
}

#[uniffi::export]
impl Client {
    /// Returns a lock over one or several names. This doesn't acquire anything.
    pub fn lock(
        &self,
        names: Vec<String>,
        options: Vec<String>,
    ) -> Result<Arc<Lock>, FencelockError> {
        let lock = self.client.lock(names, lock_options(&options)?)?;
        Ok(Arc::new(Lock { lock }))
    }

    /// Prepares to take over a detached lease.
    pub fn resume(&self, detached: String) -> Arc<PendingAcquire> {
        PendingAcquire::new(AcquireMode::Resume(self.client.clone(), detached))
    }

    /// Returns the state of one name in the backend.
    pub async fn inspect(&self, name: String) -> Result<LockInfo, FencelockError> {
        #[cfg(debug_assertions)]
        crate::test_hooks::fail_on_request(&name).await?;
        Ok(run(self.client.inspect(name)).await?.to_model())
    }

    /// Returns all locks that are held or waited for.
    pub async fn list(&self) -> Result<Vec<LockInfo>, FencelockError> {
        Ok(run(self.client.list()).await?.to_model())
    }

    /// Returns the guarantees of the deployment, as reported by its servers.
    pub async fn guarantees(&self) -> Result<Vec<Guarantee>, FencelockError> {
        Ok(run(self.client.guarantees()).await?.to_model())
    }

    /// Returns the statistics of this client in this process.
    pub fn stats(&self) -> Vec<Stats> {
        self.client.stats().to_model()
    }

    /// Revokes all leases of a name. Returns false if there were none.
    pub async fn force_release(&self, name: String) -> Result<bool, FencelockError> {
        run(self.client.force_release(name)).await
    }

    /// Revokes only the lease with this token. Returns false if it has already ended.
    pub async fn force_release_lease(
        &self,
        name: String,
        token: u64,
    ) -> Result<bool, FencelockError> {
        run(self.client.force_release_lease(name, token)).await
    }

    /// Ends all waits, and with `force` also releases all leases. It isn't named `close`, because
    /// uniffi's Kotlin code uses that name for freeing this object.
    pub async fn shutdown(&self, force: bool) -> Result<(), FencelockError> {
        run_detached(self.client.close(force)).await
    }
}
