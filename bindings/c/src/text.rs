//! Converts texts from and to C.

use std::ffi::{CStr, CString, c_char};
use std::ptr;
use std::sync::OnceLock;

use fencelock::{Error, ErrorKind, Result};

/// A text that the caller passed, or null.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a>(Option<&'a CStr>);

impl<'a> Text<'a> {
    /// # Safety
    /// `text` is null, or ends with NUL and does not change while the returned value is used.
    /// `text` is null, or ends with NUL and stays as it is for as long as this is used.
    pub(crate) unsafe fn new(text: *const c_char) -> Self {
        // SAFETY: the caller promises this.
        Text((!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }))
    }

    /// Returns the text, or `None` for null.
    pub(crate) fn optional(self, what: &str) -> Result<Option<&'a str>> {
        let refuse = |_| invalid(format!("{what} is not UTF-8; expected UTF-8 only"));
        self.0.map(|text| text.to_str().map_err(refuse)).transpose()
    }

    pub(crate) fn required(self, what: &str) -> Result<&'a str> {
        self.optional(what)?.ok_or_else(|| invalid(format!("{what} is NULL; give a text in UTF-8")))
    }
}

/// Returns the texts of an array that the caller passed.
///
/// # Safety
///
/// `texts` is null or has `len` pointers, each as [`Text::new`] requires it.
pub(crate) unsafe fn all<'a>(
    texts: *const *const c_char,
    len: usize,
    what: &str,
) -> Result<Vec<&'a str>> {
    if texts.is_null() {
        return Err(invalid(format!("{what} is NULL; give an array of texts in UTF-8")));
    }
    // SAFETY: the caller promises this.
    let text = |index| unsafe { Text::new(*texts.add(index)) };
    (0..len).map(|index| text(index).required(what)).collect()
}

pub(crate) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidArgument, message)
}

/// Converts a text for C. A NUL inside becomes U+FFFD; only a foreign holder's value can have one.
pub(crate) fn owned(text: &str) -> CString {
    CString::new(text.replace('\0', "\u{fffd}")).unwrap_or_default()
}

/// Returns the address of a text that is converted for C on first use and kept in `place`. The
/// conversion happens before `get_or_init`, because a child forked meanwhile would wait for it
/// forever.
pub(crate) fn kept(place: &OnceLock<CString>, text: &str) -> *const c_char {
    if let Some(text) = place.get() {
        return text.as_ptr();
    }
    let text = owned(text);
    place.get_or_init(|| text).as_ptr()
}

/// Returns the address of a text that another object keeps, or null for none.
pub(crate) fn borrowed(text: Option<&CString>) -> *const c_char {
    text.map_or(ptr::null(), |text| text.as_ptr())
}
