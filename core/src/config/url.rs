//! Splits a URL into the backend's own part and the client options that begin with `fl.`.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::config::passwords::Passwords;
use crate::config::settings::{BackendKind, Credentials, Settings};
use crate::config::slips::{self, check_place_in_url, has_stray_end, trim_blanks};
use crate::error::{Error, ErrorKind, Result};
use crate::limits::{self, check_count, check_size};
use crate::options::ClientOptions;
use crate::options::table::CLIENT;

/// The supported URLs, for error messages.
pub(crate) const SUPPORTED_SCHEMES: &str = "memory:, memory:NAME, file:///dir, redis://, redis+unix:// or unix://, redis-cluster://, redis-sentinel:// and redis-quorum:// (rediss with TLS; valkey means redis), mongodb://, mongodb+srv:// and zookeeper://";

/// The URL of a backend, without the client options. Its `Debug` output shows no password.
#[derive(Clone)]
pub(crate) struct BackendUrl {
    /// The scheme in lower case, without the colon.
    pub(crate) scheme: String,
    /// The whole URL, except the options that begin with `fl.`.
    pub(crate) url: String,
    /// The query as it is written, with the options that begin with `fl.`.
    query: String,
    /// True if a password can be in any part of the URL; see [`is_ambiguous`].
    is_ambiguous: bool,
}

impl BackendUrl {
    pub(crate) fn parse(url: &str) -> Result<(BackendUrl, ClientOptions)> {
        check_size("the URL", url.len(), limits::MAX_URL_BYTES)?;
        let url = trim_blanks(url);
        reject_slips(url)?;
        let Some((scheme, rest)) = url.split_once(':') else {
            let fault = if url.is_empty() { "is empty" } else { "has no scheme" };
            return Err(Error::invalid(format!("the URL {fault}; expected {SUPPORTED_SCHEMES}")));
        };
        // A parser ends the credentials at the first `/`, `?` or `#`. It would take the rest of such
        // a password for a host, a path or an option, and messages show those.
        if credentials(url).is_some_and(|text| text.contains(':') && text.contains(['/', '?', '#']))
        {
            return Err(Error::invalid(
                "the URL has an @ after a /, ? or #; percent-encode these characters as %2F, %3F \
                 and %23 in a password, and @ as %40 in a path or an option, or use the option \
                 password",
            ));
        }
        let scheme = match scheme.to_ascii_lowercase() {
            scheme if scheme.starts_with("valkey") => scheme.replacen("valkey", "redis", 1),
            scheme => scheme,
        };
        let whole = &format!("{scheme}:{rest}");
        let mut options = ClientOptions::new();
        let url = match whole.split_once('?') {
            None => whole.to_owned(),
            Some((base, query)) => {
                let count = query.split('&').count();
                check_count("options in the URL", count, limits::MAX_URL_OPTIONS)?;
                let mut rest = Vec::new();
                for pair in query.split('&') {
                    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                    // Other MongoDB drivers also split at `;`, so this value could hide `tls=true`.
                    if scheme.starts_with("mongodb")
                        && value.split_once(';').is_some_and(|(_, rest)| rest.contains('='))
                    {
                        return Err(Error::invalid(
                            "the MongoDB URL has a ; between its options; separate them with &, \
                             and write a ; in a value as %3B",
                        ));
                    }
                    let key = decode_query_component(key)?;
                    let name = match key.as_str() {
                        // redis-py and Celery have these names for the TLS files.
                        "ssl_ca_certs" if scheme.starts_with("redis") => Some("tls_ca"),
                        "ssl_certfile" if scheme.starts_with("redis") => Some("tls_cert"),
                        "ssl_keyfile" if scheme.starts_with("redis") => Some("tls_key"),
                        key => key.strip_prefix("fl."),
                    };
                    if let Some(name @ ("prefix" | "collection" | "root")) = name {
                        check_place_in_url(name, value)?;
                    }
                    match name {
                        Some(name) => {
                            options = options.set(name, &decode_query_component(value)?)?
                        }
                        None => rest.push(pair),
                    }
                }
                if rest.is_empty() { base.to_owned() } else { format!("{base}?{}", rest.join("&")) }
            }
        };
        // Checked after the options, whose errors can show more than this character.
        if let Some(found) = whole.chars().find(|c| slips::is_unprintable(*c)) {
            return Err(Error::invalid(format!(
                "the URL contains the control character or invisible mark {found:?}; remove it, or percent-encode it"
            )));
        }
        let query = whole.split_once('?').map_or("", |(_, query)| query).to_owned();
        let url = BackendUrl { is_ambiguous: is_ambiguous(whole), scheme, url, query }
            .without_spaces_between_hosts();
        url.check_sizes()?;
        CLIENT.check_texts(&options)?;
        let is_socket = |host: &str| host.starts_with("%2F") || host.starts_with("%2f");
        // An encoded `@` makes the login a part of the host, and messages show hosts.
        if url.hosts_to_check().any(|host| host.contains("%40") && !is_socket(host)) {
            return Err(Error::invalid(
                "the URL has %40 in a host; the @ before the host must not be encoded",
            ));
        }
        if url.hosts_to_check().any(|host| host.contains(char::is_whitespace) && !is_socket(host)) {
            return Err(Error::invalid(
                "the URL has whitespace in a host; remove it, or put a comma between two hosts",
            ));
        }
        Ok((url, options))
    }

