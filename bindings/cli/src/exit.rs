//! Exit codes, and exiting with them.

use std::process::ExitCode;

use fencelock::{Error, ErrorKind};

use crate::system::{self, Signal};

pub(crate) const SUCCESS: u8 = 0;
/// Another program holds the lock. `-E` sets another code.
pub(crate) const CONFLICT: u8 = 1;
/// The codes from here to `UNSUPPORTED` come from sysexits.h, as in flock(1).
pub(crate) const USAGE: u8 = 64;
pub(crate) const NOT_A_LOCK: u8 = 65;
pub(crate) const UNAVAILABLE: u8 = 69;
pub(crate) const INTERNAL: u8 = 70;
pub(crate) const SYSTEM: u8 = 71;
pub(crate) const LOST: u8 = 75;
pub(crate) const LOST_AT_RELEASE: u8 = 76;
pub(crate) const AUTH_FAILED: u8 = 77;
pub(crate) const UNSUPPORTED: u8 = 78;
/// This code and the next one are the same as in the shell, env(1), nohup(1) and timeout(1).
pub(crate) const NOT_EXECUTABLE: u8 = 126;
pub(crate) const NOT_FOUND: u8 = 127;

/// The exit codes that only `run` has, for `--help` and the manual.
pub(crate) const RUN_EXIT_CODES: &[(&str, &str)] = &[
    ("0 to 255", "the exit code of the command; 128 + n if signal n ended it"),
    ("75", "the lock was lost, was expiring or reached --max-hold, and the command was stopped"),
    ("76", "the command succeeded, but the lock was lost before the release"),
    ("126", "the command was found but cannot be executed"),
    ("127", "the command was not found"),
];
pub(crate) const COMMON_EXIT_CODES: &[(&str, &str)] = &[
    (
        "1",
        "the lock is held: with -n, or after -w SECS (-E sets another code); break: nothing was \
         broken; doctor: there is a risk",
    ),
    ("64", "invalid option, lock name or URL"),
    ("65", "the lock's key contains other data, which fencelock left untouched"),
    ("69", "the server is unreachable, or cannot currently serve locks"),
    ("70", "a bug in fencelock"),
    ("71", "a system call failed, such as starting a process"),
    ("77", "the server rejected the credentials, or a permission is missing"),
    ("78", "this version doesn't support the server, URL scheme or stored format"),
    ("128 + n", "signal n ended fencelock while it waited; nothing was left behind"),
];

/// The way in which the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Code(u8),
    /// Ends by this signal, so that a shell sees that its script was interrupted.
    Signal(Signal),
}

/// An exit code, and a message in one line.
#[derive(Debug)]
pub(crate) struct CliError {
    pub(crate) code: u8,
    pub(crate) message: String,
}

impl CliError {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        CliError { code, message: message.into() }
    }

    pub(crate) fn system(what: &str, error: impl std::fmt::Display) -> Self {
        CliError::new(SYSTEM, format!("{what}: {error}"))
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        CliError { code: exit_code_for(error.kind()), message: error.to_string() }
    }
}

/// Returns the exit code for an error. `acquire` handles a timeout before, because its code is an
/// option.
fn exit_code_for(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::Timeout => CONFLICT,
        ErrorKind::Lost => LOST,
        ErrorKind::InvalidArgument => USAGE,
        ErrorKind::Unsupported => UNSUPPORTED,
        ErrorKind::Unavailable => UNAVAILABLE,
        ErrorKind::AuthFailed => AUTH_FAILED,
        ErrorKind::Conflict => NOT_A_LOCK,
        ErrorKind::Cancelled | ErrorKind::Closed | ErrorKind::Forked | ErrorKind::Internal => {
            INTERNAL
        }
        // The CLI runs no transactions.
        ErrorKind::Unfenced => INTERNAL,
        _ => INTERNAL,
    }
}

/// Returns the exit code, or ends the process by a signal. Call this function last.
pub(crate) fn finish(end: Exit) -> ExitCode {
    match end {
        Exit::Code(code) => ExitCode::from(code),
        Exit::Signal(signal) => system::exit_by(signal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_error_has_a_code_and_each_is_documented() {
        for kind in ErrorKind::ALL {
            let code = exit_code_for(*kind);
            let faults = ["CANCELLED", "CLOSED", "FORKED", "INTERNAL", "UNFENCED"];
            assert_eq!(code == INTERNAL, faults.contains(&kind.code()), "{kind}");
            let mut documented = RUN_EXIT_CODES.iter().chain(COMMON_EXIT_CODES);
            assert!(documented.any(|(known, _)| *known == code.to_string()), "{kind}");
        }
    }

    #[test]
    fn exit_codes_are_unique_and_differ_from_those_of_signals_and_conflicts() {
        let ours = [
            USAGE,
            NOT_A_LOCK,
            UNAVAILABLE,
            INTERNAL,
            SYSTEM,
            LOST,
            LOST_AT_RELEASE,
            AUTH_FAILED,
            UNSUPPORTED,
            NOT_EXECUTABLE,
            NOT_FOUND,
        ];
        for (i, code) in ours.iter().enumerate() {
            assert!(*code > CONFLICT && *code < 128 && !ours[..i].contains(code), "{code}");
        }
    }
}
