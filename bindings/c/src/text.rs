//! Converts strings from and to C.

use std::ffi::{CStr, CString, c_char};
use std::ptr;
use std::sync::OnceLock;

use fencelock::{Error, ErrorKind, MAX_NAMES, Result};

/// A string argument, or null.
#[derive(Clone, Copy)]
pub(crate) struct StrArg<'a>(Option<&'a CStr>);

impl<'a> StrArg<'a> {
    /// # Safety
    ///
    /// `text` is null, or ends with NUL and does not change while the returned value is used.
    pub(crate) unsafe fn new(text: *const c_char) -> Self {
        // SAFETY: the caller promises this.
        StrArg((!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }))
    }

    /// Returns the string, or `None` for null.
    pub(crate) fn optional(self, what: &str) -> Result<Option<&'a str>> {
        let reject = |_| invalid_argument(format!("{what} is not UTF-8"));
        self.0.map(|text| text.to_str().map_err(reject)).transpose()
    }

    pub(crate) fn required(self, what: &str) -> Result<&'a str> {
        self.optional(what)?
            .ok_or_else(|| invalid_argument(format!("{what} is NULL; expected a UTF-8 string")))
    }
}

/// Returns the names in an array that the caller passed.
///
/// # Safety
///
/// `texts` is null or has `len` pointers, each as [`StrArg::new`] requires it.
pub(crate) unsafe fn array<'a>(
    texts: *const *const c_char,
    len: usize,
    what: &str,
) -> Result<Vec<&'a str>> {
    if texts.is_null() {
        return Err(invalid_argument(format!(
            "{what} is NULL; expected an array of UTF-8 strings"
        )));
    }
    // SAFETY: the caller promises this.
    let text = |index| unsafe { StrArg::new(*texts.add(index)) };
    // One name above the limit is enough for the core's error.
    (0..len.min(MAX_NAMES + 1)).map(|index| text(index).required(what)).collect()
}

pub(crate) fn invalid_argument(message: String) -> Error {
    Error::new(ErrorKind::InvalidArgument, message)
}

/// Converts a string for C. A NUL inside becomes U+FFFD; only a foreign holder's value can have
/// one.
pub(crate) fn to_c_string(text: &str) -> CString {
    CString::new(text.replace('\0', "\u{fffd}")).unwrap_or_default()
}

/// Returns the address of a C copy of `text`, which `cache` keeps. The conversion happens before
/// `get_or_init`, because a child forked meanwhile would wait for it forever.
pub(crate) fn cached(cache: &OnceLock<CString>, text: &str) -> *const c_char {
    if let Some(text) = cache.get() {
        return text.as_ptr();
    }
    let text = to_c_string(text);
    cache.get_or_init(|| text).as_ptr()
}

/// Returns the address of a string that another object keeps, or null for none.
pub(crate) fn as_ptr_or_null(text: Option<&CString>) -> *const c_char {
    text.map_or(ptr::null(), |text| text.as_ptr())
}
