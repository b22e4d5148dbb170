//! Converts texts and times of the cases to Rust's types.

use std::time::Duration;

use serde_json::Value;

use crate::cases::{Object, text};

pub(crate) fn optional_text(step: &Object, key: &str) -> Result<Option<String>, String> {
    step.contains_key(key).then(|| text(step, key).map(str::to_owned)).transpose()
}

/// Returns all texts of a list. Returns none if there is no list.
pub(crate) fn texts_of(step: &Object, key: &str) -> Result<Vec<String>, String> {
    let Some(list) = step.get(key) else { return Ok(Vec::new()) };
    serde_json::from_value(list.clone()).map_err(|e| format!("{key} of {list}: {e}"))
}

/// Converts milliseconds to a duration.
pub(crate) fn duration(value: &Value) -> Result<Duration, String> {
    if let Some(whole) = value.as_u64() {
        return Ok(Duration::from_millis(whole));
    }
    match value.as_f64() {
        Some(millis) if millis >= 0.0 => Ok(Duration::from_nanos((millis * 1e6).round() as u64)),
        None if value == "max" => Ok(Duration::MAX),
        _ => Err(format!("not a valid duration: {value}")),
    }
}

pub(crate) fn duration_of(step: &Object, key: &str) -> Result<Duration, String> {
    duration(step.get(key).ok_or_else(|| format!("no {key}"))?)
}

pub(crate) fn optional_duration(step: &Object, key: &str) -> Result<Option<Duration>, String> {
    step.get(key).map(duration).transpose()
}

pub(crate) fn flag_of(step: &Object, key: &str) -> Result<bool, String> {
    step.get(key).and_then(Value::as_bool).ok_or_else(|| format!("no boolean {key}"))
}

/// Checks a time against the shortest and the longest one allowed.
pub(crate) fn check_range(what: &str, found: Duration, bounds: &Value) -> Result<(), String> {
    let [min, max] = bounds.as_array().map(Vec::as_slice).unwrap_or_default() else {
        return Err(format!("{what}: no pair of bounds: {bounds}"));
    };
    if found < duration(min)? || found > duration(max)? {
        return Err(format!("{what} is {found:?}, not {min} to {max} ms"));
    }
    Ok(())
}
