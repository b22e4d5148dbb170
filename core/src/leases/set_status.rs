//! Lets a lock with many names check its leases in constant time, because a batch checks before
//! each item.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::runtime::clock::Instant;

/// A summary that the leases of one lock with several names share.
#[derive(Default)]
pub(super) struct SetStatus {
    has_ended: AtomicBool,
    /// The earliest deadline as it was last read. It is still safe, because deadlines only rise.
    held_until: AtomicU64,
}

impl SetStatus {
    /// Records that a lease ends. Call it before the lease's state changes, so that the summary is
    /// never more hopeful than the lease.
    pub(super) fn record_end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    /// Returns true if all leases are held. After `false`, only the leases themselves can tell.
    pub(super) fn are_all_held(&self, earliest_deadline: impl FnOnce() -> Instant) -> bool {
        let has_time = || Instant::now().as_nanos() < self.held_until.load(Ordering::SeqCst);
        let has_ended = || self.has_ended.load(Ordering::SeqCst);
        if !has_ended() && !has_time() {
            self.held_until.store(earliest_deadline().as_nanos(), Ordering::SeqCst);
        }
        has_time() && !has_ended()
    }
}
