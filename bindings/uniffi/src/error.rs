//! Errors: one case for each kind of the core.

use fencelock::{Error, ErrorKind};

/// An error of the core. The message names the lock and suggests a fix, in one line.
#[derive(Debug, thiserror::Error, uniffi::Error)]
#[uniffi(flat_error)]
pub enum FencelockError {
    /// The wait timed out.
    #[error("{0}")]
    Timeout(Error),
    /// The lock was lost: the lease passed its deadline, or the backend no longer has the lease.
    #[error("{0}")]
    Lost(Error),
    /// The call was cancelled.
    #[error("{0}")]
    Cancelled(Error),
    /// The client was closed.
    #[error("{0}")]
    Closed(Error),
    /// The client or lease belongs to the parent of this forked process.
    #[error("{0}")]
    Forked(Error),
    /// A name, option, timeout or URL is invalid.
    #[error("{0}")]
    InvalidArgument(Error),
    /// This version can't use the server, the URL scheme or the stored layout.
    #[error("{0}")]
    Unsupported(Error),
    /// The backend doesn't reply, or can't serve locks now.
    #[error("{0}")]
    Unavailable(Error),
    /// The backend rejected the credentials, or they lack a permission that the lock needs.
    #[error("{0}")]
    AuthFailed(Error),
    /// The lock's key contains other data, which fencelock has left untouched.
    #[error("{0}")]
    Conflict(Error),
    /// A bug in fencelock.
    #[error("{0}")]
    Internal(Error),
    /// The work of a fenced transaction ran outside the fence. Earlier writes may have been
    /// committed.
    #[error("{0}")]
    Unfenced(Error),
}

impl From<Error> for FencelockError {
    fn from(error: Error) -> Self {
        let case = match error.kind() {
            ErrorKind::Timeout => FencelockError::Timeout,
            ErrorKind::Lost => FencelockError::Lost,
            ErrorKind::Cancelled => FencelockError::Cancelled,
            ErrorKind::Closed => FencelockError::Closed,
            ErrorKind::Forked => FencelockError::Forked,
            ErrorKind::InvalidArgument => FencelockError::InvalidArgument,
            ErrorKind::Unsupported => FencelockError::Unsupported,
            ErrorKind::Unavailable => FencelockError::Unavailable,
            ErrorKind::AuthFailed => FencelockError::AuthFailed,
            ErrorKind::Conflict => FencelockError::Conflict,
            ErrorKind::Unfenced => FencelockError::Unfenced,
            _ => FencelockError::Internal,
        };
        case(error)
    }
}
