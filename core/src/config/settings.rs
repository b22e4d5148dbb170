//! Validated client options, and the options that each kind of backend supports.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::capabilities::Capabilities;
use super::reloaded::anchor;
use super::replicas::Replicas;
use super::slips::check_place;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::options::range::show;
use crate::options::table::{CLIENT, TTLS};
use crate::options::{ClientOptions, NodeLayout};
use crate::protocol::runs::DEFAULT_GRACE_PERIOD;
use crate::runtime::resolver::Resolver;
use crate::runtime::system::{host_name, process_id};

/// The default ignores the URL's database, so that one name is one lock for all services.
const DEFAULT_COLLECTION: &str = "fencelock.locks";
/// The default `request_timeout`. MongoDB's is longer, because its writes wait for replication.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_MONGODB_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of backend that a URL selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackendKind {
    Memory,
    File,
    Redis,
    /// Several independent Redis servers.
    Quorum,
    MongoDb,
    ZooKeeper,
}

impl std::fmt::Display for BackendKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            BackendKind::Memory => "the `memory:` backend",
            BackendKind::File => "the `file:` backend",
            BackendKind::Redis => "Redis",
            BackendKind::Quorum => "a quorum of Redis servers",
            BackendKind::MongoDb => "MongoDB",
            BackendKind::ZooKeeper => "ZooKeeper",
        })
    }
}

/// PEM files for TLS.
#[derive(Clone, Debug, Default)]
pub(crate) struct TlsFiles {
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

impl TlsFiles {
    pub(crate) fn is_empty(&self) -> bool {
        self.paths().next().is_none()
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.ca, &self.cert, &self.key].into_iter().flatten().map(PathBuf::as_path)
    }

    pub(crate) fn or(self, other: TlsFiles) -> Self {
        TlsFiles {
            ca: self.ca.or(other.ca),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
        }
    }
}

/// A user name and a password. The `Debug` output shows neither.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Credentials {
    pub(crate) fn is_empty(&self) -> bool {
        self.user.is_none() && self.password.is_none()
    }

    /// Unsets empty strings, which is how many configurations say that a server has no password.
    pub(crate) fn without_empty(self) -> Self {
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        Credentials { user: given(self.user), password: given(self.password) }
    }

    pub(crate) fn or(self, other: Credentials) -> Self {
        Credentials { user: self.user.or(other.user), password: self.password.or(other.password) }
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_empty() { "none" } else { "given" })
    }
}

impl ClientOptions {
    /// Rejects an ambiguous prefix, collection or root among the options that come next to a URL.
    pub(crate) fn reject_slips(&self) -> Result<()> {
        [("prefix", &self.prefix), ("collection", &self.collection), ("root", &self.root)]
            .iter()
            .try_for_each(|(option, value)| {
                check_place(option, value.as_deref().unwrap_or_default())
            })
    }

