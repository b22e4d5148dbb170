//! The options of a client.

use std::collections::HashMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::table::CLIENT;
use crate::config::replicas::Replicas;
use crate::config::settings::{Credentials, TlsFiles};
use crate::error::{Error, Result};

/// The options of a client, which override those in the URL, such as `fl.prefix=`.
///
/// | option | in the URL | default | allowed |
/// |---|---|---|---|
/// | `connect_timeout` | `fl.connect_timeout_ms` | 5 s | 1 ms to 1 h |
/// | `request_timeout` | `fl.request_timeout_ms` | 2 s; 10 s on MongoDB | 1 ms to 1 h |
/// | `prefix` (Redis, `memory:`) | `fl.prefix` | `fencelock:` | no NUL; no braces or one cluster hash tag |
/// | `collection` (MongoDB) | `fl.collection` | `fencelock.locks` | `database.collection` |
/// | `root` (ZooKeeper) | `fl.root` | `/fencelock` | an absolute path, below the URL's chroot |
/// | `node_layout` (ZooKeeper) | `fl.node_layout` | `curator` | `curator`, `kazoo`, `curator-rw`, `kazoo-rw`, `plain` |
/// | `replicas` (Redis) | `fl.replicas` | `auto` with Sentinel and Cluster, otherwise 0 | `auto`, or 0 to 100 |
/// | `restart_grace` (Redis) | `fl.restart_grace_ms` | 1.5 s | 0 to 5 min, the same for all clients |
/// | `longest_ttl` (Redis quorum) | `fl.longest_ttl_ms` | 30 s | 3 s to 24 h, the same for all clients |
/// | `username`, `password` (servers) | `fl.username`, `fl.password` | those before the host | any text of up to 32 KiB |
/// | `password_file` (servers) | `fl.password_file` | none | a file with the password |
/// | `tls_ca` (Redis, ZooKeeper) | `fl.tls_ca` | the system's trusted CAs | a PEM file |
/// | `tls_cert`, `tls_key` (Redis, ZooKeeper) | `fl.tls_cert`, `fl.tls_key` | none | PEM files, both or neither |
/// | `sentinel_user`, `sentinel_password` (Redis) | `fl.sentinel_user`, `fl.sentinel_password` | none | |
/// | `lazy` | `fl.lazy` | `false` | `true`, `false` |
///
/// A prefix, collection or root can't have a control character, an invisible mark, a `${`, a `#` after
/// whitespace, or whitespace or a quote at one end, unless you percent-encode it in the URL.
///
/// Unless you set `prefix` and `collection` here, they come from the environment variables
/// `FENCELOCK_PREFIX` and `FENCELOCK_COLLECTION`, if those are set.
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) prefix: Option<String>,
    pub(crate) collection: Option<String>,
    pub(crate) root: Option<String>,
    pub(crate) node_layout: Option<NodeLayout>,
    pub(crate) replicas: Option<Replicas>,
    pub(crate) restart_grace: Option<Duration>,
    pub(crate) longest_ttl: Option<Duration>,
    pub(crate) login: Credentials,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) tls: TlsFiles,
    pub(crate) sentinel: Credentials,
    pub(crate) lazy: Option<bool>,
    pub(crate) language: Option<&'static str>,
    /// `None` stands for the environment of the process.
    pub(crate) variables: Option<HashMap<String, String>>,
}

/// The naming scheme for lock nodes in ZooKeeper, which determines which other libraries' locks are
/// compatible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeLayout {
    /// `_c_<guid>-lock-<sequence>`: compatible with Curator's `InterProcessMutex` and go-zk.
    #[default]
    Curator,
    /// `<guid>__lock__<sequence>`: compatible with kazoo's `Lock`, but not with Curator.
    Kazoo,
    /// Compatible with Curator's `InterProcessReadWriteLock`. Shared locks act as its read locks.
    CuratorRw,
    /// Compatible with kazoo's `WriteLock` and `ReadLock`. Shared locks act as read locks.
    KazooRw,
    /// `<sequence>`: compatible with hand-written locks that sort the node names as strings.
    /// Supports exclusive locks only.
    Plain,
}

