//! Remembers that a backend works without a command, because the server or the user lacks it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::backend::EventSink;
use crate::diagnostics::stats::Protection;

/// The time after which a backend tries a missing command again. It leaves two seconds for that
/// attempt, because a protection must begin within 10 s of the operator's fix.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(8);

/// The work without one command. Its protection counts as off while the fallback is active.
pub(super) struct Fallback {
    command: &'static str,
    protection: Protection,
    events: Arc<dyn EventSink>,
    is_active: AtomicBool,
    changed: Notify,
}

impl Fallback {
    pub(super) fn new(
        command: &'static str,
        protection: Protection,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let (is_active, changed) = Default::default();
        Fallback { command, protection, events, is_active, changed }
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Activates the fallback. Returns true if it was inactive, so that the caller warns once.
    pub(super) fn begin(&self) -> bool {
        self.set(true)
    }

    /// Ends the fallback, if it is active.
    pub(super) fn end(&self) {
        if self.set(false) {
            let (command, protection) = (self.command, self.protection.label());
            tracing::info!(command, protection, "the server now accepts a missing command");
        }
    }

    pub(super) async fn wait_until(&self, is_active: bool) {
        while let changed = self.changed.notified()
            && self.is_active() != is_active
        {
            changed.await;
        }
    }

    fn set(&self, is_active: bool) -> bool {
        let has_changed = self.is_active.swap(is_active, Ordering::AcqRel) != is_active;
        if has_changed {
            self.events.on_fallback(self.protection, is_active);
            self.changed.notify_waiters();
        }
        has_changed
    }
}

impl Drop for Fallback {
    /// Each attempt to connect has its own backend, so a failed one must stop counting.
    fn drop(&mut self) {
        self.set(false);
    }
}