    /// Validates the options for this kind of backend and fills in the defaults.
    ///
    /// An unsupported option is an error. Ignoring it would let the user rely on a feature that
    /// isn't there.
    pub(crate) fn into_settings(self, backend_kind: BackendKind) -> Result<Settings> {
        use BackendKind::{File, Memory, MongoDb, Quorum, Redis, ZooKeeper};
        let servers = &[Redis, Quorum, MongoDb, ZooKeeper];
        // A lock's file has the plain name, just as with an empty prefix.
        if backend_kind == File && self.prefix.as_ref().is_some_and(|prefix| !prefix.is_empty()) {
            return Err(Error::invalid(format!(
                "option `prefix` is not supported by {File}; remove it, and give each set of locks \
                 its own directory"
            )));
        }
        for (option, is_given, kinds) in [
            ("prefix", self.prefix.is_some(), &[Memory, File, Redis, Quorum] as &[BackendKind]),
            ("collection", self.collection.is_some(), &[MongoDb]),
            ("root", self.root.is_some(), &[ZooKeeper]),
            ("node_layout", self.node_layout.is_some(), &[ZooKeeper]),
            ("replicas", self.replicas.is_some_and(|n| n != Replicas::NONE), &[Redis]),
            ("restart_grace", self.restart_grace > Some(Duration::ZERO), &[Redis]),
            ("longest_ttl", self.longest_ttl.is_some(), &[Quorum]),
            ("username", self.login.user.is_some(), servers),
            ("password", self.login.password.is_some(), servers),
            ("password_file", self.password_file.is_some(), servers),
            ("tls_*", !self.tls.is_empty(), &[Redis, Quorum, ZooKeeper]),
            ("sentinel_*", !self.sentinel.is_empty(), &[Redis]),
        ] {
            if is_given && !kinds.contains(&backend_kind) {
                return Err(Error::invalid(format!(
                    "option `{option}` is not supported by {backend_kind}"
                )));
            }
        }
        CLIENT.check_numbers(&self)?;
        let longest_ttl = match (backend_kind, self.longest_ttl) {
            (Quorum, longest) => longest.unwrap_or(Duration::from_secs(30)),
            _ => TTLS.max,
        };
        Ok(Settings {
            backend_kind,
            capabilities: backend_kind.capabilities(),
            server: "the server".into(),
            resolver: Resolver::default(),
            longest_ttl,
            connect_timeout: self.connect_timeout.unwrap_or(Duration::from_secs(5)),
            request_timeout: self.request_timeout.unwrap_or(match backend_kind {
                MongoDb => DEFAULT_MONGODB_REQUEST_TIMEOUT,
                _ => DEFAULT_REQUEST_TIMEOUT,
            }),
            has_request_timeout: self.request_timeout.is_some(),
            prefix: self.prefix.unwrap_or_else(|| "fencelock:".to_owned()),
            collection: self.collection.unwrap_or_else(|| DEFAULT_COLLECTION.to_owned()),
            root: self.root.unwrap_or_else(|| "/fencelock".to_owned()),
            node_layout: self.node_layout,
            replicas: self.replicas,
            restart_grace: match backend_kind {
                Redis => self.restart_grace.unwrap_or(DEFAULT_GRACE_PERIOD),
                _ => Duration::ZERO,
            },
            password_file: anchor(self.password_file),
            tls: TlsFiles {
                ca: anchor(self.tls.ca),
                cert: anchor(self.tls.cert),
                key: anchor(self.tls.key),
            },
            sentinel: self.sentinel,
            lazy: self.lazy.unwrap_or(false),
            gives_advice: true,
            language: self.language.unwrap_or("rust"),
        })
    }
}

/// Validated client options, with the defaults filled in.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) backend_kind: BackendKind,
    pub(crate) capabilities: Capabilities,
    /// The server as errors name it, such as "the server at db:6379".
    pub(crate) server: Arc<str>,
    pub(crate) resolver: Resolver,
    /// The longest ttl that a lock may have.
    pub(crate) longest_ttl: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    /// True if the user has set `request_timeout`, which then also limits a job's attempt.
    pub(crate) has_request_timeout: bool,
    pub(crate) prefix: String,
    pub(crate) collection: String,
    pub(crate) root: String,
    /// The layout that the user has chosen, in order to share locks with another library.
    pub(crate) node_layout: Option<NodeLayout>,
    /// `None` acts like 0, except that `connect` may warn.
    pub(crate) replicas: Option<Replicas>,
    /// Zero if the rules for [runs](crate::protocol::runs) don't apply.
    pub(crate) restart_grace: Duration,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) tls: TlsFiles,
    pub(crate) sentinel: Credentials,
    pub(crate) lazy: bool,
    /// False if the parent process has already warned about the settings of the server.
    pub(crate) gives_advice: bool,
    language: &'static str,
}

impl Settings {
    /// Returns how long a request may go unanswered before it is resent. That is 2 s by default on
    /// every backend, so MongoDB's longer timeout doesn't prolong an outage.
    pub(crate) fn retry_interval(&self) -> Duration {
        let timeout = self.request_timeout;
        match self.backend_kind {
            BackendKind::MongoDb => (timeout / self.capabilities.attempts_in_flight)
                .max(DEFAULT_REQUEST_TIMEOUT)
                .min(timeout),
            _ => timeout,
        }
    }

