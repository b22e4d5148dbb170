//! Results that the host collects with a second call.
//!
//! If the host cancels a call just before it takes the result, uniffi drops the result. A lease
//! that is dropped in this way would be renewed forever. So no call that can be cancelled returns a
//! lease or a client. The call stores the result here, and the host takes it with a plain call,
//! which can't be cancelled.

use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

use fencelock::CallTimeout;
use fencelock_shared::model::{ErrorInfo, HolderInfo, ToModel};
use fencelock_shared::{OpenClient, operation};

use crate::call::run;
use crate::client::Client;
use crate::error::FencelockError;
use crate::lease::Lease;

/// Holds one result until the host takes it.
struct ResultSlot<T>(Mutex<Option<T>>);

impl<T> ResultSlot<T> {
    fn empty() -> Self {
        ResultSlot(Mutex::new(None))
    }

    fn put(&self, value: Option<T>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = value;
    }

    fn take(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// An acquire in progress. Dropping it cancels the wait, and releases a lease that the host hasn't
/// taken.
#[derive(uniffi::Object)]
pub struct PendingAcquire {
    mode: AcquireMode,
    lease: ResultSlot<operation::Lease>,
    timeout_info: ResultSlot<TimeoutInfo>,
}

/// The state of the lock when a wait timed out.
#[derive(Debug, uniffi::Record)]
pub struct TimeoutInfo {
    /// The holder of the lock.
    pub holder: Option<HolderInfo>,
    /// The number of waiters ahead of this one.
    pub ahead: Option<u32>,
}

/// A single attempt, a wait with an optional timeout, or the resume of a detached lease.
pub(crate) enum AcquireMode {
    Once(operation::Lock),
    Wait(operation::Lock, CallTimeout),
    Resume(Arc<OpenClient>, String),
}

impl PendingAcquire {
    pub(crate) fn new(mode: AcquireMode) -> Arc<Self> {
        let (lease, timeout_info) = (ResultSlot::empty(), ResultSlot::empty());
        Arc::new(PendingAcquire { mode, lease, timeout_info })
    }
}

#[uniffi::export]
impl PendingAcquire {
    /// Waits until there is a lease to take. Returns false if this is a single attempt and the
    /// lock is taken.
    pub async fn granted(&self) -> Result<bool, FencelockError> {
        let lease = match &self.mode {
            AcquireMode::Once(lock) => run(lock.try_acquire(None)).await?,
            AcquireMode::Resume(client, detached) => {
                Some(run(client.resume(detached.clone(), None, pending())).await?)
            }
            AcquireMode::Wait(lock, limit) => {
                let outcome = run(lock.acquire(None, *limit, pending())).await;
                if let Err(FencelockError::Timeout(error)) = &outcome {
                    let ErrorInfo { holder, ahead, .. } = error.to_model();
                    self.timeout_info.put(Some(TimeoutInfo { holder, ahead }));
                }
                Some(outcome?)
            }
        };
        let granted = lease.is_some();
        self.lease.put(lease);
        Ok(granted)
    }

    /// Returns the lease. Later calls return `None`.
    pub fn take_lease(&self) -> Option<Arc<Lease>> {
        self.lease.take().map(|lease| Arc::new(Lease::new(lease)))
    }

    /// Returns the holder and the queue position after a timeout. Later calls return `None`.
    pub fn timeout_info(&self) -> Option<TimeoutInfo> {
        self.timeout_info.take()
    }
}

/// A connect in progress. Dropping it cancels the connect, and closes a client that the host hasn't
/// taken.
#[derive(uniffi::Object)]
pub struct PendingConnect {
    url: Option<String>,
    options: fencelock::ClientOptions,
    client: ResultSlot<Arc<OpenClient>>,
}

impl PendingConnect {
    pub(crate) fn new(url: Option<String>, options: fencelock::ClientOptions) -> Arc<Self> {
        Arc::new(PendingConnect { url, options, client: ResultSlot::empty() })
    }
}

#[uniffi::export]
impl PendingConnect {
    /// Waits until there is a client to take.
    pub async fn connected(&self) -> Result<(), FencelockError> {
        let connecting = OpenClient::connect(self.url.clone(), self.options.clone());
        let client = run(connecting).await?;
        self.client.put(Some(client));
        Ok(())
    }

    /// Returns the client. Later calls return `None`.
    pub fn take_client(&self) -> Option<Arc<Client>> {
        self.client.take().map(|client| Arc::new(Client { client }))
    }
}
