//! The errors of Redis and of its driver, explained to the users of locks.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, ErrorKind as RedisKind, RedisError};

use super::topology::deployment::{Deployment, Kind};
use crate::error::{Error, ErrorKind};

/// The reason for a missing reply, or an error reply.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// An error of the server or the driver.
    Redis(RedisError),
    /// The server closed a connection without TLS before it sent anything.
    HungUp(RedisError),
    /// One side does not accept the other's certificate.
    Certificate(Arc<str>),
    /// The TLS handshake failed for another reason.
    NoTls(Arc<str>),
    /// The sentinels don't lead to the primary.
    Sentinel { refused: bool, text: Arc<str> },
    /// The sentinels name different primaries, as they do for a moment in each failover.
    Disputed,
    /// No node of the cluster has the lock's slot.
    NoNode,
    /// A server didn't answer within the time limit of one attempt to connect.
    Late(Duration),
    /// The server did the write, but too few replicas acknowledged it.
    Unacknowledged { replicas: u32, within_ms: u64 },
    /// The client is closed.
    Closed,
    /// The runtime of the attempt to connect has ended.
    Interrupted,
}

impl From<RedisError> for Fault {
    fn from(error: RedisError) -> Self {
        Fault::Redis(error)
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Fault::Redis(error.into())
    }
}

/// The node that a cluster node names instead of itself.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Redirection {
    /// The slot has moved permanently.
    Moved(String, u16),
    /// Only this request goes to the other node.
    Ask(String, u16),
}

impl Fault {
    /// Returns a one-line description without any part of the URL.
    pub(crate) fn text(&self) -> String {
        match self {
            Fault::Redis(error) | Fault::HungUp(error) => text(error),
            Fault::Certificate(text) | Fault::NoTls(text) | Fault::Sentinel { text, .. } => {
                text.to_string()
            }
            Fault::Disputed => {
                "the sentinels name different primaries, and none has a majority".to_owned()
            }
            Fault::NoNode => "no node of the cluster serves this name now".to_owned(),
            Fault::Late(limit) => format!("no answer within {} ms", limit.as_millis()),
            Fault::Unacknowledged { replicas, within_ms } => format!(
                "{replicas} {} did not acknowledge within {within_ms} ms",
                if *replicas == 1 { "replica" } else { "replicas" }
            ),
            Fault::Closed => "the client is closed".to_owned(),
            Fault::Interrupted => "connecting ended with the runtime that it began in".to_owned(),
        }
    }

    /// Returns the same fault. If a sentinel rejected the credentials, the new text names the
    /// sentinel options.
    pub(crate) fn of_sentinel(self) -> Self {
        let refused = matches!(&self, Fault::Redis(error)
            if matches!(code(error), "AUTH" | "NOAUTH" | "WRONGPASS" | "NOPERM"));
        if refused {
            let text = format!(
                "a sentinel refused us ({}); credentials for the sentinels are fl.sentinel_user and fl.sentinel_password",
                self.text()
            );
            return Fault::Sentinel { refused, text: text.into() };
        }
        self
    }

    /// Returns true if the server is a replica, with or without its primary.
    pub(crate) fn is_of_a_replica(&self) -> bool {
        matches!(self, Fault::Redis(error) if matches!(code(error), "READONLY" | "MASTERDOWN"))
    }

    /// Returns true if there was no usable answer, so that the server may be dead.
    pub(crate) fn is_silence(&self) -> bool {
        match self {
            Fault::Redis(error) => {
                matches!(code(error), "IO" | "PARSE" | "CLUSTERDOWN" | "READONLY")
            }
            Fault::HungUp(_)
            | Fault::NoTls(_)
            | Fault::Certificate(_)
            | Fault::NoNode
            | Fault::Late(_) => true,
            _ => false,
        }
    }

