//! Tests of the command as a user runs it: real processes, with each backend.

// A panic in a helper function fails the test, as it should.
#![allow(clippy::unwrap_used)]

mod fixture;

mod admin;
mod doctor;
mod exclusion;
mod flock;
mod jobs;
mod leftovers;
mod loss;
mod messages;
mod other_tools;
mod outages;
mod readme;
#[cfg(target_os = "linux")]
mod sandbox;
mod shutdown;
mod signals;
mod terminal;
mod usage;
