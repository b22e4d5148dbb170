//! Converts the host's values to a limit or a token.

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

/// Parses a token. Hosts pass it as decimal text, because their numbers have different ranges.
///
/// # Errors
///
/// `InvalidArgument` unless the text is a positive number that fits into a `u64`.
pub fn token(given: &str) -> Result<u64> {
    given.parse().ok().filter(|token| *token > 0).ok_or_else(|| {
        let text = "token must be a whole number from 1 to 2^64 - 1; pass the token that inspect shows for a holder";
        Error::new(ErrorKind::InvalidArgument, text)
    })
}
