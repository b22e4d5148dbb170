//! Lock names, which are validated before any I/O.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::limits::MAX_NAME_BYTES;

/// Lock names must not begin with this prefix, because the backends use it for internal records.
const RESERVED_PREFIX: &str = "~fl";

/// The name of a lock: 1 to 1024 bytes of UTF-8 without NUL, compared byte by byte.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Name(Arc<str>);

impl Name {
    pub(crate) fn new(name: &str) -> Result<Self> {
        let reason = if name.is_empty() {
            "is empty"
        } else if name.len() > MAX_NAME_BYTES {
            "is too long"
        } else if name.contains('\0') {
            "contains NUL"
        } else if name.starts_with(RESERVED_PREFIX) {
            "begins with `~fl`"
        } else {
            return Ok(Name(name.into()));
        };
        let shown: String = name.chars().take(40).collect();
        let cut = if shown.len() < name.len() { "…" } else { "" };
        Err(Error::invalid(format!(
            "lock name {shown:?}{cut} {reason}; expected 1 to {MAX_NAME_BYTES} bytes of UTF-8 without NUL, not beginning with `~fl`"
        )))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    /// Quotes the name and escapes its line breaks, so an error message stays one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_valid_names_are_accepted() {
        let longest = "x".repeat(1024);
        for name in
            ["a", "a/b", "..", "{x}", "%", "🔒", "a\nb", " ", "$ne", "*", "~f", "a~fl", &longest]
        {
            assert_eq!(Name::new(name).expect(name).as_str(), name);
        }
        assert_ne!(Name::new("e\u{301}").unwrap(), Name::new("\u{e9}").unwrap());
    }

    #[test]
    fn g10_the_error_of_an_invalid_name_states_the_rule() {
        for name in ["", "\0", "a\0b", "~fl", "~fl1:q:x", &"x".repeat(1025), &"é".repeat(513)] {
            let error = Name::new(name).expect_err(name);
            assert_eq!(error.kind().code(), "INVALID_ARGUMENT");
            assert!(error.to_string().contains("1 to 1024 bytes"), "{error}");
        }
    }
}
