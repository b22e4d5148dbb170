//! Tasks that contend for one lock, and check each other's leases.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use fencelock::{ErrorKind, Lease, Lock};
use fencelock_chaos::clock::ms;

use crate::errors;

/// Detects overlaps and misordered tokens among the leases of one name.
pub(crate) struct LeaseChecker {
    pub(crate) name: String,
    active: Mutex<ActiveLeases>,
}

#[derive(Default)]
struct ActiveLeases {
    leases: Vec<Arc<Lease>>,
    last_token: u64,
    violations: Vec<String>,
}

/// A lease that has ended, with the result of its release.
#[derive(Debug)]
pub(crate) struct ReleaseResult {
    pub(crate) owner: String,
    /// True if the lease was held when release was called.
    pub(crate) was_held: bool,
    /// True if release got no reply and was called again.
    pub(crate) retried: bool,
    pub(crate) code: String,
}

impl LeaseChecker {
    pub(crate) fn new(name: &str) -> Arc<Self> {
        Arc::new(LeaseChecker { name: name.to_owned(), active: Mutex::default() })
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        std::mem::take(&mut self.active().violations)
    }

    fn enter(&self, lease: &Arc<Lease>) {
        let mut active = self.active();
        let others: Vec<String> = active
            .leases
            .iter()
            .filter(|other| other.is_held())
            .map(|o| format!("{o:?}"))
            .collect();
        // This check comes last. If the lease is held now, it has been held since acquire returned.
        if !lease.is_held() {
            return;
        }
        if !others.is_empty() {
            active.violations.push(format!("held at the same time: {lease:?} and {others:?}"));
        }
        let token = lease.token().get();
        if token <= active.last_token {
            let last = active.last_token;
            active.violations.push(format!("tokens do not increase: {last}, then {token}"));
        }
        active.last_token = active.last_token.max(token);
        active.leases.push(lease.clone());
    }

    fn leave(&self, lease: &Arc<Lease>) {
        self.active().leases.retain(|other| !Arc::ptr_eq(other, lease));
    }

    fn active(&self) -> MutexGuard<'_, ActiveLeases> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Acquires the lock in a loop, and returns the result of each release.
pub(crate) async fn contend(
    lock: Lock,
    checker: Arc<LeaseChecker>,
    end: Instant,
) -> Vec<ReleaseResult> {
    let mut results = Vec::new();
    while Instant::now() < end {
        // Some tasks give up early, with a request in flight.
        let timeout = ms(if fastrand::u32(0..10) == 0 { fastrand::u64(1..50) } else { 5000 });
        let lease = match lock.acquire_timeout(timeout).await {
            Ok(lease) => Arc::new(lease),
            Err(error) => {
                errors::record("acquire", &error);
                if !matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable) {
                    checker.active().violations.push(format!("acquire: {error}"));
                }
                continue;
            }
        };
        checker.enter(&lease);
        let hold = match fastrand::u32(0..20) {
            // Long enough for renewals.
            0 => fastrand::u64(500..2000),
            _ => fastrand::u64(0..15),
        };
        let _ = tokio::time::timeout(ms(hold), lease.ended()).await;
        results.push(release(&lease).await);
        checker.leave(&lease);
    }
    results
}

async fn release(lease: &Lease) -> ReleaseResult {
    let was_held = lease.is_held();
    let mut code = release_code_of(lease).await;
    let retried = code == "UNAVAILABLE" && fastrand::bool();
    if retried {
        tokio::time::sleep(Duration::from_millis(fastrand::u64(0..1500))).await;
        code = release_code_of(lease).await;
    }
    ReleaseResult { owner: lease.owner(), was_held, retried, code }
}

async fn release_code_of(lease: &Lease) -> String {
    match lease.release().await.inspect_err(|error| errors::record("release", error)) {
        Ok(()) => "OK".into(),
        Err(error) if error.to_string().contains("outcome unknown") => "UNKNOWN".into(),
        Err(error) => error.kind().code().into(),
    }
}
