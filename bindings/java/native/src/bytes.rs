//! Converts texts, times and numbers from Java.

use std::time::Duration;

use fencelock::{Error, ErrorKind, Result};
use fencelock_shared::duration;
use jni::Env;
use jni::objects::{JByteArray, JLongArray, JObjectArray};
use jni::sys::{jint, jlong};

pub(crate) fn text(env: &Env<'_>, bytes: &JByteArray<'_>, what: &str) -> Result<String> {
    let text = maybe_text(env, bytes)?;
    text.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, format!("no {what} was given")))
}

/// Does the same as [`text`], but returns `None` for a null of Java.
pub(crate) fn maybe_text(env: &Env<'_>, bytes: &JByteArray<'_>) -> Result<Option<String>> {
    if bytes.is_null() {
        return Ok(None);
    }
    let bytes = env.convert_byte_array(bytes).map_err(fault)?;
    String::from_utf8(bytes).map(Some).map_err(fault)
}

/// Returns all texts of an array.
pub(crate) fn texts<'l>(
    env: &mut Env<'l>,
    array: &JObjectArray<'l, JByteArray<'l>>,
) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for index in 0..array.len(env).map_err(fault)? {
        let bytes = array.get_element(env, index).map_err(fault)?;
        texts.push(text(env, &bytes, "text")?);
    }
    Ok(texts)
}

/// Converts the seconds and nanoseconds of a Java `Duration`. Nanoseconds of -1 mean that there is
/// no time.
pub(crate) fn time(
    seconds: jlong,
    nanos: jint,
    what: &str,
    allowed: &str,
) -> Result<Option<Duration>> {
    if nanos < 0 {
        return Ok(None);
    }
    if seconds < 0 {
        // Fails with the same message as in other languages, which contains the wrong value.
        let millis = seconds.saturating_mul(1000).saturating_add(jlong::from(nanos) / 1_000_000);
        return duration::from_millis(millis.min(-1), what, allowed).map(Some);
    }
    Ok(Some(Duration::new(seconds as u64, nanos as u32)))
}

/// Returns the times of an array, which has two numbers for each.
pub(crate) fn times<const N: usize>(
    env: &Env<'_>,
    array: &JLongArray<'_>,
    names: [(&str, &str); N],
) -> Result<[Option<Duration>; N]> {
    let mut found = [None; N];
    for (index, (what, allowed)) in names.into_iter().enumerate() {
        let mut pair = [0; 2];
        array.get_region(env, index as i32 * 2, &mut pair).map_err(fault)?;
        found[index] = time(pair[0], pair[1] as jint, what, allowed)?;
    }
    Ok(found)
}

fn fault(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Internal, "cannot read the arguments from Java").with_source(error)
}
