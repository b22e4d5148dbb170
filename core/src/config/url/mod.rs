//! Splits a URL into its parts, and takes out the client options that begin with `fl.`.

use percent_encoding::percent_decode_str;

use crate::config::settings::{BackendKind, Credentials};
use crate::config::slips::{check_place_in_url, trim_blanks};
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{self, check_count, check_size};
use crate::options::ClientOptions;
use crate::options::table::CLIENT;

mod checks;
mod secrets;
#[cfg(test)]
mod tests;

/// The supported URLs, for error messages.
pub(crate) const SUPPORTED_SCHEMES: &str = "memory:, memory:NAME, file:///dir, redis://, redis+unix:// or unix://, redis-cluster://, redis-sentinel:// and redis-quorum:// (rediss with TLS; valkey means redis), mongodb://, mongodb+srv:// and zookeeper://";

/// The URL of a backend, without the client options. Its `Debug` output shows no password.
///
/// The parts of `scheme://user:password@hosts/path?parameters` are still percent-encoded.
#[derive(Clone, Default)]
pub(crate) struct BackendUrl {
    /// The scheme in lower case, without the colon.
    pub(crate) scheme: String,
    /// The user if there is an `@`, and the password if there is also a `:`. Both can be empty.
    pub(crate) written_login: Credentials,
    /// The options `username` and `password`, which replace their parts of the URL.
    pub(crate) given_login: Credentials,
    /// The hosts with their ports and commas, if `//` follows the scheme. They don't end at a `#`,
    /// because MongoDB's driver doesn't stop there, and a password may have one.
    pub(crate) host_list: Option<String>,
    pub(crate) path: String,
    /// The backend's own parts of the query, each as `name=value`.
    pub(crate) parameters: Vec<String>,
    /// All parts of the query, including the options that begin with `fl.`.
    query: Vec<String>,
}

impl BackendUrl {
    pub(crate) fn parse(text: &str) -> Result<(BackendUrl, ClientOptions)> {
        check_size("the URL", text.len(), limits::MAX_URL_BYTES)?;
        let text = trim_blanks(text);
        checks::reject_slips(text)?;
        let Some((scheme, rest)) = text.split_once(':') else {
            let fault = if text.is_empty() { "is empty" } else { "has no scheme" };
            return Err(Error::invalid(format!("the URL {fault}; expected {SUPPORTED_SCHEMES}")));
        };
        checks::reject_split_password(text)?;
        let mut url = Self::split(scheme, rest);
        let options = url.take_client_options()?;
        // Checked after the options, whose errors can show more than this character.
        checks::reject_unprintable(text)?;
        url.check_sizes()?;
        CLIENT.check_texts(&options)?;
        url.check_hosts()?;
        Ok((url, options))
    }

    fn split(scheme: &str, rest: &str) -> Self {
        let scheme = match scheme.to_ascii_lowercase() {
            scheme if scheme.starts_with("valkey") => scheme.replacen("valkey", "redis", 1),
            scheme => scheme,
        };
        let (server, query) = split_once(rest, '?');
        let query = query.iter().flat_map(|it| it.split('&')).map(String::from).collect();
        let url = BackendUrl { scheme, query, path: server.into(), ..BackendUrl::default() };
        let Some(server) = server.strip_prefix("//") else { return url };
        let (authority, path) = server.split_at(server.find('/').unwrap_or(server.len()));
        let at = split_once(authority, '#').0.rfind('@');
        let (user, password) = at.map(|at| split_once(&authority[..at], ':')).unzip();
        let (user, password) = (user.map(String::from), password.flatten().map(String::from));
        let hosts = &authority[at.map_or(0, |at| at + 1)..];
        // People put spaces around the commas, as in `a:2181, b:2181`.
        let host_list = Some(match hosts.contains(',') {
            true => Vec::from_iter(hosts.split(',').map(|it| it.trim_matches(' '))).join(","),
            false => hosts.to_owned(),
        });
        let written_login = Credentials { user, password };
        BackendUrl { written_login, host_list, path: path.into(), ..url }
    }

