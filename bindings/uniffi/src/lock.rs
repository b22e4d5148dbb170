//! A lock.

use std::sync::Arc;

use fencelock_shared::{arguments, operation};

use crate::error::FencelockError;
use crate::pending::{AcquireMode, PendingAcquire};

/// A lock object, which holds nothing until it is acquired.
#[derive(uniffi::Object)]
pub struct Lock {
    pub(crate) lock: operation::Lock,
}

#[uniffi::export]
impl Lock {
    /// Returns the lock's name. For a lock over several names, returns the one that sorts first.
    pub fn name(&self) -> String {
        self.lock.name().to_owned()
    }

    /// Prepares to wait for the lock. `timeout` is in milliseconds; without it, the lock's own
    /// timeout applies.
    pub fn acquire(&self, timeout: Option<f64>) -> Result<Arc<PendingAcquire>, FencelockError> {
        let limit = arguments::timeout(timeout)?;
        Ok(PendingAcquire::new(AcquireMode::Wait(self.lock.clone(), limit)))
    }

    /// Prepares a single attempt, which never joins the queue.
    pub fn try_acquire(&self) -> Arc<PendingAcquire> {
        PendingAcquire::new(AcquireMode::Once(self.lock.clone()))
    }
}
