//! Converts texts and times from Java.

use fencelock::{Error, ErrorKind, Result};
use jni::Env;
use jni::objects::JByteArray;

/// A text in UTF-8, or null.
pub(crate) type Text<'l> = JByteArray<'l>;

/// The byte that follows each text of a list. No UTF-8 contains it.
const END_OF_TEXT: u8 = 0xff;

pub(crate) fn text(env: &Env<'_>, bytes: &Text<'_>, what: &str) -> Result<String> {
    let text = maybe_text(env, bytes)?;
    text.ok_or_else(|| Error::new(ErrorKind::InvalidArgument, format!("no {what} was given")))
}

/// Does the same as [`text`], but returns `None` for a null of Java.
pub(crate) fn maybe_text(env: &Env<'_>, bytes: &Text<'_>) -> Result<Option<String>> {
    if bytes.is_null() {
        return Ok(None);
    }
    let bytes = env.convert_byte_array(bytes).map_err(fault)?;
    String::from_utf8(bytes).map(Some).map_err(fault)
}

/// Passes the texts that `Arguments.texts` has joined to `read`, without a copy of each.
pub(crate) fn with_texts<T>(
    env: &Env<'_>,
    joined: &Text<'_>,
    read: impl FnOnce(&[&str]) -> Result<T>,
) -> Result<T> {
    let bytes = env.convert_byte_array(joined).map_err(fault)?;
    let texts = bytes.split_inclusive(|byte| *byte == END_OF_TEXT);
    let texts = texts.map(|text| std::str::from_utf8(&text[..text.len() - 1]).map_err(fault));
    read(&texts.collect::<Result<Vec<_>>>()?)
}

/// Returns the milliseconds of `Arguments.millis`, where NaN stands for null.
pub(crate) fn time(millis: f64) -> Option<f64> {
    Some(millis).filter(|millis| !millis.is_nan())
}

fn fault(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Internal, "cannot read the arguments from Java").with_source(error)
}
