//! Output: texts for people, JSON for programs, and error messages.

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use fencelock::{HolderInfo, LockInfo, shorten_message};
use serde::Serialize;

use crate::exit::CliError;
use crate::time;

/// Describes the holders of a lock in a few words.
pub(crate) fn holder(info: &LockInfo) -> Option<String> {
    let first = info.metadata.as_deref().or(info.owner.as_deref())?;
    Some(match info.holders.len() {
        0 | 1 => first.to_owned(),
        several => format!("{first} and {} more", several - 1),
    })
}

/// Formats the time for which a holder has had its lock. Only ZooKeeper has leases without an
/// expiry, and its time is an upper bound, because it includes the holder's wait.
pub(crate) fn held(holder: &HolderInfo) -> Option<String> {
    let bound = if holder.ttl_left.is_none() { "at most " } else { "" };
    Some(format!("{bound}{}", time::format(holder.held?)))
}

/// Prints a value as one line of JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<(), CliError> {
    let line = serde_json::to_string(value).map_err(|e| CliError::system("JSON", e))?;
    print(&format!("{line}\n"))
}

/// Prints a text unchanged. A reader that closes the pipe early (`| head`) is not an error.
pub(crate) fn print(text: &str) -> Result<(), CliError> {
    let mut output = io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::system("standard output", error))
        }
        _ => Ok(()),
    }
}

/// The longest wait for a reader that doesn't read standard error.
const STDERR_TIMEOUT: Duration = Duration::from_millis(500);

/// Prints one line on standard error.
pub(crate) fn report(message: &str) {
    report_in_background(message).wait();
}

/// Prints one line in the background, because a pipe may be full, or Ctrl-S may hold the terminal.
pub(crate) fn report_in_background(message: &str) -> PendingReport {
    let line = shorten_message(format!("fencelock: {}\n", escape(message)));
    let (written, is_written) = channel();
    let write = move || {
        // A single call, so that the lines of several processes don't mix.
        let _ = io::stderr().write_all(line.as_bytes());
        let _ = written.send(());
    };
    // If no thread can start, the line is dropped.
    let _ = thread::Builder::new().name("stderr".to_owned()).spawn(write);
    PendingReport(is_written)
}

/// A line that is being written.
pub(crate) struct PendingReport(Receiver<()>);

impl PendingReport {
    /// Waits until the line is written, but no longer than `STDERR_TIMEOUT`.
    pub(crate) fn wait(self) {
        let _ = self.0.recv_timeout(STDERR_TIMEOUT);
    }
}

/// Asks a question on the terminal. Returns `None` if there is no terminal.
pub(crate) fn ask(question: &str) -> Option<bool> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return None;
    }
    // A single call, so that the echo of an early answer doesn't split the question.
    let _ = io::stderr().write_all(format!("{} [y/N] ", escape(question)).as_bytes());
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).ok()?;
    Some(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Escapes line breaks and the characters that control a terminal. Any program can put them in the
/// name or the metadata of a lock.
pub(crate) fn escape(text: &str) -> String {
    text.chars().fold(String::new(), |mut escaped, c| {
        if c.is_control() || is_bidi_control(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
        escaped
    })
}

/// Returns true for a mark of text direction, which can make one name look like another.
fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape("a\n\u{1b}[2Jé"), "a\\n\\u{1b}[2Jé");
        assert_eq!(escape("a\u{202e}b\u{2066}"), "a\\u{202e}b\\u{2066}");
    }
}
