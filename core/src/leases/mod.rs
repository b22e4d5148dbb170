//! Acquires, renews and releases leases, in the same way for all backends.
//!
//! The `protocol` module makes the decisions. This module sends the requests and runs the timers.

pub(crate) mod acquire;
mod attempts;
pub(crate) mod client_handle;
pub(crate) mod client_inner;
pub(crate) mod close;
mod confirmations;
mod counters;
pub(crate) mod guard;
pub(crate) mod held_lease;
pub(crate) mod lease_set;
pub(crate) mod local_queues;
mod offer;
pub(crate) mod registry;
mod release;
pub(crate) mod retry;
mod single_flight;
mod travel;
mod wait;
mod watchdog;