    /// Returns true if the server is down or starting, and nothing points to a wrong setting.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Fault::Redis(error) => code(error) == "IO",
            other => matches!(other, Fault::NoNode | Fault::Late(_)),
        }
    }

    /// Returns the node to ask instead. An empty host means the host of the answering node.
    pub(crate) fn redirection(&self) -> Option<Redirection> {
        let Fault::Redis(error) = self else {
            return None;
        };
        let moved = match error.code() {
            Some("MOVED") => true,
            Some("ASK") => false,
            _ => return None,
        };
        // The text is "<slot> <host>:<port>". The host may be an IPv6 address without brackets.
        let (host, port) = error.detail()?.split_ascii_whitespace().nth(1)?.rsplit_once(':')?;
        let (host, port) = (host.to_owned(), port.parse().ok()?);
        Some(if moved { Redirection::Moved(host, port) } else { Redirection::Ask(host, port) })
    }

    /// Returns true if another attempt may succeed at once. The server did nothing, because it
    /// doesn't know the script or is a replica. The next attempt connects to the new primary.
    pub(crate) fn calls_for_another_attempt(&self) -> bool {
        matches!(self, Fault::Redis(error) if matches!(code(error), "NOSCRIPT" | "READONLY"))
    }

    /// Returns true if the key has another type.
    pub(crate) fn is_wrong_type(&self) -> bool {
        matches!(self, Fault::Redis(error) if code(error) == "WRONGTYPE")
    }

    /// Returns true if the server rejected only this command or key, not all of them.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Fault::Redis(error) if code(error) == "NOPERM")
    }
}

/// The name of a server or deployment, for error messages. It shows the address, but never a
/// password.
#[derive(Clone)]
pub(crate) struct Server {
    name: Arc<str>,
    kind: Kind,
}

impl Server {
    /// Describes one server of a quorum.
    pub(crate) fn of_quorum(address: &ConnectionAddr) -> Self {
        Server { name: format!("Redis at {address}").into(), kind: Kind::Single }
    }

    pub(crate) fn new(deployment: &Deployment) -> Self {
        let at: Vec<_> = deployment.addresses.iter().map(ToString::to_string).collect();
        let at = at.join(", ");
        let name = match &deployment.kind {
            Kind::Single => format!("Redis at {at}"),
            Kind::Cluster => format!("Redis Cluster at {at}"),
            Kind::Sentinel(service) => format!("Redis {service:?} of the sentinels at {at}"),
            Kind::Quorum => format!("the quorum of Redis servers at {at}"),
        };
        Server { name: name.into(), kind: deployment.kind.clone() }
    }

    /// Returns the error for a request that got no reply or an error reply.
    pub(crate) fn explain(&self, fault: &Fault) -> Error {
        let text = || fault.text();
        match fault {
            Fault::Redis(error) => self.explain_redis(error).with_source(error.clone()),
            Fault::HungUp(error) => self
                .unavailable(&format!(
                    "closed the connection at once ({}); if it expects TLS, the URL begins with rediss",
                    text()
                ))
                .with_source(error.clone()),
            Fault::Certificate(text) => {
                Error::new(ErrorKind::AuthFailed, format!("the TLS handshake with {self} failed: {text}"))
            }
            Fault::NoTls(text) => self.unavailable(&format!(
                "failed the TLS handshake: {text}; for a server without TLS, the URL begins with redis"
            )),
            Fault::Sentinel { refused: true, text } => {
                Error::new(ErrorKind::AuthFailed, format!("{self}: {text}"))
            }
            Fault::Sentinel { text, .. } => self.unavailable(&format!("cannot be found: {text}")),
            Fault::Disputed => self.unavailable(&format!("cannot be found: {}", text())),
            Fault::NoNode => self.unavailable("has no node that serves this name now"),
            Fault::Late(_) => self.unavailable(&format!("cannot be reached: {}", text())),
            Fault::Unacknowledged { .. } => Error::unavailable(format!("{}: {self}", text())),
            Fault::Closed => Error::closed(),
            Fault::Interrupted => self.unavailable(&text()),
        }
    }

