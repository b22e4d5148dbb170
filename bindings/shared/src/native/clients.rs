//! The clients that are open in this process, so that its exit can close them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use fencelock::engine::process_id;
use fencelock::{Client, ClientOptions, Result};

use crate::runtime::{self, Runtime};

/// A client that is closed at the exit of the process, unless the host drops it before. The module
/// [`operation`](crate::operation) has its operations.
pub struct OpenClient {
    client: Client,
    /// The id of the process that closes the client at its exit, or 0.
    registered_pid: AtomicU32,
}

impl OpenClient {
    /// Connects on the runtime of this process, to `url` or to `FENCELOCK_URL`.
    ///
    /// # Errors
    ///
    /// The errors of [`Client::connect_with`]; `Closed` when the process is exiting.
    pub async fn connect(url: Option<String>, options: ClientOptions) -> Result<Arc<Self>> {
        let runtime = Runtime::current()?;
        let client = match url {
            Some(url) => Client::connect_with(&url, options).await?,
            None => Client::from_env_with(options).await?,
        };
        let open = Arc::new(OpenClient { client, registered_pid: AtomicU32::new(process_id()) });
        if let Err(error) = runtime.clients.add(&open) {
            open.client.close().await;
            return Err(error);
        }
        Ok(open)
    }

    /// Returns the client if it is lazy. Unlike [`connect`](Self::connect), this starts no thread,
    /// so a host that can fork calls it first.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    pub fn new_if_lazy(url: Option<&str>, options: &ClientOptions) -> Result<Option<Arc<Self>>> {
        runtime::check_open()?;
        let client = Client::new_if_lazy(url, options)?;
        Ok(client.map(|client| Arc::new(OpenClient { client, registered_pid: AtomicU32::new(0) })))
    }

    /// Closes the client and returns true if this process has never used it. This starts no thread.
    pub fn close_if_unused(&self) -> bool {
        self.client.close_if_unused()
    }

    pub(crate) fn core(&self) -> &Client {
        &self.client
    }

    /// Makes sure that the exit of this process closes the client. The client may be lazy, or
    /// come from the parent process, so call this before each acquire.
    ///
    /// # Errors
    ///
    /// `Closed` when the process is exiting.
    pub(crate) fn register(self: &Arc<Self>) -> Result<()> {
        let pid = process_id();
        if self.registered_pid.load(Ordering::Acquire) != pid {
            Runtime::current()?.clients.add(self)?;
            self.registered_pid.store(pid, Ordering::Release);
        }
        Ok(())
    }
}

impl Drop for OpenClient {
    /// Hands the client to the runtime while its leases are still being released. If the process
    /// ends now, its exit waits for them.
    fn drop(&mut self) {
        if self.registered_pid.load(Ordering::Acquire) != process_id() || self.client.is_settled() {
            return;
        }
        let Some(runtime) = Runtime::existing() else { return };
        let client = self.client.clone();
        runtime.clients.add_draining(client.clone());
        runtime.spawn(async move {
            client.settled().await;
            runtime.clients.remove_drained();
        });
    }
}

#[derive(Default)]
pub(crate) struct Clients {
    open: Mutex<Vec<Weak<OpenClient>>>,
    /// The clients that the host has dropped while their leases are still being released.
    draining: Mutex<Vec<Client>>,
}

impl Clients {
    fn add(&self, client: &Arc<OpenClient>) -> Result<()> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        // `close_all` reads the list under the same mutex. Otherwise it would miss a client that
        // connects at that moment.
        runtime::check_open()?;
        open.retain(|client| client.strong_count() > 0);
        open.push(Arc::downgrade(client));
        Ok(())
    }

    fn add_draining(&self, client: Client) {
        self.draining.lock().unwrap_or_else(PoisonError::into_inner).push(client);
    }

    fn remove_drained(&self) {
        let mut draining = self.draining.lock().unwrap_or_else(PoisonError::into_inner);
        draining.retain(|client| !client.is_settled());
    }

    /// Returns the clients that the exit must close, including the closed ones with held leases.
    pub(crate) fn all(&self) -> Vec<Client> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut all: Vec<_> =
            open.iter().filter_map(|it| Some(it.upgrade()?.client.clone())).collect();
        all.extend_from_slice(&self.draining.lock().unwrap_or_else(PoisonError::into_inner));
        all
    }
}
