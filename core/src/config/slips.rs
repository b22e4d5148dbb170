//! Finds the slips that editors, `.env` files and YAML leave in a setting.
//!
//! One stray character in a prefix would silently give a service its own locks.

use crate::error::{Error, Result};

/// Returns the text without the whitespace and the invisible marks around it, as `connect` reads a
/// URL. For bindings.
#[doc(hidden)]
pub fn trim_blanks(text: &str) -> &str {
    text.trim_matches(is_blank)
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || is_invisible_mark(c)
}

/// Returns true for the byte order mark, spaces of zero width, and marks of text direction.
fn is_invisible_mark(c: char) -> bool {
    matches!(c, '\u{feff}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

/// Returns true for a control character or an invisible mark. Each backend rejects NUL by itself.
pub(crate) fn is_unprintable(c: char) -> bool {
    (c.is_control() && c != '\0') || is_invisible_mark(c)
}

/// Returns true if the text begins or ends with a quote, or with a character that you can't see.
pub(crate) fn has_stray_end(text: &str) -> bool {
    let is_stray = |c: char| is_unprintable(c) || c.is_whitespace() || "\"'`‘’“”„".contains(c);
    text.starts_with(is_stray) || text.ends_with(is_stray)
}

/// Returns true if whitespace precedes a `#`.
pub(crate) fn has_comment(text: &str) -> bool {
    text.match_indices('#').any(|(at, _)| text[..at].ends_with(is_blank))
}

/// Rejects a prefix, collection or root that may not be what the user meant.
pub(crate) fn check_place(option: &str, value: &str) -> Result<()> {
    let slip = if value.contains(is_unprintable) {
        "a control character or an invisible mark"
    } else if has_comment(value) {
        "a # that looks like a comment"
    } else if value.contains("${") {
        // Spring would replace it, whereas the other languages would keep it.
        "a placeholder that wasn't replaced"
    } else if has_stray_end(value) {
        "whitespace or a quote at one end"
    } else {
        return Ok(());
    };
    Err(ambiguous_error(option, value, slip))
}

/// Like [`check_place`], for a value of a URL before its percent-encoding is decoded.
pub(crate) fn check_place_in_url(option: &str, written: &str) -> Result<()> {
    let value = written.replace('+', " ");
    if value.contains('#') {
        return Err(ambiguous_error(option, &value, "a # that looks like a comment"));
    }
    if value.split_once(['?', ';', ',']).is_some_and(|(_, rest)| rest.contains('=')) {
        return Err(ambiguous_error(
            option,
            &value,
            "another option in it, without an & before it",
        ));
    }
    let plus =
        if written.contains('+') { "; a + in a URL means a space, and %2B a plus" } else { "" };
    check_place(option, &value).map_err(|error| error.and(plus))
}

fn ambiguous_error(option: &str, value: &str, slip: &str) -> Error {
    // A comment, another line or another option may contain a password.
    let mut parts = value.split_inclusive(|c: char| c.is_control() || "#=?".contains(c));
    let (shown, rest) = (parts.next().unwrap_or_default(), parts.next().map_or("", |_| "…"));
    Error::invalid(format!(
        "{option} {shown:?}{rest} has {slip}, so other clients may not share its locks; correct it, \
         or if you mean it, percent-encode it in the URL's fl.{option}"
    ))
}