    /// Returns the client's options in the query, and leaves the other parameters to the backend.
    fn take_client_options(&mut self) -> Result<ClientOptions> {
        check_count("options in the URL", self.query.len(), limits::MAX_URL_OPTIONS)?;
        let (mut options, is_redis) = (ClientOptions::new(), self.scheme.starts_with("redis"));
        for parameter in &self.query {
            let (key, value) = split_parameter(parameter);
            // Other MongoDB drivers also split at `;`, so this value could hide `tls=true`.
            if self.scheme.starts_with("mongodb")
                && value.split_once(';').is_some_and(|(_, rest)| rest.contains('='))
            {
                return Err(Error::invalid(
                    "the MongoDB URL has a ; between its options; separate them with &, and write \
                     a ; in a value as %3B",
                ));
            }
            let key = decode_query_component(key)?;
            let name = match key.as_str() {
                // redis-py and Celery have these names for the TLS files.
                "ssl_ca_certs" if is_redis => Some("tls_ca"),
                "ssl_certfile" if is_redis => Some("tls_cert"),
                "ssl_keyfile" if is_redis => Some("tls_key"),
                key => key.strip_prefix("fl."),
            };
            if let Some(name @ ("prefix" | "collection" | "root")) = name {
                check_place_in_url(name, value)?;
            }
            match name {
                Some(name) => options = options.set(name, &decode_query_component(value)?)?,
                None => self.parameters.push(parameter.clone()),
            }
        }
        Ok(options)
    }

    /// Adds the options `username` and `password`.
    pub(crate) fn with_login(self, login: &Credentials) -> Result<Self> {
        if login.is_empty() {
            return Ok(self);
        }
        // A template such as `mongodb://:@host` leaves both parts to the options.
        let written_login = self.written_login.without_empty();
        let url = BackendUrl { written_login, given_login: login.clone(), ..self };
        if url.host_list.is_none() {
            return Err(Error::invalid(format!("the URL must begin with {}://", url.scheme)));
        }
        match url.backend_kind()? {
            BackendKind::MongoDb | BackendKind::ZooKeeper if url.login().user.is_none() => {
                Err(Error::invalid("password is given without a user; set the option username"))
            }
            _ => Ok(url),
        }
    }

    /// Returns the decoded user and password, each from its option or else from before the host.
    pub(crate) fn login(&self) -> Credentials {
        let decode = |text: &Option<String>| percent_decode(text.as_deref()?).ok();
        let Credentials { user, password } = &self.written_login;
        let written = Credentials { user: decode(user), password: decode(password) };
        self.given_login.clone().or(written.without_empty())
    }

    /// Returns the kind of backend for this scheme.
    pub(crate) fn backend_kind(&self) -> Result<BackendKind> {
        let unsupported = |text: &str| {
            Err(Error::new(ErrorKind::Unsupported, format!("{}: URLs {text}", self.scheme)))
        };
        match self.scheme.as_str() {
            "file" | "mongodb" | "mongodb+srv" | "zookeeper" if cfg!(target_family = "wasm") => {
                unsupported(
                    "don't work in WebAssembly, which has only Redis and memory:; use a native package",
                )
            }
            "unix" | "redis+unix" if cfg!(not(unix)) => {
                unsupported("need Linux or macOS; use redis://")
            }
            "memory" => Ok(BackendKind::Memory),
            "file" => Ok(BackendKind::File),
            "redis" | "rediss" | "unix" | "redis+unix" | "redis-cluster" | "rediss-cluster"
            | "redis-sentinel" | "rediss-sentinel" => Ok(BackendKind::Redis),
            "redis-quorum" | "rediss-quorum" => Ok(BackendKind::Quorum),
            "mongodb" | "mongodb+srv" => Ok(BackendKind::MongoDb),
            "zookeeper" => Ok(BackendKind::ZooKeeper),
            scheme => {
                // A text that RFC 3986 doesn't allow as a scheme may be `password@host`.
                let is_scheme =
                    scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
                let shown = if is_scheme { format!(" {scheme:?}") } else { String::new() };
                let message = format!("unknown URL scheme{shown}; expected {SUPPORTED_SCHEMES}");
                Err(Error::new(ErrorKind::Unsupported, message))
            }
        }
    }

