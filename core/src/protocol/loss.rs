//! The facts that explain a lost lease to an engineer. No locking rule depends on them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::diagnostics::describe::HumanDuration;
use crate::error::Error;
use crate::protocol::instant::Instant;

/// The cause of a loss, as the log and the error show it.
#[derive(Clone, Debug)]
pub(crate) enum LossCause {
    /// The lease reached this `max_hold`.
    MaxHold(Duration),
    /// A lease without automatic renewal reached its end. Has the last error, as from `renew`.
    Ttl(Option<Arc<Error>>),
    /// The deadline came before a renewal succeeded. Has the last error since the last success.
    NoRenewal(Option<Arc<Error>>),
    /// Before the deadline, the server said that it doesn't have the lease.
    Revoked,
    /// A forced close ended the lease.
    Closed,
    /// The lease has run out after the loss of another name, which explains the loss instead.
    OtherName,
}

impl LossCause {
    /// Returns the value of the log's field `cause`.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            LossCause::MaxHold(_) => "max_hold",
            LossCause::Ttl(_) => "ttl",
            LossCause::NoRenewal(_) => "no_renewal",
            LossCause::Revoked | LossCause::OtherName => "revoked",
            LossCause::Closed => "closed",
        }
    }

    pub(crate) fn last_error(&self) -> Option<&Error> {
        match self {
            LossCause::Ttl(error) | LossCause::NoRenewal(error) => error.as_deref(),
            _ => None,
        }
    }
}

/// Formats the words that follow "the lease is lost because".
impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const TTL: &str = "it reached its ttl and wasn't renewed automatically";
        const NO_RENEWAL: &str = "no renewal succeeded before its deadline";
        match self {
            LossCause::MaxHold(max) => {
                write!(f, "it reached its max_hold of {}", HumanDuration(*max))
            }
            LossCause::Ttl(Some(error)) => write!(f, "{TTL} (last error: {error})"),
            LossCause::Ttl(None) => f.write_str(TTL),
            LossCause::NoRenewal(Some(error)) => write!(f, "{NO_RENEWAL} (last error: {error})"),
            LossCause::NoRenewal(None) => {
                write!(f, "{NO_RENEWAL} (the server was slow, or this process stood still)")
            }
            LossCause::Revoked => f.write_str(
                "the server no longer has it (the server lost its data, or a program broke the lock)",
            ),
            LossCause::Closed => f.write_str("its client was closed by force"),
            LossCause::OtherName => f.write_str("another name of its lock was lost"),
        }
    }
}

/// The last successful renewal of a lease, and the failures since then.
#[derive(Clone, Debug, Default)]
pub(crate) struct RenewalHistory {
    /// The instant at which the reply arrived.
    pub(super) renewed_at: Instant,
    pub(crate) last_error: Option<Arc<Error>>,
    pub(super) has_warned: bool,
}
