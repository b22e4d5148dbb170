//! Translates ZooKeeper server and client errors into fencelock errors.

use std::fmt;

use crate::config::passwords::Passwords;
use crate::error::{Error, ErrorKind};

const CHECK_CONNECTIONS: &str =
    "that this machine hasn't reached the server's maxClientCnxns (60 connections by default)";

/// The reason why a request failed. It is `Clone` so that a failure to open a session can be
/// returned to every request that was waiting for that session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestError {
    NoNode,
    NodeExists,
    /// The node can't be deleted, because it has children.
    NotEmpty,
    NoAuth,
    /// The parent is an ephemeral node, which can have no children.
    EphemeralParent,
    /// The reply was lost. The server may have carried out the request.
    ReplyLost,
    /// The session has ended, or this client was closed.
    SessionEnded,
    /// The servers rejected the credentials.
    AuthFailed,
    /// The server is too old for this request.
    Unimplemented,
    /// No server was reachable, or none created a session.
    Unreachable(String),
    /// The process was forked from one that already had a client.
    Forked,
    /// The URL's chroot node doesn't exist.
    NoChroot(String),
    /// One of the caller's settings is invalid.
    Invalid(String),
    /// The server can't handle the request now.
    Busy(String),
    Unexpected(String),
}

impl RequestError {
    /// Returns true if the ZooKeeper leader processed the write before returning this error. Such
    /// an error proves that the session was alive, just as a success does. `NoAuth` doesn't,
    /// because with `enableEagerACLCheck` a follower sends that error by itself.
    pub(super) fn was_processed_by_leader(&self) -> bool {
        matches!(self, RequestError::NoNode | RequestError::NodeExists)
    }
}

/// An ensemble's host addresses, for error messages. Never contains credentials.
#[derive(Clone, Debug)]
pub(super) struct Ensemble {
    name: String,
    /// The number of servers in the URL.
    pub(super) server_count: usize,
    passwords: Passwords,
    uses_tls: bool,
}

impl Ensemble {
    pub(super) fn new(hosts: &[String], passwords: Passwords, uses_tls: bool) -> Self {
        Ensemble {
            name: format!("ZooKeeper at {}", hosts.join(",")),
            server_count: hosts.len(),
            passwords,
            uses_tls,
        }
    }

    /// Converts a failed request's error into a fencelock error.
    pub(super) fn translate_error(&self, error: &RequestError) -> Error {
        let hide = |text| self.passwords.hide(text);
        let error = match error {
            RequestError::NoAuth => Error::new(
                ErrorKind::AuthFailed,
                format!(
                    "{self} denied a permission; locks need READ, CREATE and DELETE on the lock's node, and CREATE on its parent if that node is missing. ZooKeeper accepts any digest password, so also check that the client that created the node had the same password"
                ),
            ),
            RequestError::AuthFailed => Error::new(
                ErrorKind::AuthFailed,
                format!(
                    "{self} rejected the login; the client needs the user name and password for a digest or SASL DIGEST-MD5 login, and Kerberos isn't supported. With SASL, also check that the servers have fips-mode=false, because newer ones otherwise reject the right password too"
                ),
            ),
            RequestError::EphemeralParent => Error::new(
                ErrorKind::Conflict,
                format!("{self} has an ephemeral node at the lock's path"),
            ),
            RequestError::Forked => Error::new(
                ErrorKind::Unsupported,
                "this process was forked from one that had a ZooKeeper client, whose threads do not exist here; start a new process (exec), or connect only after forking",
            ),
            RequestError::NoChroot(path) => Error::invalid(format!(
                "{self} has no node {path}, which the URL names as chroot; create it first"
            )),
            RequestError::Invalid(what) => Error::invalid(hide(what)),
            RequestError::ReplyLost => Error::unavailable(format!("{self} closed the connection")),
            RequestError::SessionEnded => {
                Error::unavailable(format!("the session at {self} has ended"))
            }
            // The driver reports a failed handshake and a rejected connection like a server that is down.
            RequestError::Unreachable(why) if self.uses_tls => Error::unavailable(format!(
                "{self} cannot be reached over TLS: {}; if it is running, check that the port uses TLS, that its certificate matches tls_ca, has the host as a subject alternative name (a common name isn't enough) and doesn't have CA:TRUE, that it trusts tls_cert, and {CHECK_CONNECTIONS}",
                hide(why)
            )),
            RequestError::Unreachable(why) => Error::unavailable(format!(
                "{self} cannot be reached: {}; check the host and the port, that a majority of its servers is running, and {CHECK_CONNECTIONS}",
                hide(why)
            )),
            RequestError::Busy(why) => Error::unavailable(format!("{self}: {}", hide(why))),
            RequestError::NoNode | RequestError::NodeExists => Error::unavailable(format!(
                "{self} kept removing the lock's node while fencelock created it"
            )),
            RequestError::NotEmpty => Error::new(
                ErrorKind::Conflict,
                format!(
                    "{self} can't delete a node below the lock's path, because it has children"
                ),
            ),
            RequestError::Unimplemented => Error::new(
                ErrorKind::Unsupported,
                format!("{self} is too old; locks need 3.6 or later"),
            ),
            RequestError::Unexpected(what) => Error::new(
                ErrorKind::Internal,
                format!("{self} sent an unexpected reply: {}", hide(what)),
            ),
        };
        self.passwords.explain(error)
    }
}

impl fmt::Display for Ensemble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g8_only_errors_from_the_leaders_log_acknowledge_a_write() {
        for error in [RequestError::NoNode, RequestError::NodeExists] {
            assert!(error.was_processed_by_leader());
        }
        for error in [
            RequestError::NoAuth,
            RequestError::ReplyLost,
            RequestError::SessionEnded,
            RequestError::AuthFailed,
            RequestError::Unimplemented,
        ] {
            assert!(!error.was_processed_by_leader());
        }
    }
}