    /// Returns the decoded names and values of the backend's parameters, up to a `#`.
    pub(crate) fn options(&self) -> impl Iterator<Item = (String, String)> {
        let count = self.parameters.iter().position(|it| it.contains('#'));
        let parameters = self.parameters.iter().take(count.map_or(usize::MAX, |last| last + 1));
        parameters.map(|it| split_once(it, '#').0).filter(|it| !it.is_empty()).filter_map(|it| {
            let (name, value) = split_parameter(it);
            // Neither fails, because `parse` has decoded the whole URL.
            decode_query_component(name).ok().zip(decode_query_component(value).ok())
        })
    }

    /// Returns true if the URL has redis-py's `ssl_cert_reqs=none`, and no other value for it.
    pub(crate) fn skips_certificate_check(&self) -> bool {
        let options = self.options().filter(|(name, _)| name.eq_ignore_ascii_case("ssl_cert_reqs"));
        let mut values = options.map(|(_, value)| value.to_ascii_lowercase()).peekable();
        values.peek().is_some() && values.all(|value| value == "none" || value == "cert_none")
    }

    /// Returns the hosts and ports up to a `#`, for messages. The result is empty if there are none.
    pub(crate) fn hosts(&self) -> &str {
        split_once(self.host_list.as_deref().unwrap_or_default(), '#').0
    }

    /// Returns each host with its port.
    pub(crate) fn each_host(&self) -> impl Iterator<Item = &str> {
        self.host_list.iter().flat_map(|hosts| hosts.split(','))
    }

    /// Returns the backend's parameters with their `?`, or an empty string.
    pub(crate) fn backend_query(&self) -> String {
        if self.parameters.is_empty() {
            String::new()
        } else {
            format!("?{}", self.parameters.join("&"))
        }
    }

    /// Returns the URL for a driver that only takes text, with this percent-encoded login.
    pub(crate) fn to_text(&self, login: &Credentials) -> String {
        let (scheme, rest) = (&self.scheme, self.server() + &self.backend_query());
        let user = login.user.as_deref().unwrap_or_default();
        match (rest.strip_prefix("//").filter(|_| !login.is_empty()), &login.password) {
            (Some(rest), Some(password)) => format!("{scheme}://{user}:{password}@{rest}"),
            (Some(rest), None) => format!("{scheme}://{user}@{rest}"),
            (None, _) => format!("{scheme}:{rest}"),
        }
    }

    /// Returns the text between the scheme's colon and the query, without the login.
    pub(crate) fn server(&self) -> String {
        let hosts = self.host_list.as_ref().map(|hosts| format!("//{hosts}"));
        hosts.unwrap_or_default() + &self.path
    }
}

impl std::fmt::Debug for BackendUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:…", self.scheme)
    }
}

/// Returns the text before the first `separator`, and the text behind it if there is one.
fn split_once(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}

/// Returns the name and the value of a part of the query.
pub(crate) fn split_parameter(parameter: &str) -> (&str, &str) {
    parameter.split_once('=').unwrap_or((parameter, ""))
}

/// Percent-decodes a part of a URL. Fails unless the result is UTF-8.
pub(crate) fn percent_decode(text: &str) -> Result<String> {
    let message =
        "the URL has percent-encoded bytes that aren't UTF-8; write a % that you mean as %25";
    percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| Error::invalid(message))
}

/// Percent-decodes a query key or value, and turns `+` into a space.
fn decode_query_component(text: &str) -> Result<String> {
    percent_decode(&text.replace('+', " "))
}
