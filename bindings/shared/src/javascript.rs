//! The arguments of the JavaScript that the Node and the WebAssembly bindings share.
//!
//! JavaScript checks their types, because only JavaScript can throw an error of the right class.
//! This module checks their values, before any I/O (G10). Times are in milliseconds.

use std::collections::HashMap;
use std::time::Duration;

use fencelock::fence::{Failure, Start};
use fencelock::{ClientOptions, Error, ErrorKind, LockOptions, Result};

use crate::{arguments, duration};

/// Options by their names in URLs. The values are texts, because JSON has no `NaN`.
pub type Options = HashMap<String, String>;

/// Converts the options of a client.
///
/// # Errors
///
/// `InvalidArgument` for an unknown option or a value out of range.
pub fn client_options(language: &'static str, mut given: Options) -> Result<ClientOptions> {
    let mut options = ClientOptions::new().language(language);
    let expected = duration::CLIENT_TIMEOUT_RANGE;
    if let Some(time) = take_time(&mut given, "connect_timeout", expected)? {
        options = options.connect_timeout(time);
    }
    if let Some(time) = take_time(&mut given, "request_timeout", expected)? {
        options = options.request_timeout(time);
    }
    given.iter().try_fold(options, |options, (name, value)| options.set(name, value))
}

/// Converts the options of a lock.
///
/// # Errors
///
/// `InvalidArgument` for a value out of range.
pub fn lock_options(mut given: Options) -> Result<LockOptions> {
    let mut options = LockOptions::new().timeout(timeout(take_number(&mut given, "timeout"))?);
    if let Some(ttl) = take_time(&mut given, "ttl", duration::TTL_RANGE)? {
        options = options.ttl(ttl);
    }
    if let Some(fair) = given.remove("fair") {
        options = options.fair(fair == "true");
    }
    if let Some(renew) = given.remove("renew") {
        options = options.renew(renew == "true");
    }
    options = options
        .max_hold(take_time(&mut given, "max_hold", duration::MAX_HOLD_RANGE)?)
        .min_hold(take_time(&mut given, "min_hold", duration::MIN_HOLD_RANGE)?);
    if let Some(limit) = take_number(&mut given, "limit") {
        options = options.limit(arguments::limit(limit)?);
    }
    if given.remove("shared").is_some_and(|shared| shared == "true") {
        options = options.shared();
    }
    if let Some(text) = given.remove("metadata") {
        options = options.metadata(text);
    }
    if let Some(group) = given.remove("group") {
        options = options.group(group);
    }
    Ok(options)
}

/// Converts the timeout of a lock or a call, if one is given.
///
/// # Errors
///
/// `InvalidArgument` for a value out of range.
pub fn timeout(millis: Option<f64>) -> Result<Option<Duration>> {
    let limit = time(millis, "timeout", duration::TIMEOUT_RANGE)?;
    fencelock::check_timeout(limit)?;
    Ok(limit)
}

/// Converts the ttl of a renewal, if one is given.
///
/// # Errors
///
/// `InvalidArgument` for a value that is no time.
pub fn ttl(millis: Option<f64>) -> Result<Option<Duration>> {
    time(millis, "ttl", duration::TTL_RANGE)
}

/// Reads the word with which `lib/fence/` names the start of a fence.
///
/// # Errors
///
/// `Internal` for an unknown word.
pub fn start(word: &str) -> Result<Start> {
    match word {
        "own" => Ok(Start::Own),
        "unverified" => Ok(Start::Unverified),
        "joined" => Ok(Start::Joined),
        other => Err(unknown(other)),
    }
}

/// Reads the word with which `lib/fence/` names a failure.
///
/// # Errors
///
/// `Internal` for an unknown word.
pub fn failure(word: &str) -> Result<Failure> {
    match word {
        "poolTimeout" => Ok(Failure::PoolTimeout),
        "autocommit" => Ok(Failure::Autocommit),
        "snapshot" => Ok(Failure::Snapshot),
        "ended" => Ok(Failure::Ended),
        other => Err(unknown(other)),
    }
}

/// Converts a time to JavaScript's milliseconds.
pub fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Reads a number that JavaScript's `String` has written.
pub fn number(text: &str) -> f64 {
    text.parse().unwrap_or(f64::NAN)
}

fn take_number(given: &mut Options, name: &str) -> Option<f64> {
    given.remove(name).as_deref().map(number)
}

fn take_time(given: &mut Options, name: &str, expected: &str) -> Result<Option<Duration>> {
    time(take_number(given, name), name, expected)
}

fn time(millis: Option<f64>, what: &str, expected: &str) -> Result<Option<Duration>> {
    millis.map(|millis| duration::from_float_millis(millis, what, expected)).transpose()
}

fn unknown(word: &str) -> Error {
    Error::new(ErrorKind::Internal, format!("the fence doesn't know {word:?}"))
}
