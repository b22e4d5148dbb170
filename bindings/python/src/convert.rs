//! Conversion of arguments, before any I/O (G10). A wrong type raises a TypeError, and a wrong
//! value an InvalidArgument.

use std::time::Duration;

use fencelock::{Error, ErrorKind};
use fencelock_shared::duration;
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyInt, PyString};

use crate::errors::CallError;
use crate::interpreter;

/// Converts a number of seconds or a timedelta. It rejects a bool, because `acquire(timeout=False)`
/// has a different meaning in other libraries.
pub(crate) fn seconds(
    value: &Bound<'_, PyAny>,
    what: &str,
    expected: &str,
) -> Result<Duration, CallError> {
    if value.is_instance_of::<PyBool>() || value.is_instance_of::<PyString>() {
        return Err(wrong_type(value, what, "a number of seconds"));
    }
    let number = match interpreter::float(value) {
        Ok(number) => number,
        // An int that is too large for a float is still a number.
        Err(error) if error.is_instance_of::<PyOverflowError>(value.py()) => f64::INFINITY,
        Err(_) => interpreter::call(value.py(), "timedelta_seconds", (value,))?
            .extract::<Option<f64>>()?
            .ok_or_else(|| wrong_type(value, what, "a number of seconds"))?,
    };
    Ok(duration::from_seconds(number, what, expected)?)
}

/// Converts a number of seconds, or `None`.
pub(crate) fn maybe_seconds(
    value: &Bound<'_, PyAny>,
    what: &str,
    expected: &str,
) -> Result<Option<Duration>, CallError> {
    if value.is_none() { Ok(None) } else { seconds(value, what, expected).map(Some) }
}

/// Converts the timeout of a wait. `None` = wait forever.
pub(crate) fn timeout(value: &Bound<'_, PyAny>) -> Result<Option<Duration>, CallError> {
    let limit = maybe_seconds(value, "timeout", "0 to 10 years, or None = forever")?;
    fencelock::check_timeout(limit)?;
    Ok(limit)
}

pub(crate) fn text(value: &Bound<'_, PyAny>, what: &str) -> Result<String, CallError> {
    let Ok(text) = value.cast::<PyString>() else { return Err(wrong_type(value, what, "str")) };
    // A Python string can hold half a surrogate pair.
    let text = text.to_cow().map_err(|_| {
        Error::new(ErrorKind::InvalidArgument, format!("{what} cannot be encoded as UTF-8"))
    })?;
    Ok(text.into_owned())
}

/// Converts a string, or `None`.
pub(crate) fn maybe_text(
    value: &Bound<'_, PyAny>,
    what: &str,
) -> Result<Option<String>, CallError> {
    if value.is_none() { Ok(None) } else { text(value, what).map(Some) }
}

pub(crate) fn integer(value: &Bound<'_, PyAny>, what: &str) -> Result<i128, CallError> {
    if value.is_instance_of::<PyBool>() || !value.is_instance_of::<PyInt>() {
        return Err(wrong_type(value, what, "int"));
    }
    // This exceeds the limit of every option, so the number is rejected as too large.
    Ok(value.extract().unwrap_or(i128::MAX))
}

/// Returns an `int` or the string `"auto"` as text.
pub(crate) fn integer_or_auto(value: &Bound<'_, PyAny>, what: &str) -> Result<String, CallError> {
    let auto = text(value, what).ok().filter(|text| text == "auto");
    auto.or_else(|| Some(integer(value, what).ok()?.to_string()))
        .ok_or_else(|| wrong_type(value, what, "int or \"auto\""))
}

pub(crate) fn flag(value: &Bound<'_, PyAny>, what: &str) -> Result<bool, CallError> {
    match value.cast::<PyBool>() {
        Ok(flag) => Ok(flag.is_true()),
        Err(_) => Err(wrong_type(value, what, "bool")),
    }
}

fn wrong_type(value: &Bound<'_, PyAny>, what: &str, expected: &str) -> CallError {
    let found = value.get_type().name().map_or_else(|_| "?".to_owned(), |name| name.to_string());
    PyTypeError::new_err(format!("{what} must be {expected}, not {found}")).into()
}
