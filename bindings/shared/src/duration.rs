//! Conversion of other languages' numbers into durations. Numbers that are not a time are rejected
//! before any work begins (G10). The core checks the limits of each option.

use std::time::Duration;

use fencelock::{Error, ErrorKind, Result};

/// The allowed ttl, for messages.
pub const TTL_RANGE: &str = "100 ms to 24 h";
/// The allowed max_hold, for messages.
pub const MAX_HOLD_RANGE: &str = "a finite time of at least 100 ms";
/// The allowed min_hold, for messages.
pub const MIN_HOLD_RANGE: &str = "0 to 24 h";
/// The allowed longest ttl of a client, for messages.
pub const LONGEST_TTL_RANGE: &str = "3 s to 24 h";
/// The allowed time limit of a wait, for messages. Each language adds its own word for "none".
pub const TIMEOUT_RANGE: &str = "0 to 10 years";
/// The allowed timeouts of a client, for messages.
pub const CLIENT_TIMEOUT_RANGE: &str = "1 ms to 1 h";

/// Converts seconds to a duration, exact to the microsecond: 1.1 becomes 1100 ms, although no `f64`
/// is exactly 1.1.
///
/// A positive number never becomes zero, because a wait of zero has a different meaning.
///
/// # Errors
///
/// `InvalidArgument` for NaN, infinite and negative numbers. The message contains `what`, the name
/// of the option, and `expected`, its allowed values.
pub fn from_seconds(seconds: f64, what: &str, expected: &str) -> Result<Duration> {
    if !seconds.is_finite() || seconds < 0.0 {
        return Err(invalid(&format!("{seconds:?} s"), what, expected));
    }
    // The cast saturates at a value that is still above every limit of the core.
    let micros = (seconds * 1e6).round() as u64;
    Ok(Duration::from_micros(if seconds > 0.0 { micros.max(1) } else { 0 }))
}

/// Converts milliseconds with a fraction to a duration, like [`from_seconds`].
pub fn from_float_millis(millis: f64, what: &str, expected: &str) -> Result<Duration> {
    if !millis.is_finite() || millis < 0.0 {
        return Err(invalid(&format!("{millis:?} ms"), what, expected));
    }
    let micros = (millis * 1e3).round() as u64;
    Ok(Duration::from_micros(if millis > 0.0 { micros.max(1) } else { 0 }))
}

/// Converts whole milliseconds to a duration. The errors are those of [`from_seconds`].
pub fn from_millis(millis: i64, what: &str, expected: &str) -> Result<Duration> {
    u64::try_from(millis)
        .map(Duration::from_millis)
        .map_err(|_| invalid(&format!("{millis} ms"), what, expected))
}

/// Returns the whole milliseconds of a duration, at most `i64::MAX`.
pub fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

fn invalid(value: &str, what: &str, expected: &str) -> Error {
    Error::new(ErrorKind::InvalidArgument, format!("{what} is {value}; expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_seconds_are_exact_and_never_overflow() {
        for (seconds, expected) in [
            (0.0, Some(0)),
            (-0.0, Some(0)),
            (1e-9, Some(1)),
            (5e-324, Some(1)),
            (0.1 + 0.2, Some(300_000)),
            (1.1, Some(1_100_000)),
            (1.5, Some(1_500_000)),
            (0.0996, Some(99_600)),
            (9_007_199_254.75, Some(9_007_199_254_750_000)),
            (1e300, Some(u64::MAX.into())),
            (-1e-9, None),
            (f64::NAN, None),
            (f64::INFINITY, None),
            (f64::NEG_INFINITY, None),
        ] {
            let found = from_seconds(seconds, "ttl", TTL_RANGE);
            assert_eq!(found.as_ref().ok().map(Duration::as_micros), expected, "{seconds:?}");
            if let Err(error) = found {
                assert_eq!(error.kind(), ErrorKind::InvalidArgument);
                assert!(error.to_string().ends_with("expected 100 ms to 24 h"), "{error}");
            }
        }
    }

    #[test]
    fn g10_milliseconds_with_a_fraction_are_exact_and_never_overflow() {
        for (millis, expected) in [
            (0.0, Some(0)),
            (-0.0, Some(0)),
            (5e-324, Some(1)),
            (1500.9, Some(1_500_900)),
            (f64::MAX, Some(u64::MAX.into())),
            (-1e-9, None),
            (f64::NAN, None),
            (f64::INFINITY, None),
        ] {
            let found = from_float_millis(millis, "ttl", TTL_RANGE);
            assert_eq!(found.ok().map(|d| d.as_micros()), expected, "{millis:?}");
        }
    }

    #[test]
    fn g10_milliseconds_are_checked() {
        for (millis, expected) in [
            (0, Some(0)),
            (1500, Some(1500)),
            (1 << 53, Some(1 << 53)),
            (i64::MAX, Some(i64::MAX as u128)),
            (-1, None),
            (i64::MIN, None),
        ] {
            let found = from_millis(millis, "timeout_ms", TIMEOUT_RANGE);
            assert_eq!(found.ok().map(|d| d.as_millis()), expected, "{millis}");
        }
        assert_eq!(to_millis(Duration::from_micros(1999)), 1);
        assert_eq!(to_millis(Duration::MAX), i64::MAX);
    }
}
