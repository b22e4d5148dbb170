//! A lock.

use std::sync::Arc;
use std::time::Duration;

use fencelock::Result;
use fencelock_shared::duration::{
    MAX_HOLD_RANGE, MIN_HOLD_RANGE, TIMEOUT_RANGE, TTL_RANGE, from_seconds,
};
use fencelock_shared::operation;

use crate::error::FencelockError;
use crate::pending::{AcquireMode, PendingAcquire};

/// Options of a lock. A missing option has its default.
#[derive(Clone, Debug, uniffi::Record)]
pub struct LockOptions {
    /// The ttl in seconds; 30 by default.
    pub ttl: Option<f64>,
    /// True if the watchdog renews the lease.
    pub renew: bool,
    /// The longest time that a lease may be held, in seconds.
    pub max_hold: Option<f64>,
    /// The shortest time for which the lock stays taken, in seconds.
    pub min_hold: Option<f64>,
    /// The number of leases that may exist at the same time; 1 by default.
    pub limit: Option<u32>,
    /// True for a reader, which has no limit.
    pub shared: bool,
    /// A short text that `inspect` shows.
    pub metadata: Option<String>,
    /// The group under which `stats` counts the lock.
    pub group: Option<String>,
    /// The timeout of an acquire that has none of its own, in seconds; forever by default.
    #[uniffi(default = None)]
    pub timeout: Option<f64>,
    /// True returns the lock to the server's queue after each caller. By default, clients take turns.
    #[uniffi(default = false)]
    pub fair: bool,
}

impl LockOptions {
    pub(crate) fn into_core(self) -> Result<fencelock::LockOptions> {
        let max_hold = seconds(self.max_hold, "max_hold", MAX_HOLD_RANGE)?;
        let min_hold = seconds(self.min_hold, "min_hold", MIN_HOLD_RANGE)?;
        let mut options =
            fencelock::LockOptions::new().renew(self.renew).max_hold(max_hold).min_hold(min_hold);
        options = options.fair(self.fair).timeout(seconds(self.timeout, "timeout", TIMEOUT_RANGE)?);
        if let Some(limit) = self.limit {
            options = options.limit(limit);
        }
        if self.shared {
            options = options.shared();
        }
        if let Some(ttl) = seconds(self.ttl, "ttl", TTL_RANGE)? {
            options = options.ttl(ttl);
        }
        if let Some(text) = self.metadata {
            options = options.metadata(text);
        }
        if let Some(group) = self.group {
            options = options.group(group);
        }
        Ok(options)
    }
}

fn seconds(seconds: Option<f64>, what: &str, expected: &str) -> Result<Option<Duration>> {
    seconds.map(|seconds| from_seconds(seconds, what, expected)).transpose()
}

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

    /// Prepares to wait for the lock. `timeout` is in seconds; without it, the lock's own
    /// timeout applies.
    pub fn acquire(
        &self,
        timeout: Option<f64>,
    ) -> std::result::Result<Arc<PendingAcquire>, FencelockError> {
        let limit = seconds(timeout, "timeout", TIMEOUT_RANGE)?;
        Ok(PendingAcquire::new(AcquireMode::Wait(self.lock.clone(), limit)))
    }

    /// Prepares a single attempt, which never joins the queue.
    pub fn try_acquire(&self) -> Arc<PendingAcquire> {
        PendingAcquire::new(AcquireMode::Once(self.lock.clone()))
    }
}
