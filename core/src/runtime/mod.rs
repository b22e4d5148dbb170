//! The clock, timers, threads and forks of this process.

pub(crate) mod caller;
pub(crate) mod clock;
pub mod engine;
pub(crate) mod fork;
mod pending;
pub(crate) mod unix;