    /// Removes the spaces around each comma in the list of hosts, as in `a:2181, b:2181`.
    fn without_spaces_between_hosts(self) -> Self {
        let Some((_, rest)) = self.split_login() else { return self };
        let login = &self.url[..self.url.len() - rest.len()];
        let (hosts, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if !hosts.contains(',') {
            return self;
        }
        let hosts = Vec::from_iter(hosts.split(',').map(|host| host.trim_matches(' '))).join(",");
        BackendUrl { url: format!("{login}{hosts}{tail}"), ..self }
    }

    fn check_sizes(&self) -> Result<()> {
        let login = self.split_login().map(|(login, _)| login).unwrap_or_default();
        for (what, text) in [("the URL's user", login.user), ("the URL's password", login.password)]
        {
            let size = percent_decode_str(&text.unwrap_or_default()).count();
            check_size(what, size, limits::MAX_CREDENTIAL_BYTES)?;
        }
        check_count("hosts in the URL", self.hosts_to_check().count(), limits::MAX_HOSTS)?;
        self.hosts_to_check().try_for_each(|host| {
            check_size("a host in the URL", host.len(), limits::MAX_HOST_BYTES)
        })
    }

    /// Writes the options `username` and `password` into the URL, so that each backend treats them
    /// exactly like the credentials before the host.
    pub(crate) fn with_login(self, login: &Credentials) -> Result<Self> {
        if login.is_empty() {
            return Ok(self);
        }
        let (written, rest) = self
            .split_login()
            .ok_or_else(|| Error::invalid(format!("the URL must begin with {}://", self.scheme)))?;
        let encode = |text: &String| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let user = login.user.as_ref().map(encode).or(written.user).unwrap_or_default();
        let needs_user =
            matches!(self.backend_kind()?, BackendKind::MongoDb | BackendKind::ZooKeeper);
        if needs_user && user.is_empty() {
            return Err(Error::invalid(
                "password is given without a user; set the option username",
            ));
        }
        let url = match login.password.as_ref().map(encode).or(written.password) {
            Some(password) => format!("{}://{user}:{password}@{rest}", self.scheme),
            None => format!("{}://{user}@{rest}", self.scheme),
        };
        Ok(BackendUrl { url, ..self })
    }

    /// Returns the credentials before the host, still percent-encoded, and the rest of the URL.
    /// Returns `None` if no `//` follows the scheme.
    pub(crate) fn split_login(&self) -> Option<(Credentials, &str)> {
        let rest = self.without_scheme().strip_prefix("//")?;
        let authority = rest.split(['/', '?', '#']).next()?;
        let (login, rest) =
            authority.rfind('@').map_or(("", rest), |at| (&rest[..at], &rest[at + 1..]));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let login = Credentials { user: Some(user.into()), password: Some(password.into()) };
        Some((login.without_empty(), rest))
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

    /// Returns the query parameters that belong to the backend, as names and values.
    pub(crate) fn options(&self) -> impl Iterator<Item = (String, String)> {
        let query = self.url.split_once('?').map_or("", |(_, query)| query);
        let query = query.split('#').next().unwrap_or_default();
        query.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // Neither fails, because `parse` has decoded the whole URL.
            decode_query_component(name).ok().zip(decode_query_component(value).ok())
        })
    }

