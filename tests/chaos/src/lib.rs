//! Child processes, clocks and lease records for the chaos scenarios.

pub mod agent;
pub mod clock;
mod platform;
pub mod process;
pub mod records;
pub mod samples;