impl FromStr for NodeLayout {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "curator" => Ok(NodeLayout::Curator),
            "kazoo" => Ok(NodeLayout::Kazoo),
            "curator-rw" => Ok(NodeLayout::CuratorRw),
            "kazoo-rw" => Ok(NodeLayout::KazooRw),
            "plain" => Ok(NodeLayout::Plain),
            _ => Err(Error::invalid(
                "node_layout is invalid; expected curator, kazoo, curator-rw, kazoo-rw or plain",
            )),
        }
    }
}

impl ClientOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the timeout for the initial connection. Until a lazy client has connected, an acquire
    /// waits at least this long, unless it would outwait its `min_hold`.
    ///
    /// A slow lookup of a host name triples this timeout.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Sets how long to wait for a reply, which limits calls such as `try_acquire`. Calls with a
    /// longer timeout resend their request, but still accept a late reply.
    ///
    /// Once you set it, it also limits [the attempt of a job](crate::LockOptions::min_hold).
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = Some(timeout);
        self
    }

    /// Sets the prefix of a lock's key (Redis). With an empty prefix, the key is the lock's name.
    ///
    /// On `memory:`, each prefix has its own locks too.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = Some(prefix.into());
        self
    }

    /// Sets the database and collection of the locks (MongoDB), as `database.collection`.
    #[must_use]
    pub fn collection(mut self, collection: impl Into<String>) -> Self {
        self.collection = Some(collection.into());
        self
    }

    /// Sets the parent node of all locks (ZooKeeper), relative to the chroot of the URL.
    #[must_use]
    pub fn root(mut self, root: impl Into<String>) -> Self {
        self.root = Some(root.into());
        self
    }

    /// Sets how waiters name their nodes (ZooKeeper). The names determine which other libraries'
    /// locks are compatible. Once you set it, a lock's name can't contain `/` or `%`, so the
    /// parents of the lock's node belong in [`root`](ClientOptions::root).
    #[must_use]
    pub fn node_layout(mut self, layout: NodeLayout) -> Self {
        self.node_layout = Some(layout);
        self
    }

    /// Sets how many replicas must acknowledge an acquire (Redis): [`Replicas::Auto`], or a number.
    /// The default is `Auto` with Sentinel and Cluster if the servers allow it, and otherwise 0, with
    /// which a failover can lose the newest leases.
    ///
    /// If too few replicas acknowledge a grant, the acquire retries until its timeout. It then fails
    /// with `Unavailable`, and fencelock releases the unconfirmed grant.
    #[must_use]
    pub fn replicas(mut self, replicas: impl Into<Replicas>) -> Self {
        self.replicas = Some(replicas.into());
        self
    }

    /// Sets how long new locks wait after a restart or failover, so that holders can restore the
    /// locks that Redis has forgotten. Default 1.5 s. All clients of a lock need the same value.
    ///
    /// A holder probes its server six times in this period. Zero turns off the wait, the probes and
    /// the restores after a restart or flush, for tests and for servers that never lose a write.
    #[must_use]
    pub fn restart_grace(mut self, period: Duration) -> Self {
        self.restart_grace = Some(period);
        self
    }

    /// Sets the maximum ttl of a lock (Redis quorum). Default 30 s.
    ///
    /// After a restart or data loss, a server grants no locks for this long, so that the leases
    /// that it lost expire first. All clients of these servers must use the same value.
    #[must_use]
    pub fn longest_ttl(mut self, longest: Duration) -> Self {
        self.longest_ttl = Some(longest);
        self
    }

    /// Sets the user name for the servers, which replaces the one in the URL unless it is empty.
    #[must_use]
    pub fn username(mut self, username: impl Into<String>) -> Self {
        self.login.user = Some(username.into());
        self
    }

    /// Sets the password for the servers, which replaces the one in the URL unless it is empty. It
    /// needs no percent-encoding, and never appears in a message.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.login.password = Some(password.into());
        self
    }

    /// Sets a file to read the password from, which overrides any other password for the servers.
    /// The file is in UTF-8, or in UTF-16 with a byte order mark. Trailing newlines are ignored.
    ///
    /// Each new connection uses the file's current content, so you can rotate the password while
    /// the client runs. The same is true of the TLS files. On ZooKeeper, a session keeps its
    /// password.
    #[must_use]
    pub fn password_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.password_file = Some(file.into());
        self
    }

    /// Sets the PEM file with the CA certificates that verify the server (Redis and ZooKeeper with
    /// TLS).
    ///
    /// The file replaces the system's trusted CAs.
    #[must_use]
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.tls.ca = Some(file.into());
        self
    }

    /// Sets the PEM file with the client's certificate and its intermediate certificates.
    #[must_use]
    pub fn tls_cert(mut self, file: impl Into<PathBuf>) -> Self {
        self.tls.cert = Some(file.into());
        self
    }

    /// Sets the PEM file with the private key of [`tls_cert`](ClientOptions::tls_cert).
    #[must_use]
    pub fn tls_key(mut self, file: impl Into<PathBuf>) -> Self {
        self.tls.key = Some(file.into());
        self
    }

    /// Sets the user name for the sentinels. The user name in the URL is for the Redis servers.
    #[must_use]
    pub fn sentinel_user(mut self, user: impl Into<String>) -> Self {
        self.sentinel.user = Some(user.into());
        self
    }

    /// Sets the password for the sentinels.
    #[must_use]
    pub fn sentinel_password(mut self, password: impl Into<String>) -> Self {
        self.sentinel.password = Some(password.into());
        self
    }

    /// Makes [`connect`](crate::Client::connect) return at once and defers connecting to the first
    /// request. Default `false`.
    ///
    /// This helps a service that starts before its server. An acquire then waits for the server as
    /// in any outage, and reports the errors that `connect` would have reported. Until its first
    /// request, the client starts no thread.
    #[must_use]
    pub fn lazy(mut self, lazy: bool) -> Self {
        self.lazy = Some(lazy);
        self
    }

    /// Sets an option from a string, as the URL parameter `fl.<name>=<value>` would.
    ///
    /// # Errors
    ///
    /// Returns `InvalidArgument` if the option is unknown or the value is invalid.
    pub fn set(self, name: &str, value: &str) -> Result<Self> {
        CLIENT.set_from_url(self, name, value)
    }

    /// Sets the programming language that the default metadata reports. Only bindings call it.
    #[doc(hidden)]
    #[must_use]
    pub fn language(mut self, language: &'static str) -> Self {
        self.language = Some(language);
        self
    }

    /// Replaces the environment of the process, for a host that has its own. Only bindings call it.
    #[doc(hidden)]
    #[must_use]
    pub fn variables(mut self, variables: HashMap<String, String>) -> Self {
        self.variables = Some(variables);
        self
    }

    /// Fills in the unset options from `url`.
    pub(crate) fn or(self, url: ClientOptions) -> Self {
        let login = self.login.without_empty();
        let url_password_file = url.password_file.filter(|_| login.password.is_none());
        ClientOptions {
            connect_timeout: self.connect_timeout.or(url.connect_timeout),
            request_timeout: self.request_timeout.or(url.request_timeout),
            prefix: self.prefix.or(url.prefix),
            collection: self.collection.or(url.collection),
            root: self.root.or(url.root),
            node_layout: self.node_layout.or(url.node_layout),
            replicas: self.replicas.or(url.replicas),
            restart_grace: self.restart_grace.or(url.restart_grace),
            longest_ttl: self.longest_ttl.or(url.longest_ttl),
            login: login.or(url.login.without_empty()),
            password_file: self.password_file.or(url_password_file),
            tls: self.tls.or(url.tls),
            sentinel: self.sentinel.or(url.sentinel),
            lazy: self.lazy.or(url.lazy),
            language: self.language.or(url.language),
            variables: self.variables,
        }
    }
}
