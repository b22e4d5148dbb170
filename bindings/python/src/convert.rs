//! Conversion of arguments, before any I/O (G10). A wrong type raises a TypeError, and a wrong
//! value an InvalidArgument.

use std::time::Duration;

use fencelock::option_table::{self, Kind, Table, Value};
use fencelock::{CallTimeout, Error, ErrorKind};
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyInt, PyString};

use crate::errors::CallError;
use crate::interpreter;

/// Sets an option of the core's table to a value of the option's kind.
pub(crate) fn option<O: Default>(
    table: &Table<O>,
    options: O,
    (name, value): (Bound<'_, PyAny>, Bound<'_, PyAny>),
) -> Result<O, CallError> {
    let name = name.cast::<PyString>().map_err(PyErr::from)?.to_str()?;
    if value.is_none() && table.may_be_none(name) {
        return Ok(options);
    }
    let value = match table.kind(name)? {
        Kind::Time => Value::Seconds(seconds(&value, name)?),
        Kind::Count => Value::Count(integer(&value, name)? as f64),
        Kind::CountOrAuto => match (integer(&value, name), text(&value, name)) {
            (Ok(count), _) => Value::Count(count as f64),
            (_, Ok(word)) if word == "auto" => Value::Text(word),
            _ => return Err(wrong_type(&value, name, "int or \"auto\"")),
        },
        Kind::Flag => Value::Flag(flag(&value, name)?),
        Kind::Text => Value::Text(text(&value, name)?),
    };
    Ok(table.set(options, name, value)?)
}

/// Converts a number of seconds or a timedelta. It rejects a bool, because `acquire(timeout=False)`
/// has a different meaning in other libraries.
fn seconds(value: &Bound<'_, PyAny>, what: &str) -> Result<f64, CallError> {
    if value.is_instance_of::<PyBool>() || value.is_instance_of::<PyString>() {
        return Err(wrong_type(value, what, "a number of seconds"));
    }
    match value.extract::<f64>() {
        Ok(number) => Ok(number),
        // An int that is too large for a float is still a number.
        Err(error) if error.is_instance_of::<PyOverflowError>(value.py()) => Ok(f64::INFINITY),
        Err(_) => interpreter::call(value.py(), "timedelta_seconds", (value,))?
            .extract::<Option<f64>>()?
            .ok_or_else(|| wrong_type(value, what, "a number of seconds")),
    }
}

/// Converts the timeout of a wait. `None` = wait forever.
pub(crate) fn timeout(value: &Bound<'_, PyAny>) -> Result<Option<Duration>, CallError> {
    Ok(if value.is_none() {
        None
    } else {
        Some(option_table::timeout(seconds(value, "timeout")?)?)
    })
}

/// Converts a timeout that replaces the lock's, even if it is `None`.
pub(crate) fn call_timeout(value: &Bound<'_, PyAny>) -> Result<CallTimeout, CallError> {
    Ok(timeout(value)?.map_or(CallTimeout::Forever, CallTimeout::After))
}

/// Converts the ttl of a renewal. `None` = the lock's own.
pub(crate) fn ttl(value: &Bound<'_, PyAny>) -> Result<Option<Duration>, CallError> {
    Ok(if value.is_none() { None } else { Some(option_table::ttl(seconds(value, "ttl")?)?) })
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
