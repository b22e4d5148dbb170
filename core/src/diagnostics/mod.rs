//! Reports about locks for people and tools: plain data and its text.
//!
//! No decision about a lock depends on a report.

pub(crate) mod deadlock;
pub(crate) mod describe;
pub(crate) mod guarantees;
pub(crate) mod info;
pub(crate) mod stats;