    /// Names a query parameter for an error, as in `the parameter ssl_ciphers`.
    ///
    /// A password with an unencoded `&` or `?` looks like more parameters. So a parameter only gets
    /// its number if it follows a password, precedes an `@`, or doesn't look like `name=value`.
    pub(crate) fn describe_parameter(&self, name: &str) -> String {
        let pairs = Vec::from_iter(self.query.split('&'));
        let key = |pair: &str| {
            decode_query_component(pair.split('=').next().unwrap_or(pair)).unwrap_or_default()
        };
        let Some(at) = pairs.iter().position(|pair| key(pair) == name) else {
            return "a parameter".to_owned();
        };
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let is_safe = pairs[at].contains('=')
            && (1..=64).contains(&name.len())
            && name.chars().all(is_name_char)
            && !pairs[..at].iter().any(|pair| is_secret(&key(pair)))
            && !pairs[at..].iter().any(|pair| pair.contains('@'));
        if is_safe {
            return format!("the parameter {name}");
        }
        format!("parameter number {} (its name could be part of a password)", at + 1)
    }

    /// Rejects a client option whose `fl.` is missing or misspelled, and names the right spelling.
    pub(crate) fn reject_unprefixed_options(&self) -> Result<()> {
        let is_redis = matches!(self.backend_kind()?, BackendKind::Redis | BackendKind::Quorum);
        for (key, _) in self.options() {
            let lower = key.to_ascii_lowercase();
            let bare =
                trim_blanks(&lower).trim_start_matches("fl").trim_start_matches(['.', '_', '-']);
            let is_meant = |name: &String| name == bare || name.strip_suffix("_ms") == Some(bare);
            let Some(name) = CLIENT.names_in_urls().find(is_meant) else { continue };
            // Redis URLs have these two parameters too.
            if !(is_redis && matches!(&*lower, "username" | "password")) {
                return Err(Error::invalid(format!(
                    "the URL has the parameter {key:?}, but fencelock's options begin with fl.; write fl.{name}"
                )));
            }
        }
        Ok(())
    }

    /// Returns true if the URL has redis-py's `ssl_cert_reqs=none`, and no other value for it.
    pub(crate) fn skips_certificate_check(&self) -> bool {
        let options = self.options().filter(|(name, _)| name.eq_ignore_ascii_case("ssl_cert_reqs"));
        let mut values = options.map(|(_, value)| value.to_ascii_lowercase()).peekable();
        values.peek().is_some() && values.all(|value| value == "none" || value == "cert_none")
    }

    /// Returns the passwords before the host and in the backend's options.
    pub(crate) fn passwords(&self) -> Passwords {
        let login = self.split_login().map(|(login, _)| login).unwrap_or_default();
        let decode = |text: &Option<String>| percent_decode(text.as_deref()?).ok();
        let passwords = Passwords::default()
            .with_user(decode(&login.user).as_deref())
            .with(login.password.as_deref())
            .with(decode(&login.password).as_deref());
        self.options().fold(passwords, |passwords, (name, value)| {
            passwords.with(is_secret(&name).then_some(&value))
        })
    }

