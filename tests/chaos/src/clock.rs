//! Clocks that several processes of one machine can compare.

use std::time::Duration;

/// Returns the nanoseconds since boot. Leases use this clock, and all processes share it.
pub fn now() -> u64 {
    crate::platform::nanos_since_boot()
}

/// Returns the milliseconds from one instant of [`now`] to another. They are negative if `to` comes
/// first.
pub fn ms_between(from: u64, to: u64) -> f64 {
    (to as i64 - from as i64) as f64 / 1e6
}

/// Returns a duration of `n` milliseconds.
pub const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}