    fn explain_redis(&self, error: &RedisError) -> Error {
        let text = text(error);
        let refused =
            |what: &str| Error::new(ErrorKind::AuthFailed, format!("{self} {what} ({text})"));
        match code(error) {
            "WRONGTYPE" => Error::new(
                ErrorKind::Conflict,
                "a key of another type stands where the lock should be; it was left untouched",
            ),
            "NOAUTH" => refused("asks for a password; give it in the URL"),
            "WRONGPASS" => refused("refused the user name or password"),
            "DENIED" => refused("is in protected mode and refuses other hosts"),
            "NOPERM" => refused("refuses this user a right that locks need"),
            "READONLY" if self.kind == Kind::Single => {
                self.unavailable("is a read-only replica; locks need the primary").permanent()
            }
            "READONLY" => self.demoted(),
            "OOM" => self
                .unavailable("is out of memory and refuses writes (maxmemory, noeviction)")
                .permanent(),
            "MISCONF" => self
                .unavailable("refuses writes because it cannot save its data to disk")
                .permanent(),
            "NOREPLICAS" => self.unavailable("refuses writes because too few replicas follow it"),
            "LOADING" => self.unavailable("is still loading its data"),
            "BUSY" => self.unavailable("is busy with a script"),
            "MASTERDOWN" => self.unavailable("has lost its primary"),
            "CLUSTERDOWN" | "TRYAGAIN" => self.unavailable("belongs to a cluster that is not up"),
            "MOVED" | "ASK" if self.kind == Kind::Cluster => {
                self.unavailable("is moving this name to another node")
            }
            "MOVED" | "ASK" | "CROSSSLOT" => Error::new(
                ErrorKind::Unsupported,
                format!(
                    "{self} is a node of a Redis Cluster; the URL for that begins with redis-cluster:// and may name several nodes"
                ),
            ),
            _ if text.contains("cluster support disabled") => Error::new(
                ErrorKind::Unsupported,
                format!("{self} is not a cluster; the URL of a single server begins with redis://"),
            ),
            "UNKNOWN" => Error::new(
                ErrorKind::Unsupported,
                format!("{self} lacks a command that locks need ({text})"),
            ),
            "AUTH" => Error::new(
                ErrorKind::AuthFailed,
                format!("{self} refused the user name or password"),
            ),
            "IO" => self.unavailable(&format!("cannot be reached: {text}")),
            "PARSE" => self.unavailable(
                "does not speak the Redis protocol; if it expects TLS, the URL begins with rediss",
            ),
            _ if error.to_string().contains("switch database") => {
                Error::invalid(format!("{self} refused the database number of the URL ({text})"))
            }
            _ if text.contains("max number of clients") => {
                self.unavailable("has no room for another connection (maxclients)")
            }
            _ => self.unavailable(&format!("answered with an error: {text}")).permanent(),
        }
    }

    /// Returns the error for the time until the new primary can be reached.
    pub(crate) fn demoted(&self) -> Error {
        self.unavailable("has become a replica; fencelock is looking for the new primary")
    }

    pub(crate) fn unavailable(&self, what: &str) -> Error {
        Error::unavailable(format!("{self} {what}"))
    }

    /// Returns the error for an answer that no version of the scripts gives.
    pub(crate) fn unexpected(&self, what: &str) -> Error {
        Error::new(ErrorKind::Internal, format!("{self} gave an unexpected answer to {what}"))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns true if the text reports a missing permission. Redis 6 gives no error code for it inside
/// a script.
pub(crate) fn is_missing_right(text: &str) -> bool {
    ["NOPERM", "ACL failure", "has no permissions", "user executing the script can't"]
        .iter()
        .any(|known| text.contains(known))
}

/// Returns the code of an error. Redis before version 7 wraps an error inside a script in
/// `ERR Error running script …`.
fn code(error: &RedisError) -> &str {
    match error.kind() {
        RedisKind::Io => return "IO",
        RedisKind::Parse => return "PARSE",
        RedisKind::AuthenticationFailed => return "AUTH",
        _ => {}
    }
    let code = error.code().unwrap_or("");
    if code != "ERR" {
        return code;
    }
    let text = error.detail().unwrap_or("");
    if is_missing_right(text) {
        return "NOPERM";
    }
    if text.contains("nknown command") || text.contains("nknown Redis command") {
        return "UNKNOWN";
    }
    if !text.contains("script") {
        return code;
    }
    ["WRONGTYPE", "READONLY", "OOM", "MISCONF", "NOREPLICAS", "LOADING", "MASTERDOWN"]
        .into_iter()
        .find(|known| text.contains(known))
        .unwrap_or(code)
}

/// Returns a one-line description of the error.
fn text(error: &RedisError) -> String {
    match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => format!("{code} {detail}"),
        (Some(code), None) => code.to_owned(),
        _ => error.to_string(),
    }
}
