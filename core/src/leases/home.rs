//! The URL and settings of a client, and its state in each process that uses it.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Shared, SharedRef};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::error::{Error, Result};
use crate::runtime::engine::Engine;
use crate::runtime::fork::PerProcess;

/// The data that the clones of a client and its locks share.
///
/// In a forked child, the first use connects again (G9).
pub(crate) struct ClientHandle {
    target: BackendUrl,
    settings: Settings,
    is_closed: AtomicBool,
    shared: PerProcess<SharedRef>,
}

impl ClientHandle {
    pub(crate) async fn connect(target: BackendUrl, settings: Settings) -> Result<Self> {
        let engine = Engine::current()?;
        let shared = engine.call(Shared::connect(engine, &target, &settings)).await?;
        let home = ClientHandle {
            target,
            settings,
            is_closed: AtomicBool::new(false),
            shared: PerProcess::new(),
        };
        home.shared.get_or_try_make(|| Ok::<_, Error>(SharedRef::new(shared.clone())))?;
        Ok(home)
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the client's state in this process.
    pub(crate) fn shared(&self) -> Result<&SharedRef> {
        self.shared.get_or_try_make(|| {
            if self.is_closed() {
                return Err(Error::closed());
            }
            let engine = Engine::current()?;
            let connect = || Shared::in_child(engine, &self.target, &self.settings);
            engine.enter(connect).map(SharedRef::new)
        })
    }

    /// Returns the client's state in this process, or `None` if it wasn't used here.
    pub(crate) fn existing(&self) -> Option<&SharedRef> {
        self.shared.existing()
    }

    /// Returns true if the client was closed, here or before the fork.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        if let Some(shared) = self.existing() {
            shared.close().await;
        }
    }
}
