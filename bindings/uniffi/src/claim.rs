//! Results that the host collects with a second call.
//!
//! If the host cancels a call just before it takes the result, uniffi drops the result. A lease
//! that is dropped in this way would be renewed forever. So no call that can be cancelled returns a
//! lease or a client. The call stores the result here, and the host takes it with a plain call,
//! which can't be cancelled.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use fencelock::Caller;
use fencelock_shared::model::{ErrorInfo, HolderInfo, ToModel};
use fencelock_shared::{Cancel, OpenClient, operation};

use crate::call::run;
use crate::client::Client;
use crate::error::FencelockError;
use crate::host::Language;
use crate::lease::Lease;

/// Holds one result until the host takes it.
struct Place<T>(Mutex<Option<T>>);

impl<T> Place<T> {
    fn empty() -> Self {
        Place(Mutex::new(None))
    }

    fn put(&self, value: Option<T>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = value;
    }

    fn take(&self) -> Option<T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// One attempt to acquire a lock. Dropping the attempt ends its wait, and releases a lease that was
/// not claimed.
#[derive(uniffi::Object)]
pub struct Attempt {
    lock: operation::Lock,
    language: Language,
    wait: Wait,
    cancel: Cancel,
    lease: Place<operation::Lease>,
    blocked: Place<Blocked>,
}

/// The state of the lock when a wait timed out.
#[derive(Debug, uniffi::Record)]
pub struct Blocked {
    /// The holder of the lock.
    pub holder: Option<HolderInfo>,
    /// The number of waiters ahead of this one.
    pub ahead: Option<u32>,
}

/// The kind of an attempt: a single request, or a wait with an optional time limit.
pub(crate) enum Wait {
    Once,
    Within(Option<Duration>),
}

impl Attempt {
    pub(crate) fn new(lock: operation::Lock, language: Language, wait: Wait) -> Arc<Self> {
        let (cancel, lease, blocked) = (Cancel::default(), Place::empty(), Place::empty());
        Arc::new(Attempt { lock, language, wait, cancel, lease, blocked })
    }
}

#[uniffi::export]
impl Attempt {
    /// Waits until there is a lease to claim. Returns false if this is a single request and the
    /// lock is taken.
    pub async fn granted(&self) -> Result<bool, FencelockError> {
        // The host has no numeric ids for its coroutines.
        let caller = Caller::default();
        let lease = match self.wait {
            Wait::Once => run(self.lock.try_acquire(caller)).await?,
            Wait::Within(limit) => {
                let waiting =
                    run(self.lock.acquire(caller, limit.into(), self.cancel.cancelled())).await;
                if let Err(FencelockError::Timeout(error)) = &waiting {
                    let ErrorInfo { holder, ahead, .. } = error.to_model();
                    self.blocked.put(Some(Blocked { holder, ahead }));
                }
                Some(waiting?)
            }
        };
        let granted = lease.is_some();
        self.lease.put(lease);
        Ok(granted)
    }

    /// Returns the lease. Later calls return `None`.
    pub fn claim(&self) -> Option<Arc<Lease>> {
        self.lease.take().map(|lease| Arc::new(Lease::new(lease, self.language)))
    }

    /// Returns the holder and the place in the queue after a timeout. Later calls return `None`.
    pub fn blocked(&self) -> Option<Blocked> {
        self.blocked.take()
    }

    /// Ends the wait, which then fails with `Cancelled`. A lease that was not claimed is released.
    pub fn cancel(&self) {
        self.cancel.cancel();
        drop(self.lease.take());
    }
}

/// One attempt to connect. Dropping the attempt ends it, and closes a client that was not claimed.
#[derive(uniffi::Object)]
pub struct Connecting {
    url: Option<String>,
    options: fencelock::ClientOptions,
    language: Language,
    client: Place<Arc<OpenClient>>,
}

impl Connecting {
    pub(crate) fn new(
        url: Option<String>,
        options: fencelock::ClientOptions,
        language: Language,
    ) -> Arc<Self> {
        Arc::new(Connecting { url, options, language, client: Place::empty() })
    }
}

#[uniffi::export]
impl Connecting {
    /// Waits until there is a client to claim.
    pub async fn connected(&self) -> Result<(), FencelockError> {
        let connecting = OpenClient::connect(self.url.clone(), self.options.clone());
        let client = run(connecting).await?;
        self.client.put(Some(client));
        Ok(())
    }

    /// Returns the client. Later calls return `None`.
    pub fn claim(&self) -> Option<Arc<Client>> {
        let language = self.language;
        self.client.take().map(|client| Arc::new(Client { client, language }))
    }
}
