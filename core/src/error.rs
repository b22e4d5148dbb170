//! The one error type, and its stable codes for all languages.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::info::{HolderInfo, LockInfo};
use crate::name::Name;

/// The kind of an error, with a stable code that is the same in every language.
///
/// Future versions only add codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The wait for the lock reached its time limit.
    Timeout,
    /// The lease passed its deadline, or the backend says that it has ended. This is final.
    Lost,
    /// The call was cancelled.
    Cancelled,
    /// The client has been closed.
    Closed,
    /// The client or lease belongs to the process that this one was forked from.
    Forked,
    /// An argument, option or URL is not allowed. The message lists the allowed values.
    InvalidArgument,
    /// This version can't use the server, the URL scheme or the stored layout.
    Unsupported,
    /// The backend didn't answer, or can't serve locks now.
    Unavailable,
    /// The backend rejected the credentials, or they lack a permission that the lock needs.
    AuthFailed,
    /// Other data is stored in the lock's place. fencelock left it untouched.
    Conflict,
    /// A bug in fencelock.
    Internal,
}

impl ErrorKind {
    /// All kinds, for bindings that must map each one.
    pub const ALL: &[ErrorKind] = &[
        ErrorKind::Timeout,
        ErrorKind::Lost,
        ErrorKind::Cancelled,
        ErrorKind::Closed,
        ErrorKind::Forked,
        ErrorKind::InvalidArgument,
        ErrorKind::Unsupported,
        ErrorKind::Unavailable,
        ErrorKind::AuthFailed,
        ErrorKind::Conflict,
        ErrorKind::Internal,
    ];

    /// Returns the stable code, such as `"TIMEOUT"`.
    pub const fn code(self) -> &'static str {
        match self {
            ErrorKind::Timeout => "TIMEOUT",
            ErrorKind::Lost => "LOST",
            ErrorKind::Cancelled => "CANCELLED",
            ErrorKind::Closed => "CLOSED",
            ErrorKind::Forked => "FORKED",
            ErrorKind::InvalidArgument => "INVALID_ARGUMENT",
            ErrorKind::Unsupported => "UNSUPPORTED",
            ErrorKind::Unavailable => "UNAVAILABLE",
            ErrorKind::AuthFailed => "AUTH_FAILED",
            ErrorKind::Conflict => "CONFLICT",
            ErrorKind::Internal => "INTERNAL",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

/// The result of this crate's functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

type Source = Box<dyn StdError + Send + Sync + 'static>;

/// An error with its [kind](ErrorKind), a message and its cause as [`source`](StdError::source).
///
/// The message is one line that names the lock and says what to do. It never contains a password.
/// Passwords never appear in it.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    source: Option<Source>,
    blocked: Option<Box<Blocked>>,
    lasting: bool,
    to_be_undone: bool,
}

/// The state of a lock at the end of a failed wait.
#[derive(Debug)]
pub(crate) struct Blocked {
    pub(crate) info: Arc<LockInfo>,
    pub(crate) ahead: usize,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

impl Error {
    /// Creates an error of `kind` with a message of one line.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error {
            kind,
            message: message.into(),
            source: None,
            blocked: None,
            lasting: false,
            to_be_undone: false,
        }
    }

    /// Returns the same error with its cause attached.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Source>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns the kind of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the holder of the lock when the wait reached its time limit, or the first of
    /// several.
    ///
    /// Returns `None` if the lock had just become free, or if the backend didn't answer in time.
    pub fn holder(&self) -> Option<&HolderInfo> {
        self.blocked.as_ref()?.info.holders.first()
    }

    /// Returns the number of waiters ahead of this one when its wait reached its time limit.
    pub fn ahead(&self) -> Option<usize> {
        self.blocked.as_ref().map(|blocked| blocked.ahead)
    }

    /// Returns the full state of the lock when a wait reached its time limit. For bindings.
    #[doc(hidden)]
    pub fn info(&self) -> Option<&LockInfo> {
        self.blocked.as_ref().map(|blocked| &*blocked.info)
    }

    /// Returns the same error with the state of the lock and more text.
    pub(crate) fn blocked(mut self, text: &str, blocked: Blocked) -> Self {
        self.blocked = Some(Box::new(blocked));
        self.with_more(text)
    }

    /// Returns the same error with more text at its end.
    pub(crate) fn with_more(mut self, text: &str) -> Self {
        self.message += text;
        self
    }

    /// Returns the same error with the name of the lock in its message.
    pub(crate) fn of_lock(mut self, name: &Name) -> Self {
        self.message = format!("lock {name}: {}", self.message);
        self
    }

    /// Marks the error as a lasting one: the same request would fail again a moment later.
    pub(crate) fn permanent(mut self) -> Self {
        self.lasting = true;
        self
    }

    /// Marks the error of a request that took effect although it failed. The caller must undo its
    /// effect.
    pub(crate) fn applied(mut self) -> Self {
        self.lasting = true;
        self.to_be_undone = true;
        self
    }

    /// Returns true if the same request may succeed a moment later.
    pub(crate) fn is_transient(&self) -> bool {
        self.kind == ErrorKind::Unavailable && !self.lasting
    }

    /// Returns true if the request took effect although it failed.
    pub(crate) fn was_applied(&self) -> bool {
        self.to_be_undone
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Error::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Error::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn closed() -> Self {
        Error::new(ErrorKind::Closed, "the client is closed; connect again to take locks")
    }

    pub(crate) fn forked() -> Self {
        Error::new(
            ErrorKind::Forked,
            "this lease belongs to the parent of this forked process; acquire one here",
        )
    }

    pub(crate) fn lost(name: &Name) -> Self {
        Error::new(
            ErrorKind::Lost,
            "the lease is lost; others may hold the lock now, so stop what it protects",
        )
        .of_lock(name)
    }

    pub(crate) fn cancelled(name: &Name) -> Self {
        Error::new(ErrorKind::Cancelled, "the wait was cancelled").of_lock(name)
    }

    pub(crate) fn no_reply(within: Duration) -> Self {
        Error::unavailable(format!("the server did not answer within {} ms", within.as_millis()))
    }
}
