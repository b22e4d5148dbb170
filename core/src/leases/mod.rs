//! Acquires, renews and releases leases, in the same way for all backends.
//!
//! This module sends the requests, runs the timers and reports their results as events, while the
//! `protocol` module decides. Three rules depend on requests in flight, so they live here:
//! `confirmations` decides when a release within a turn has succeeded, `attempts` decides which
//! late reply counts, and `backlog` decides when a renewal is overdue.
//!
//! Events reach a lease's state machine on these paths:
//!
//! ```text
//! a hint, a loss, a new run ── events.rs ───┐
//! the timer, replies ───────── watchdog.rs ─┼─ registry.rs ─┐
//! a confirmation, the holder's renew ───────┘               ├─ held_lease.rs ── protocol/lease.rs
//! a release and its reply, detach, close ───────────────────┘
//! ```

pub(crate) mod acquire;
mod attempts;
mod backlog;
pub(crate) mod client_handle;
pub(crate) mod client_inner;
pub(crate) mod close;
mod confirmations;
mod counters;
pub(crate) mod events;
mod followers;
pub(crate) mod forced;
mod grant;
pub(crate) mod guard;
pub(crate) mod held_lease;
pub(crate) mod lease_set;
pub(crate) mod local_queues;
mod offer;
mod overdue;
pub(crate) mod registry;
mod release;
pub(crate) mod retry;
mod set_status;
mod single_flight;
mod travel;
mod wait;
mod watchdog;
mod withdrawal;
