//! Clocks that several processes of one machine can compare.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the nanoseconds since boot. Leases use this clock, and all processes share it.
pub fn now() -> u64 {
    crate::platform::nanos_since_boot()
}

/// Returns the microseconds since 1970, as a server on this machine counts them.
pub fn wall_micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |d| d.as_micros() as u64)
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