    /// Returns the hosts and ports, as they are written. The result is empty if there are none.
    pub(crate) fn hosts(&self) -> &str {
        let rest = self.url.split_once("://").map_or("", |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        authority.rsplit('@').next().unwrap_or_default()
    }

    /// Returns each host with its port. Unlike [`hosts`](Self::hosts), it doesn't stop at a `#`,
    /// because MongoDB's driver doesn't, and a password may have one.
    pub(crate) fn hosts_to_check(&self) -> impl Iterator<Item = &str> {
        let hosts = self.split_login().and_then(|(_, rest)| rest.split(['/', '?']).next());
        hosts.into_iter().flat_map(|hosts| hosts.split(','))
    }

    /// Replaces an error that may quote a host, a path or an option with a password in it.
    pub(crate) fn without_secrets(&self, error: Error) -> Error {
        if !self.is_ambiguous || error.kind() != ErrorKind::InvalidArgument {
            return error;
        }
        Error::invalid(
            "the URL is invalid, and has a second ? or a stray =; separate its options with &, and \
             percent-encode any other ? as %3F and = as %3D",
        )
    }

    /// Describes where the locks are, without the login and without options that don't move them.
    /// Of an ambiguous URL, it only shows the scheme.
    pub(crate) fn location(&self, settings: &Settings) -> String {
        // An `@` behind the hosts may be the end of a password that has a `/` or a `?`.
        let has_late_at = self.split_login().is_some_and(|(_, rest)| rest.contains('@'));
        if self.is_ambiguous || (has_late_at && !self.hosts().is_empty()) {
            return format!("{}:***", self.scheme);
        }
        let rest = self
            .split_login()
            .map_or(self.without_scheme().into(), |(_, rest)| format!("//{rest}"));
        let server =
            format!("{}:{}", self.scheme, rest.split(['?', '#']).next().unwrap_or_default());
        match settings.backend_kind {
            BackendKind::Memory | BackendKind::File => server,
            BackendKind::Redis | BackendKind::Quorum => {
                let is_database =
                    |name: &str| matches!(&*name.to_ascii_lowercase(), "db" | "database");
                let database = self.options().filter(|(name, _)| is_database(name)).last();
                let database =
                    database.map(|(_, number)| format!("?db={number}")).unwrap_or_default();
                format!("{server}{database}, with the prefix {:?}", settings.prefix)
            }
            BackendKind::MongoDb => {
                format!(
                    "{}://{}, in the collection {:?}",
                    self.scheme,
                    self.hosts(),
                    settings.collection
                )
            }
            BackendKind::ZooKeeper => format!("{server}, below the root {:?}", settings.root),
        }
    }

    /// Returns the rest of the URL after the scheme and its colon.
    pub(crate) fn without_scheme(&self) -> &str {
        self.url.split_once(':').map_or("", |(_, rest)| rest)
    }
}

impl std::fmt::Debug for BackendUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:…", self.scheme)
    }
}

/// Returns true if the query parameter with this name holds a secret.
fn is_secret(name: &str) -> bool {
    // MongoDB's `authMechanismProperties` can contain a session token.
    let name = name.to_ascii_lowercase();
    name.contains("pass") || name == "authmechanismproperties"
}

/// Returns the text between `://` and the last `@`, unless the URL has a path instead of a host.
fn credentials(url: &str) -> Option<&str> {
    let (credentials, _) = url.split_once("://")?.1.rsplit_once('@')?;
    (!credentials.starts_with('/')).then_some(credentials)
}

