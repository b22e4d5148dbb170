//! The clock, timers, randomness, threads and forks of this process.

pub(crate) mod caller;
pub(crate) mod clock;
pub mod engine;
pub(crate) mod fork;
mod pending_releases;
mod random;
pub(crate) mod unix;
