//! The version.

use std::ffi::{CStr, c_char};

const VERSION: &CStr =
    match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
        Ok(version) => version,
        Err(_) => c"",
    };

/// Returns the version of the loaded library. FENCELOCK_VERSION is the version of the header.
///
/// @return A constant string such as "1.2.3".
#[must_use]
#[unsafe(no_mangle)]
pub extern "C" fn fencelock_version() -> *const c_char {
    VERSION.as_ptr()
}