/// Returns true if a server's URL has a second `?`, or an `=` in a part that says where the locks
/// are. A separator may then be mistyped or lack its percent-encoding.
fn is_ambiguous(url: &str) -> bool {
    let (server, query) = url.split_once('?').unwrap_or((url, ""));
    let rest = server.split_once("//").map_or(server, |(_, rest)| rest);
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let options = query.split('&').filter_map(|pair| pair.split_once('='));
    let places = options.filter(|pair| matches!(pair.0, "fl.prefix" | "fl.collection" | "fl.root"));
    let mut shown = places.map(|pair| pair.1).chain(authority.rsplit('@').next()).chain([path]);
    let has_login = !url.starts_with("memory:") && !url.starts_with("file:");
    has_login && (query.contains('?') || shown.any(|part| part.contains('=')))
}

/// Rejects a text that isn't one plain URL. Errors show no part of it, because of its password.
fn reject_slips(url: &str) -> Result<()> {
    let lower = url.to_ascii_lowercase();
    let scheme = lower.split(':').next().unwrap_or_default();
    if scheme == "sentinel" {
        let message = "the scheme sentinel:// is Celery's own; write redis-sentinel://host:port,host:port/service, with Celery's master_name as the service";
        return Err(Error::new(ErrorKind::Unsupported, message));
    }
    let compact = lower.replace(' ', "");
    let fault = if slips::has_comment(url) {
        "is followed by a # comment; remove the comment, or write a # that you mean as %23"
    } else if has_stray_end(url.split('?').next().unwrap_or_default()) {
        "has a quote or whitespace at its start, or at the end of its path; remove it, or percent-encode it if it belongs to the path"
    } else if [';', ',']
        .iter()
        .any(|separator| compact.contains(&format!("{separator}{scheme}://")))
    {
        "is a list of several URLs; give one URL, with commas between the hosts of a cluster, a quorum, a replica set or the sentinels"
    } else {
        return percent_decode(url).map(drop);
    };
    Err(Error::invalid(format!("the URL {fault}")))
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn g10_client_options_are_split_off_and_driver_options_stay() {
        let (parsed, options) = BackendUrl::parse(
            "redis://u:p@h:1/2?fl.prefix=a%3A&protocol=resp3&fl.request_timeout_ms=50",
        )
        .unwrap();
        assert_eq!(parsed.url, "redis://u:p@h:1/2?protocol=resp3");
        assert_eq!(parsed.scheme, "redis");
        assert_eq!(options.prefix.as_deref(), Some("a:"));
        assert_eq!(options.request_timeout, Some(Duration::from_millis(50)));
        assert!(!format!("{parsed:?}").contains('p'));
        for (query, prefix) in [
            ("fl.prefix=", ""),
            ("fl.prefix", ""),
            ("fl%2Eprefix=a+b%2Bc=%C3%A9", "a b+c=é"),
            ("fl.prefix=50%&fl.request_timeout_ms=50", "50%"),
        ] {
            let (parsed, options) = BackendUrl::parse(&format!("memory:?{query}")).unwrap();
            assert_eq!((parsed.url.as_str(), options.prefix.as_deref()), ("memory:", Some(prefix)));
        }
    }

    #[test]
    fn g10_a_url_is_rejected_if_a_part_of_its_password_could_be_a_host_or_an_option() {
        for url in ["mongodb://u:42?hunter2@h/", "redis://u:a@hunter2/0@h", "a://u:?fl.hunter2@h"] {
            let error = BackendUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains("%3F") && !error.contains("hunter2"), "{error}");
        }
        for url in ["redis://u:a@b:c@h:1/", "redis://h/?password=a@b", "file:///a:b/c@d"] {
            assert!(BackendUrl::parse(url).is_ok(), "{url}");
        }
    }

    #[test]
    fn g10_an_error_shows_nothing_behind_a_second_question_mark() {
        for url in ["redis://a/?fl.password?hunter2", "redis://a/?fl.prefix=a?password:hunter2#x"] {
            let error = BackendUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains('?') && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn g10_an_encoded_at_is_only_rejected_in_a_host() {
        for url in [
            "redis://u:a@hunter2%40h",
            "valkey-cluster://u%3Ahunter2%40a,b",
            "mongodb://u:hunter2%40%2Fa.sock",
            "mongodb://%2Fa.sock,u%3Ahunter2%40h",
            "mongodb://u:a@hunter2#b%40h",
        ] {
            let error = BackendUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains("must not be encoded") && !error.contains("hunter2"), "{error}");
        }
        for url in [
            "redis://u%40a:p%40@h",
            "redis://h?password=a%40b",
            "unix://:p%40@/a%40b",
            "zookeeper://h/a%40b?fl.root=/c%40d",
            "file:///a%40b",
            "mongodb://%2Fhome%2Fme%40corp%2Fmongodb.sock",
            "mongodb://u:p@h,%2fme%40corp%2fmongodb.sock/?appName=a%40b",
        ] {
            assert!(BackendUrl::parse(url).is_ok(), "{url}");
        }
    }

    #[test]
    fn g10_urls_of_valkey_and_of_redis_py_are_understood() {
        let url = "ValkeyS-cluster://h?ssl_ca_certs=a&ssl_certfile=b&db=0&ssl_keyfile=c";
        let (url, options) = BackendUrl::parse(url).unwrap();
        assert_eq!((&*url.scheme, &*url.url), ("rediss-cluster", "rediss-cluster://h?db=0"));
        assert!(options.tls.paths().eq(["a", "b", "c"].map(std::path::Path::new)));
        let settings = options.into_settings(BackendKind::Redis).unwrap();
        assert!(settings.tls.paths().all(std::path::Path::is_absolute));
    }

    #[test]
    fn g10_username_and_password_each_replace_their_part_of_the_url() {
        for (url, user, password, expected) in [
            ("redis://h:1/2", "", "@/%", "redis://:%40%2F%25@h:1/2"),
            ("redis://u:p@h", "", "", "redis://u:p@h"),
            ("redis://u:p@ss@h", "a:b", "", "redis://a%3Ab:p@ss@h"),
            ("redis://h?fl.username=u&fl.password=p", "", "q", "redis://u:q@h"),
            ("redis://h?fl.password_file=f", "", "q", "redis://:q@h"),
            ("unix:///a@b?db=1", "u", "p", "unix://u:p@/a@b?db=1"),
            ("mongodb://u:p@a,b/shop", "", "q", "mongodb://u:q@a,b/shop"),
            ("mongodb://h", "", "q", "INVALID_ARGUMENT"),
            ("zookeeper://h", "", "q", "INVALID_ARGUMENT"),
            ("redis+unix:/a", "", "q", "INVALID_ARGUMENT"),
        ] {
            let (url, from_url) = BackendUrl::parse(url).unwrap();
            let options = ClientOptions::new().username(user).password(password).or(from_url);
            let url = url.with_login(&options.login);
            assert_eq!(url.map_or_else(|e| e.kind().code().into(), |url| url.url), expected);
            assert_eq!(options.password_file, None);
        }
    }

    #[test]
    fn g10_the_hosts_include_neither_credentials_nor_options() {
        for (url, hosts) in [
            ("mongodb://me:hunter@2@a:1,b:2/shop?password=hunter2", "a:1,b:2"),
            ("redis://a?password=hunter2", "a"),
            ("redis+unix:///run/a@b.sock", ""),
            ("memory:", ""),
        ] {
            assert_eq!(BackendUrl::parse(url).unwrap().0.hosts(), hosts);
        }
    }

    #[test]
    fn g10_only_the_spaces_between_hosts_are_removed() {
        for (url, expected) in [
            ("zookeeper://a:1, b:2 ,  c/d, e", "zookeeper://a:1,b:2,c/d, e"),
            ("mongodb://u:p, q@a, [::1]?appName=b, c", "mongodb://u:p, q@a,[::1]?appName=b, c"),
            ("file:///a, b", "file:///a, b"),
            ("memory:a, b", "memory:a, b"),
        ] {
            assert_eq!(BackendUrl::parse(url).unwrap().0.url, expected);
        }
    }

    #[test]
    fn g10_a_parameter_is_named_unless_it_could_be_part_of_a_password() {
        for (rest, expected) in [
            ("u:p@h?db=1&x=1&password=p", "the parameter x"),
            ("h?password=p&x=1", "parameter number 2"),
            ("h?fl.sentinel_password=p&db=1&x=1", "parameter number 3"),
            ("p?x=1&y@h", "parameter number 1"),
            ("h?x", "parameter number 1"),
        ] {
            let (url, _) = BackendUrl::parse(&format!("redis://{rest}")).unwrap();
            assert!(url.describe_parameter("x").starts_with(expected), "{rest}");
        }
    }

    #[test]
    fn g10_the_location_has_only_the_parts_that_move_the_locks() {
        for (url, expected) in [
            ("mongodb://u:p@a,b/shop?w=1", r#"mongodb://a,b, in the collection "fencelock.locks""#),
            ("zookeeper://u:p@a/shop?fl.root=/a", r#"zookeeper://a/shop, below the root "/a""#),
            ("unix://u:p@/a?pass=p&DB=1&fl.prefix=", r#"unix:///a?db=1, with the prefix """#),
            ("memory:a?fl.lazy=true", "memory:a"),
            ("redis://a?fl.prefix=env%3Dprod:", r#"redis://a, with the prefix "env=prod:""#),
            ("file:///a=b", "file:///a=b"),
            ("redis://:pw==@a?password=pw==", r#"redis://a, with the prefix "fencelock:""#),
            ("redis-sentinel://a/main&fl.sentinel_password=hunter2", "redis-sentinel:***"),
            ("redis://a/?db=1?password=hunter2", "redis:***"),
            ("redis://a/?fl.prefix=lock:password=hunter2", "redis:***"),
            ("redis://hunter?2@a", "redis:***"),
            ("zookeeper://a/app&fl.password=hun@ter2", "zookeeper:***"),
            ("unix:///a.sock&password=hun@ter2", "unix:***"),
            ("unix:///a@b.sock", r#"unix:///a@b.sock, with the prefix "fencelock:""#),
        ] {
            let (url, options) = BackendUrl::parse(url).unwrap();
            let settings = options.into_settings(url.backend_kind().unwrap()).unwrap();
            assert_eq!(url.location(&settings), expected);
        }
    }

    #[test]
    fn g10_passwords_are_found_before_the_host_and_in_options() {
        let (url, _) = BackendUrl::parse("redis://user:a%40b@host?Password=c+d&db=7").unwrap();
        assert_eq!(url.passwords().hide("user a%40b a@b c d host 7"), "user *** *** *** host 7");
    }

    #[test]
    fn g10_each_option_without_its_fl_is_rejected_with_the_right_spelling() {
        let check = |url: &str| BackendUrl::parse(url).unwrap().0.reject_unprefixed_options();
        for name in CLIENT.names_in_urls() {
            let error = check(&format!("mongodb://h/?{name}=1")).unwrap_err();
            assert!(error.to_string().ends_with(&format!("write fl.{name}")), "{error}");
            let error = ClientOptions::new().set(&name, "1").err();
            assert!(error.is_none_or(|error| !error.to_string().contains("unknown")), "{name}");
        }
        assert!(check("unix:///a?username=u&password=p").is_ok());
    }

    #[test]
    fn g10_unknown_and_malformed_options_are_rejected() {
        for url in ["", "localhost", "memory:?fl.ttl=3", "memory:?fl.request_timeout_ms=1.5"] {
            assert_eq!(
                BackendUrl::parse(url).unwrap_err().kind().code(),
                "INVALID_ARGUMENT",
                "{url}"
            );
        }
    }
}
