//! Reads a client's password file, and keeps its passwords out of the text of servers and drivers.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use super::reloaded::{Reloaded, read_file};
use super::slips::has_stray_end;
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{MAX_CREDENTIAL_BYTES, check_size};

/// The shortest part of a password that is hidden. Servers truncate and escape the text that they
/// quote, so a search for the whole password isn't enough.
const MIN_HIDDEN_CHARS: usize = 4;
/// The length at which quoted text is truncated.
const MAX_QUOTED_CHARS: usize = 2000;

/// The passwords of a client. All error text from a server or a driver must pass through
/// [`hide`](Passwords::hide) before it goes into a message, an error's source or a log line.
#[derive(Clone, Default)]
pub(crate) struct Passwords {
    fixed: Arc<[Vec<char>]>,
    file: Option<Reloaded<String>>,
    /// True if the user name or a fixed password may have a stray character at one end.
    has_stray_end: bool,
}

impl Passwords {
    /// Returns these passwords and one more.
    pub(crate) fn with(&self, password: Option<&str>) -> Self {
        let has_stray_end = self.has_stray_end || password.is_some_and(has_stray_end);
        let password = password.filter(|text| !text.is_empty()).map(to_line);
        let fixed = self.fixed.iter().cloned().chain(password).collect();
        Passwords { fixed, file: self.file.clone(), has_stray_end }
    }

    /// Notes the user name for [`explain`](Self::explain). It isn't hidden.
    pub(crate) fn with_user(mut self, user: Option<&str>) -> Self {
        self.has_stray_end |= user.is_some_and(has_stray_end);
        self
    }

    /// Returns these passwords and the one in the option `password_file`.
    pub(crate) fn with_file(self, file: Option<&Path>) -> Result<Self> {
        let Some(file) = file else { return Ok(self) };
        if cfg!(target_family = "wasm") {
            let message = "password_file is not supported in WebAssembly; use the option password";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        let path = file.to_owned();
        let load = move || match read_file("password_file", &path)?.trim_end_matches(['\r', '\n']) {
            "" => Err(Error::invalid(format!("password_file {path:?} is empty"))),
            password => {
                check_size("the password in password_file", password.len(), MAX_CREDENTIAL_BYTES)
                    .map(|()| password.to_owned())
            }
        };
        Ok(Passwords { file: Some(Reloaded::new([file], load)?), ..self })
    }

    /// Reads the password file again, and returns its password. Returns `None` without a file.
    pub(crate) fn read_file(&self) -> Option<String> {
        self.file.as_ref().map(Reloaded::current)
    }

    /// Adds a likely cause to the `AuthFailed` of a failed login. fencelock can't trim a password,
    /// because a space or a quote may belong to it.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let is_likely =
            || self.has_stray_end || self.file.iter().any(|file| has_stray_end(&file.last()));
        if error.kind() != ErrorKind::AuthFailed || !is_likely() {
            return error;
        }
        error.and("; whitespace or a quote begins or ends your user name or password, and counts as part of it")
    }

    /// Returns `text` as one line of limited length, with `***` in place of each part of a
    /// password.
    pub(crate) fn hide(&self, text: &str) -> String {
        let line = to_line(&text.chars().take(MAX_QUOTED_CHARS).collect::<String>());
        let mut is_hidden = vec![false; line.len()];
        let of_file = self.file.as_ref().map(|file| to_line(&file.last()));
        for password in self.fixed.iter().chain(&of_file) {
            let length = password.len().min(MIN_HIDDEN_CHARS);
            let secrets: HashSet<_> = password.windows(length).collect();
            for (at, part) in line.windows(length).enumerate() {
                if secrets.contains(part) {
                    is_hidden[at..at + length].fill(true);
                }
            }
        }
        let mut shown = String::new();
        for (at, character) in line.into_iter().enumerate() {
            if !is_hidden[at] {
                shown.push(character);
            } else if at == 0 || !is_hidden[at - 1] {
                shown.push_str("***");
            }
        }
        shown
    }
}

impl std::fmt::Debug for Passwords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// Replaces the control characters of a text with spaces.
fn to_line(text: &str) -> Vec<char> {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_whole_and_truncated_passwords_are_hidden() {
        let passwords =
            Passwords::default().with(Some("hun\nter2é")).with(Some("42")).with(Some(""));
        for (text, shown) in [
            ("args: 'hun ter2é' '42'", "args: '***' '***'"),
            ("args: 'hun t", "args: '***"),
            ("ter2é is\r\nno \x1b[2Jport", "*** is  no  [2Jport"),
            ("", ""),
        ] {
            assert_eq!(passwords.hide(text), shown);
        }
        assert_eq!(passwords.hide(&"x".repeat(100_000)).len(), MAX_QUOTED_CHARS);
    }

    #[test]
    fn g10_the_end_of_a_long_token_is_hidden_too() {
        let passwords = Passwords::default().with(Some(&("x".repeat(8000) + "hunter2")));
        assert_eq!(passwords.hide("near 'hunter2'"), "near '***'");
    }
}
