//! Converts a number of the host to a limit.

use fencelock::{Error, ErrorKind, Result};

/// Converts a number of the host to the limit of a lock.
///
/// # Errors
///
/// `InvalidArgument` unless the number is whole and fits into a `u32`.
pub fn limit(given: f64) -> Result<u32> {
    if given.fract() == 0.0 && (0.0..=f64::from(u32::MAX)).contains(&given) {
        return Ok(given as u32);
    }
    let text = format!("limit is {given}; expected whole numbers from 1 to 1,000,000");
    Err(Error::new(ErrorKind::InvalidArgument, text))
}
