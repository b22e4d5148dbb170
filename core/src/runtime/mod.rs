//! The clock, timers, tasks, randomness, threads and forks of this process.

pub(crate) mod caller;
pub(crate) mod clock;
pub mod engine;
pub(crate) mod fork;
#[cfg_attr(not(feature = "host"), allow(unreachable_pub))]
pub mod host;
mod pending_releases;
mod random;
pub(crate) mod task;
pub(crate) mod unix;
