//! Diagnostic reports about locks, and their formatting.
//!
//! The locking protocol never depends on these reports.

pub(crate) mod describe;
pub(crate) mod guarantees;
pub(crate) mod info;
pub(crate) mod stats;

/// The log target of warnings about settings, which would repeat in each run of a short program.
pub(crate) const ADVICE: &str = "fencelock::advice";
