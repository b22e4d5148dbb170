//! Common parts of the chaos and bench programs: servers, faults, child processes, clocks.

pub mod agent;
pub mod clock;
pub mod monitor;
mod platform;
pub mod process;
pub mod racer;
pub mod records;
pub mod redis_server;
pub mod samples;
pub mod toxiproxy;
