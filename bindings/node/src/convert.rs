//! Conversion of JavaScript's numbers to times, before any I/O (G10). JavaScript checks the types
//! of arguments, because only JavaScript can throw an error of the right class.

use std::time::Duration;

use fencelock::Result;
use fencelock_shared::duration;

pub(crate) const MAX_HOLD: &str = "a time longer than ttl";

/// Converts a time in milliseconds, if one is given.
pub(crate) fn time(value: Option<f64>, what: &str, expected: &str) -> Result<Option<Duration>> {
    value.map(|millis| duration::from_float_millis(millis, what, expected)).transpose()
}

/// Converts the timeout of a lock or a call, if one is given.
pub(crate) fn timeout(value: Option<f64>) -> Result<Option<Duration>> {
    let limit = time(value, "timeout", duration::TIMEOUT_RANGE)?;
    fencelock::check_timeout(limit)?;
    Ok(limit)
}
