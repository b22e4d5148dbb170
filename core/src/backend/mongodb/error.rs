//! Translates errors of MongoDB and its driver.

use std::fmt;
use std::sync::Arc;

use mongodb::error::{Error as DriverError, ErrorKind as DriverKind, WriteFailure};
use mongodb::options::ClientOptions;

use crate::error::{Error, ErrorKind};

/// The number of characters that a message shows of the driver's text. The driver describes every
/// server at length.
const SHOWN_CHARS: usize = 400;

/// An error, or an answer without a majority.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// An error of the server or the driver.
    Driver(DriverError),
    /// The primary made the change, but maybe no majority has it. The change may still be undone.
    Unacknowledged(String),
}

impl From<DriverError> for Fault {
    fn from(error: DriverError) -> Self {
        Fault::Driver(error)
    }
}

impl Fault {
    /// Returns true if two first steps on one name conflicted. The failed one works when it is
    /// repeated.
    pub(super) fn is_duplicate_key(&self) -> bool {
        self.code() == Some(11_000)
    }

    /// Returns true if the server has no change streams, because it is not a replica set.
    pub(super) fn is_of_a_standalone(&self) -> bool {
        self.code() == Some(40_573)
    }

    /// Returns true if the server rejects change streams, and will reject the next one too.
    pub(super) fn is_refusal_to_watch(&self) -> bool {
        // Unauthorized, CommandNotSupported, ReadConcernMajorityNotEnabled, and a view.
        self.is_of_a_standalone() || matches!(self.code(), Some(13 | 115 | 148 | 166))
    }

    /// Returns true if the server doesn't know the command.
    pub(super) fn is_unknown_command(&self) -> bool {
        self.code() == Some(59)
    }

    fn code(&self) -> Option<i32> {
        match self {
            Fault::Driver(error) => match &*error.kind {
                DriverKind::Command(error) => Some(error.code),
                DriverKind::Write(WriteFailure::WriteError(error)) => Some(error.code),
                _ => None,
            },
            Fault::Unacknowledged(_) => None,
        }
    }
}

/// The addresses of a deployment, for error messages. Never contains a password.
#[derive(Clone)]
pub(super) struct Server {
    name: Arc<str>,
}

impl Server {
    pub(super) fn new(options: &ClientOptions) -> Self {
        let at: Vec<_> = options.hosts.iter().map(ToString::to_string).collect();
        Server { name: format!("MongoDB at {}", at.join(", ")).into() }
    }

    /// Returns a value for errors in the URL itself.
    pub(super) fn of_url() -> Self {
        Server { name: "the MongoDB of the URL".into() }
    }

    /// Returns the error for a command that failed.
    pub(super) fn explain(&self, fault: &Fault) -> Error {
        match fault {
            Fault::Driver(error) => self.explain_driver(error).with_source(error.clone()),
            Fault::Unacknowledged(text) => self.without_majority(text),
        }
    }

    fn explain_driver(&self, error: &DriverError) -> Error {
        let text = shortened(&error.kind.to_string());
        match &*error.kind {
            DriverKind::Command(command) => self
                .explain_code(command.code, &format!("{}: {}", command.code_name, command.message)),
            DriverKind::Write(WriteFailure::WriteError(error)) => {
                self.explain_code(error.code, &error.message)
            }
            DriverKind::Write(_) => self.without_majority(&text),
            DriverKind::Authentication { .. } => {
                self.rejected(&format!("rejected the user name or password ({text})"))
            }
            DriverKind::ServerSelection { .. } if is_about_certificates(&text) => {
                self.rejected(&format!("failed the TLS handshake ({text})"))
            }
            DriverKind::ServerSelection { .. } => {
                self.unavailable(&format!("has no reachable primary ({text})"))
            }
            DriverKind::Io(_) if is_about_certificates(&text) => {
                self.rejected(&format!("failed the TLS handshake ({text})"))
            }
            DriverKind::Io(_) | DriverKind::ConnectionPoolCleared { .. } => {
                self.unavailable(&format!("can't be reached: {text}"))
            }
            DriverKind::DnsResolve { .. } => {
                self.unavailable(&format!("has a host name that can't be resolved: {text}"))
            }
            DriverKind::Shutdown => Error::closed(),
            DriverKind::IncompatibleServer { .. } => unsupported(&format!("{self}: {text}")),
            DriverKind::SessionsNotSupported => {
                unsupported(&format!("{self} has no sessions; locks need MongoDB 4.4 or later"))
            }
            DriverKind::InvalidTlsConfig { .. } => Error::invalid(format!("TLS options: {text}")),
            _ => self.unavailable(&format!("sent an unexpected answer: {text}")).permanent(),
        }
    }

