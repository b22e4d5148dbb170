//! A lease.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use fencelock_shared::operation::{self, wait_for_loss};

use crate::call::{run, run_detached};
use crate::error::FencelockError;

/// A held lock.
#[derive(uniffi::Object)]
pub struct Lease {
    lease: operation::Lease,
    /// True once the host no longer needs the lease. Dropping the lease then releases it without a
    /// warning.
    release_on_drop: AtomicBool,
}

impl Lease {
    pub(crate) fn new(lease: operation::Lease) -> Self {
        Lease { lease: lease.delivered(), release_on_drop: AtomicBool::new(false) }
    }
}

#[uniffi::export]
impl Lease {
    /// The name of the lock.
    pub fn name(&self) -> String {
        self.lease.name().to_owned()
    }

    /// The owner id, as `inspect` shows it.
    pub fn owner(&self) -> String {
        self.lease.owner()
    }

    /// The fencing token.
    pub fn token(&self) -> u64 {
        self.lease.token().get()
    }

    /// The fencing token of each name.
    pub fn tokens(&self) -> HashMap<String, u64> {
        self.lease.tokens().map(|(name, token)| (name.to_owned(), token.get())).collect()
    }

    /// Returns true while the lock is held. This only reads the clock.
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// Works like `is_held`, for a result that the program gets to see.
    pub fn report_held(&self) -> bool {
        self.lease.report_held()
    }

    /// Returns true if the lock was lost, for a result that the program gets to see.
    pub fn report_lost(&self) -> bool {
        self.lease.report_lost()
    }

    /// Tells core that the end of a running block will release the lease.
    pub fn enter_block(&self) {
        self.lease.set_in_block(true);
    }

    /// Returns the seconds for which the lock is guaranteed to stay held, even if renewals fail.
    pub fn remaining(&self) -> f64 {
        self.lease.remaining().as_secs_f64()
    }

    /// Fails unless the lock is held.
    pub fn check(&self) -> Result<(), FencelockError> {
        Ok(self.lease.check()?)
    }

    /// Waits for the end of the lease, and returns true if the lease was lost. The wait doesn't
    /// keep the lease alive.
    pub async fn ended(&self) -> Result<bool, FencelockError> {
        run(wait_for_loss(self.lease.watch(), None)).await
    }

    /// Extends the lease to a full ttl from now.
    pub async fn renew(&self) -> Result<(), FencelockError> {
        run(self.lease.renew(None)).await
    }

    /// Stops the renewals, and returns the string for `resume`.
    pub async fn detach(&self) -> Result<String, FencelockError> {
        run(self.lease.detach()).await
    }

    /// Releases the lock. The release continues if the host cancels this call.
    pub async fn release(&self) -> Result<(), FencelockError> {
        run_detached(self.lease.release(false)).await
    }

    /// Releases the lock like `release`, but only fails for a loss, and doesn't outlast an outage.
    pub async fn end_block(&self) -> Result<(), FencelockError> {
        run_detached(self.lease.release(true)).await
    }

    /// Makes the drop of this object release the lease in the background.
    pub fn release_on_drop(&self) {
        self.release_on_drop.store(true, Ordering::Release);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // The garbage collector must not release a lease, because the work may still run.
        if !*self.release_on_drop.get_mut()
            && let Some(warning) = self.lease.keep("lock.withLock { … }")
        {
            tracing::warn!("{warning}");
        }
    }
}