    /// Returns how long a late reply to an attempt is still accepted after a retry.
    pub(crate) fn late_reply_timeout(&self) -> Duration {
        self.retry_interval() * self.capabilities.attempts_in_flight
    }

    /// Returns how long a batch is awaited if one attempt takes `timeout`. That leaves the last attempt
    /// to the single requests, which cost the server much more.
    pub(crate) fn batch_timeout(&self, timeout: Duration) -> Duration {
        (timeout * (self.capabilities.attempts_in_flight - 1).max(1)).min(self.late_reply_timeout())
    }

    /// Validates the name of a lock.
    ///
    /// On ZooKeeper, fencelock escapes `/` and `%`, but other libraries don't. With such a name,
    /// their lock and fencelock's would have different nodes, and both could be held at once.
    pub(crate) fn check_name(&self, text: &str) -> Result<Name> {
        let name = Name::new(text)?;
        if self.node_layout.is_none() || !text.contains(['/', '%']) {
            return Ok(name);
        }
        let fix = match text.rsplit_once('/') {
            Some((parent, last)) if !last.is_empty() && !last.contains('%') => {
                format!("move {parent:?} into the option root, and use the name {last:?}")
            }
            _ => "only the option root may have them, so choose another name for both locks".into(),
        };
        let message = format!(
            "with node_layout set, a name can't contain / or %, because the other library would lock a different node; {fix}"
        );
        Err(Error::invalid(message).for_lock(&name))
    }

    /// Validates the ttl and rounds it down to whole milliseconds.
    ///
    /// Backends store milliseconds, so an unrounded ttl could put the local deadline after the
    /// backend's expiry.
    pub(crate) fn check_ttl(&self, ttl: Duration) -> Result<Duration> {
        TTLS.check("ttl", ttl)?;
        let ttl = Duration::from_millis(ttl.as_millis() as u64);
        if ttl > self.longest_ttl {
            return Err(Error::invalid(format!(
                "ttl is {}; expected 100 ms to {}, the option longest_ttl of the client",
                show(ttl),
                show(self.longest_ttl)
            )));
        }
        Ok(ttl)
    }

    /// Validates `min_hold` and rounds it down to whole milliseconds.
    pub(crate) fn check_min_hold(&self, min_hold: Duration) -> Result<Duration> {
        if min_hold.is_zero() {
            return Ok(min_hold);
        }
        if self.backend_kind == BackendKind::ZooKeeper {
            return Err(Error::new(
                ErrorKind::Unsupported,
                "min_hold doesn't work with ZooKeeper, where a lease can't outlast its holder's session",
            ));
        }
        // A quorum server that lost its data grants no locks until `longest_ttl` has passed. With a
        // longer `min_hold`, it could then grant a lock whose cooldown is still running.
        if min_hold > self.longest_ttl {
            return Err(Error::invalid(format!(
                "min_hold is {}; expected up to {}, the option longest_ttl of the client",
                show(min_hold),
                show(self.longest_ttl)
            )));
        }
        Ok(Duration::from_millis(min_hold.as_millis() as u64))
    }

    /// Checks that the backend supports several leases of a name at the same time.
    pub(crate) fn check_multiple_holders_supported(&self) -> Result<()> {
        let reason = match self.backend_kind {
            BackendKind::Quorum => "a majority vote can only elect a single holder",
            BackendKind::ZooKeeper if self.node_layout == Some(NodeLayout::Plain) => {
                "node names in the layout \"plain\" can't encode a limit"
            }
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Unsupported, format!("only exclusive locks work here: {reason}")))
    }

    /// Returns the metadata for locks without a `metadata` option: host name, process id and
    /// language.
    pub(crate) fn default_metadata(&self) -> Arc<str> {
        if crate::runtime::host::is_simulated() {
            return "simulated".into();
        }
        let host: String = host_name().chars().filter(|c| !c.is_control()).take(64).collect();
        format!("host={host} pid={} lang={}", process_id(), self.language).into()
    }
}
