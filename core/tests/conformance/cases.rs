//! The tests that `tests/conformance/cases.py` prints.

use std::process::{Command, Stdio};

use serde_json::{Map, Value};

/// A step, or a part of one.
pub(crate) type Object = Map<String, Value>;

/// One case on one backend.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) backend: String,
    /// The reason for which Rust can't run the case.
    pub(crate) skip: Option<String>,
    pub(crate) steps: Vec<Object>,
}

/// Reads the tier's cases. Panics if a case file doesn't follow the README.
pub(crate) fn read() -> Vec<Case> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/conformance/cases.py");
    let tier = std::env::var("FENCELOCK_TEST_TIER").unwrap_or_else(|_| "quick".to_owned());
    let printed = Command::new(script)
        .arg("rust")
        .env("FENCELOCK_TEST_TIER", tier)
        .stderr(Stdio::inherit())
        .output();
    let cases: Vec<Object> =
        serde_json::from_slice(&printed.expect("python3").stdout).expect("JSON");
    let case = |mut case: Object| Case {
        name: text(&case, "name").unwrap().to_owned(),
        backend: text(&case, "backend").unwrap().to_owned(),
        skip: text(&case, "skip").ok().map(str::to_owned),
        steps: serde_json::from_value(case["steps"].take()).unwrap(),
    };
    cases.into_iter().map(case).collect()
}

pub(crate) fn object(value: &Value) -> Result<&Object, String> {
    value.as_object().ok_or_else(|| format!("not an object: {value}"))
}

pub(crate) fn array<'a>(map: &'a Object, key: &str) -> Result<&'a Vec<Value>, String> {
    map.get(key).and_then(Value::as_array).ok_or_else(|| format!("no list {key}"))
}

pub(crate) fn text<'a>(map: &'a Object, key: &str) -> Result<&'a str, String> {
    map.get(key).and_then(Value::as_str).ok_or_else(|| format!("no text {key}"))
}
