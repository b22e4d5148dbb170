//! Diagnostic reports about locks, and their formatting.
//!
//! The locking protocol never depends on these reports.

pub(crate) mod describe;
pub(crate) mod guarantees;
pub(crate) mod info;
pub(crate) mod stats;