    fn explain_code(&self, code: i32, text: &str) -> Error {
        let text = shortened(text);
        match code {
            // Unauthorized; AuthenticationFailed, AtlasError, UserNotFound.
            13 => self.rejected(&format!(
                "rejected a command; this user needs the actions find, insert and update on the collection ({text})"
            )),
            11 | 18 | 8000 => self.rejected(&format!("rejected the user name or password ({text})")),
            // NotWritablePrimary and similar codes, shutting down, stepping down, recovering.
            10_107 | 13_435 | 13_436 | 10_058 | 11_600 | 11_602 | 189 | 91 => {
                self.unavailable(&format!("is changing its primary ({text})"))
            }
            // MaxTimeMSExpired, and write concerns that were not reached in time.
            50 | 64 | 202 | 262 => self.unavailable(&format!("didn't answer in time ({text})")),
            // Network errors among the servers; too busy; interrupted.
            6 | 7 | 89 | 9001 | 134 | 46 | 112 | 11_601 | 24 | 290 | 462 => {
                self.unavailable(&format!("is busy or shutting down ({text})"))
            }
            11_000 => self.unavailable("had too many first requests for this lock at once"),
            // CommandNotSupportedOnView; InvalidNamespace; a validator.
            166 => Error::new(
                ErrorKind::Conflict,
                format!("the collection of the locks is a view; set the option `collection` to another name ({text})"),
            ),
            121 => Error::new(
                ErrorKind::Conflict,
                format!("the validator of the collection rejects locks; set the option `collection` to another name ({text})"),
            ),
            73 => Error::invalid(format!("the server rejected the name of the collection ({text})")),
            // A pipeline as an update came with 4.2.
            9 | 59 | 40_324 => unsupported(&format!(
                "{self} is too old; locks need MongoDB 4.4 or later ({text})"
            )),
            100 | 79 => self
                .unavailable(&format!("has too few members for a majority ({text})")),
            _ => self.unavailable(&format!("returned an error: {text}")).permanent(),
        }
    }

    /// Returns the error for a URL that the driver rejects. The driver's words may quote the URL.
    pub(super) fn explain_url(&self, error: &DriverError, url: &str) -> Error {
        match &*error.kind {
            DriverKind::InvalidArgument { message, .. } => Error::invalid(format!(
                "fencelock can't use this MongoDB URL: {}; its form is mongodb://user:password@host:27017,…/?replicaSet=NAME",
                without_secrets(message, url)
            )),
            // This text shows no more than the host.
            _ => self.explain_driver(error),
        }
    }

    fn rejected(&self, what: &str) -> Error {
        Error::new(ErrorKind::AuthFailed, format!("{self} {what}"))
    }

    fn without_majority(&self, text: &str) -> Error {
        self.unavailable(&format!("has no majority for the change ({text})"))
    }

    pub(super) fn unavailable(&self, what: &str) -> Error {
        Error::unavailable(format!("{self} {what}"))
    }

    /// Returns the error for an answer with an unexpected form.
    pub(super) fn unexpected(&self, what: &str) -> Error {
        Error::new(ErrorKind::Internal, format!("{self} gave an unexpected answer to {what}"))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns the error for routers. The clocks of several routers would decide how long a lease
/// lasts.
pub(super) fn routers() -> Error {
    unsupported(
        "the URL leads to a sharded cluster (mongos) or a load balancer, which fencelock doesn't support; use the URL of a replica set",
    )
}

pub(super) fn too_old() -> Error {
    unsupported("the server is too old; locks need MongoDB 4.4 or later")
}

fn unsupported(what: &str) -> Error {
    Error::new(ErrorKind::Unsupported, what)
}

fn is_about_certificates(text: &str) -> bool {
    text.contains("ertificate") || text.contains("UnknownIssuer") || text.contains("UnknownCA")
}

/// Returns the text as one short line.
fn shortened(text: &str) -> String {
    let line = text.replace(['\n', '\r'], " ");
    match line.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

/// Returns the driver's text, unless it quotes the user name or password.
fn without_secrets(message: &str, url: &str) -> String {
    let credentials = url
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once('@'))
        .map(|(credentials, _)| credentials);
    let quotes = |secrets: &str| {
        secrets.split([':', '@', '/']).any(|part| !part.is_empty() && message.contains(part))
    };
    match credentials {
        Some(secrets) if quotes(secrets) => {
            "the user name, password, hosts or options are malformed; write special characters in a password as %XX".to_owned()
        }
        _ => shortened(message),
    }
}
