//! Keeps a client usable after a fork, by creating separate client state for each process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::client_inner::{ClientInner, ClientRef};
use super::close::CloseMode;
use super::registry::Registry;
use crate::backend::select::validate_config;
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::ADVICE;
use crate::error::{Error, Result};
use crate::runtime::engine::Engine;
use crate::runtime::fork::PerProcess;
use crate::runtime::task::without_engine;

/// The part of a client that survives a fork. All clones and locks of the client share it.
///
/// Each process has its own [`ClientInner`]. A forked child reconnects on first use (guarantee G9).
pub(crate) struct ClientHandle {
    url: BackendUrl,
    settings: Settings,
    is_closed: AtomicBool,
    inner: PerProcess<ClientRef>,
}

impl ClientHandle {
    pub(crate) async fn connect(url: BackendUrl, settings: Settings) -> Result<Self> {
        if settings.lazy {
            return Self::lazy(url, settings);
        }
        let engine = Engine::current()?;
        let connected = engine.call(ClientInner::connect(engine, &url, &settings)).await;
        let inner = connected.map_err(|error| url.without_secrets(error))?;
        let handle = Self::new(url, settings);
        handle.inner.get_or_try_init(|| Ok::<_, Error>(ClientRef::new(inner.clone())))?;
        Ok(handle)
    }

    /// Only checks the configuration, so that a process can still fork without any thread.
    pub(crate) fn lazy(url: BackendUrl, settings: Settings) -> Result<Self> {
        let events = Arc::new(Registry::new(settings.capabilities.watch_delay));
        let checked = without_engine(|| validate_config(&url, &settings, events));
        checked.map_err(|error| url.without_secrets(error))?;
        Ok(Self::new(url, settings))
    }

    fn new(url: BackendUrl, settings: Settings) -> Self {
        if url.skips_certificate_check() {
            tracing::warn!(
                target: ADVICE,
                "the server's certificate is not checked, because of ssl_cert_reqs=none; use tls_ca instead if you can"
            );
        }
        ClientHandle { url, settings, is_closed: AtomicBool::new(false), inner: PerProcess::new() }
    }

    pub(crate) fn url(&self) -> &BackendUrl {
        &self.url
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the client's state in this process.
    pub(crate) fn inner(&self) -> Result<&ClientRef> {
        let inner = self.inner.get_or_try_init(|| {
            if self.is_closed() {
                return Err(Error::closed());
            }
            let engine = Engine::current()?;
            let create = || ClientInner::new_lazy(engine, &self.url, &self.settings);
            engine.enter(create).map(ClientRef::new)
        })?;
        // A concurrent close may have missed the new state.
        if self.is_closed() && !inner.is_closed() { Err(Error::closed()) } else { Ok(inner) }
    }

    /// Returns the client's state in this process, or `None` if this process hasn't used the client
    /// yet.
    pub(crate) fn existing(&self) -> Option<&ClientRef> {
        self.inner.existing()
    }

    /// Returns true if the client was closed, in this process or before the fork.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(crate) async fn close(&self, mode: CloseMode) {
        self.is_closed.store(true, Ordering::SeqCst);
        if let Some(inner) = self.existing() {
            inner.close(mode).await;
        }
    }
}
