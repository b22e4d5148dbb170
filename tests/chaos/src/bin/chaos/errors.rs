//! The errors that a scenario has tolerated or only counted. If it fails, they often show why.
//!
//! Each scenario has its own process, so one list serves all its tasks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};

const MAX_PRINTED_KINDS: usize = 10;

static ERRORS: Mutex<Errors> = Mutex::new(Errors(BTreeMap::new()));

/// The number of errors of each kind, and the first message of that kind.
struct Errors(BTreeMap<String, (u32, String)>);

impl Errors {
    fn add(&mut self, message: String) {
        // Names, tokens and times have digits, and would make each error a kind of its own.
        let kind = message.split(' ').filter(|word| !word.contains(char::is_numeric)).collect();
        self.0.entry(kind).or_insert((0, message)).0 += 1;
    }

    /// Returns a line for each kind, beginning with the most frequent one.
    fn lines(&self) -> Vec<String> {
        let mut kinds = Vec::from_iter(self.0.values());
        kinds.sort_by_key(|(count, _)| Reverse(*count));
        kinds.iter().map(|(count, message)| format!("{count} like this: {message}")).collect()
    }
}

/// Records the error of a call, such as `release`.
pub(crate) fn record(call: &str, error: impl Display) {
    ERRORS.lock().unwrap_or_else(PoisonError::into_inner).add(format!("{call}: {error}"));
}

/// Prints the most frequent kinds of errors.
pub(crate) fn print() {
    let lines = ERRORS.lock().unwrap_or_else(PoisonError::into_inner).lines();
    for line in lines.iter().take(MAX_PRINTED_KINDS) {
        println!("  ERRORS: {line}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_only_differ_in_their_numbers_share_a_line() {
        let mut errors = Errors(BTreeMap::new());
        for message in ["many-1 is busy", "many-2 lost after 5 s", "many-30 lost after 4.9 s"] {
            errors.add(message.to_owned());
        }
        let expected = ["2 like this: many-2 lost after 5 s", "1 like this: many-1 is busy"];
        assert_eq!(errors.lines(), expected);
    }
}
