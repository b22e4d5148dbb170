//! Parses a Redis URL, which names a single server, a cluster, sentinels, or a quorum.

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo};

use crate::config::passwords::Passwords;
use crate::config::settings::{Credentials, Settings};
use crate::config::url::{BackendUrl, percent_decode};
use crate::diagnostics::ADVICE;
use crate::error::{Error, Result};

const REDIS_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
const URL_SYNTAX_HINT: &str = "expected redis://[user:password@]host[:port][/database], unix://[user:password@]/path[?db=], redis-cluster://[user:password@]host:port,host:port, redis-sentinel://[user:password@]host:port,host:port/service[/database] and redis-quorum://[user:password@]host:port,host:port,host:port[/database]; with rediss in place of redis they use TLS";

/// URL options from redis-py, valkey-py, go-redis, Lettuce, ioredis and Celery that fencelock
/// accepts and ignores. Never add an option that selects the server, the database or the keys.
const IGNORED_OPTIONS: &[&str] = &[
    "allowusernameinuri",
    "cache_allow_list",
    "cache_deny_list",
    "cache_enabled",
    "cache_max_size",
    "cache_policy",
    "cache_ttl",
    "client_name",
    "clientname",
    "cluster_error_retry_attempts",
    "conn_max_idle_time",
    "conn_max_lifetime",
    "connection_error_retry_attempts",
    "connecttimeout",
    "decode_responses",
    "dial_timeout",
    "dynamic_startup_nodes",
    "encoding",
    "encoding_errors",
    "family",
    "health_check_interval",
    "idle_check_frequency",
    "idle_timeout",
    "legacy_responses",
    "lib_name",
    "lib_version",
    "libraryname",
    "libraryversion",
    "load_balancing_strategy",
    "max_active_conns",
    "max_conn_age",
    "max_connections",
    "max_idle_conns",
    "max_retries",
    "max_retry_backoff",
    "min_idle_conns",
    "min_retry_backoff",
    "pool_fifo",
    "pool_size",
    "pool_timeout",
    "read_from_replicas",
    "read_timeout",
    "reinitialize_steps",
    "require_full_coverage",
    "retry_on_error",
    "retry_on_timeout",
    "single_connection_client",
    "socket_connect_timeout",
    "socket_keepalive",
    "socket_keepalive_options",
    "socket_read_size",
    "socket_timeout",
    "socket_type",
    "ssl_exclude_verify_flags",
    "timeout",
    "topology_refresh_min_interval",
    "write_timeout",
];

/// The values of `ssl_include_verify_flags` that ask for no check of revoked certificates.
const IGNORED_VERIFY_FLAGS: &[&str] = &[
    "verify_allow_proxy_certs",
    "verify_default",
    "verify_x509_partial_chain",
    "verify_x509_strict",
    "verify_x509_trusted_first",
];

/// The values of `ssl_cert_reqs` with which redis-py checks the certificate.
const STRICT_CERT_REQS: &[&str] = &["required", "cert_required", "optional", "cert_optional"];

/// The servers in a Redis URL, and the settings for connecting to them.
pub(crate) struct Deployment {
    pub(crate) kind: DeploymentKind,
    /// At least one address: the server, the sentinels, the quorum's servers, or the cluster's seed
    /// nodes.
    pub(crate) addresses: Vec<ConnectionAddr>,
    /// Credentials and database, for the servers that store locks.
    pub(crate) settings: RedisConnectionInfo,
    pub(crate) tls: bool,
    pub(crate) skips_certificate_check: bool,
    pub(crate) passwords: Passwords,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeploymentKind {
    Single,
    Cluster,
    /// The primary of the Sentinel service with this name.
    Sentinel(String),
    /// Several independent servers.
    Quorum,
}

impl Deployment {
    /// Parses the URL. Errors never show a part of the URL, because it may hold a password.
    pub(crate) fn parse(target: &BackendUrl, client: &Settings) -> Result<Self> {
        let tls = target.scheme.starts_with("rediss");
        if tls && (target.server() + &target.backend_query()).contains('#') {
            return Err(invalid_url_error(
                "it ends in #…, but only ssl_cert_reqs=none turns the certificate check off",
            ));
        }
        let skips_certificate_check = target.skips_certificate_check();
        let for_tls = target.options().find(|(name, _)| is_tls_option(&name.to_ascii_lowercase()));
        if let Some((name, _)) = for_tls.filter(|_| !tls) {
            return Err(Error::invalid(format!(
                "the Redis URL has {}, but doesn't enable TLS; use the rediss scheme, or remove \
                 that parameter",
                target.describe_parameter(&name)
            )));
        }
        let (kind, servers) = parse_servers(target)?;
        let addresses = Vec::from_iter(servers.iter().map(|server| server.addr().clone()));
        if kind == DeploymentKind::Quorum {
            check_quorum(&addresses)?;
        }
        let (mut settings, login) = (servers[0].redis_settings().clone(), target.login());
        if let Some(user) = login.user {
            settings = settings.set_username(user);
        }
        if let Some(password) = login.password {
            settings = settings.set_password(password);
        }
        let settings = apply_query_options(settings, target)?;
        if settings.db() < 0 {
            return Err(invalid_url_error("the database number is negative"));
        }
        if kind == DeploymentKind::Cluster && settings.db() != 0 {
            return Err(invalid_url_error(
                "it names a database, but a cluster has only database 0",
            ));
        }
        let password_file = client.password_file.as_deref();
        if settings.username().is_some() && settings.password().is_none() && password_file.is_none()
        {
            // Without a password, the driver would ignore the user name and connect as the default
            // user.
            return Err(invalid_url_error("it has a user name without a password"));
        }
        let passwords = target.passwords().with(client.sentinel.password.as_deref());
        let passwords = passwords.with_file(password_file)?;
        Ok(Deployment { kind, addresses, settings, tls, skips_certificate_check, passwords })
    }
}

/// Returns the settings to connect to the sentinels.
pub(crate) fn sentinel_settings(user: &Credentials) -> Result<RedisConnectionInfo> {
    let settings = RedisConnectionInfo::default();
    Ok(match (&user.user, &user.password) {
        (None, None) => settings,
        (None, Some(password)) => settings.set_password(password),
        (Some(user), Some(password)) => settings.set_username(user).set_password(password),
        (Some(_), None) => {
            return Err(Error::invalid("sentinel_user is given without sentinel_password"));
        }
    })
}

/// Returns true for the TLS options of redis-py, go-redis and Lettuce, in lower case.
fn is_tls_option(name: &str) -> bool {
    name.starts_with("ssl_") || matches!(name, "skip_verify" | "verifypeer")
}

/// Returns true if this value of a TLS option asks for nothing beyond what fencelock does anyway.
/// Both are in lower case.
fn is_fulfilled(name: &str, value: &str) -> bool {
    // redis-py takes any other text for true.
    let is_false = matches!(value, "0" | "f" | "false" | "n" | "no");
    match name {
        "skip_verify" | "ssl_validate_ocsp" | "ssl_validate_ocsp_stapled" => is_false,
        "ssl_check_hostname" => !is_false,
        "verifypeer" => value == "full",
        // These are Python's numbers for the lowest supported version, and for SSL 3 to TLS 1.2.
        "ssl_min_version" => matches!(value.parse::<i32>(), Ok(-2 | 768..=771)),
        "ssl_include_verify_flags" => value
            .split([',', '[', ']', ' '])
            .all(|flag| flag.is_empty() || IGNORED_VERIFY_FLAGS.contains(&flag)),
        _ => false,
    }
}

fn invalid_url_error(reason: &str) -> Error {
    Error::invalid(format!("the Redis URL is not valid: {reason}; {URL_SYNTAX_HINT}"))
}

/// Applies the URL's query options to `settings`. As in redis-py, a database in the query overrides
/// the one in the path. Credentials before the host override those in the query.
fn apply_query_options(
    mut settings: RedisConnectionInfo,
    target: &BackendUrl,
) -> Result<RedisConnectionInfo> {
    let mut ignored = Vec::new();
    for (name, value) in target.options() {
        match name.to_ascii_lowercase().as_str() {
            "db" | "database" => {
                let db =
                    value.parse().map_err(|_| invalid_url_error("the database is not a number"))?;
                settings = settings.set_db(db);
            }
            "user" | "username" if settings.username().is_none() => {
                settings = settings.set_username(value);
            }
            "pass" | "password" if settings.password().is_none() => {
                settings = settings.set_password(value);
            }
            // The driver has already applied these options, unless credentials before the host
            // override them.
            "user" | "username" | "pass" | "password" | "protocol" => {}
            "ssl_cert_reqs" | "ssl_check_hostname" if target.skips_certificate_check() => {}
            "ssl_cert_reqs" if STRICT_CERT_REQS.contains(&&*value.to_ascii_lowercase()) => {}
            lower if IGNORED_OPTIONS.contains(&lower) => ignored.push(name),
            lower if is_fulfilled(lower, &value.to_ascii_lowercase()) => ignored.push(name),
            "ssl_cert_reqs" | "ssl_check_hostname" | "skip_verify" | "verifypeer" => {
                return Err(invalid_url_error(&format!(
                    "this value of {name} is not supported; use either ssl_cert_reqs=required, which checks the certificate and its host name, or ssl_cert_reqs=none, which checks neither"
                )));
            }
            _ => {
                return Err(Error::invalid(format!(
                    "the Redis URL has {}, which fencelock can neither apply nor ignore; remove \
                     it, or use one of fencelock's options, which begin with fl., as in fl.prefix \
                     and fl.tls_ca",
                    target.describe_parameter(&name)
                )));
            }
        }
    }
    if !ignored.is_empty() {
        let options = ignored.join(", ");
        tracing::warn!(target: ADVICE, options, "locks ignore some options of the Redis URL");
    }
    Ok(settings)
}

/// Parses a single-server URL with the `redis` crate.
fn parse_with_driver(url: &str) -> Result<ConnectionInfo> {
    url.into_connection_info().map_err(|error| {
        // The driver's text is "<reason> - <kind>".
        let text = error.to_string();
        invalid_url_error(text.split(" - ").next().unwrap_or("it cannot be parsed"))
    })
}

/// Returns the kind of deployment, and at least one server with the driver's settings.
fn parse_servers(target: &BackendUrl) -> Result<(DeploymentKind, Vec<ConnectionInfo>)> {
    let (mut path, mut query) = (target.path.as_str(), target.backend_query());
    if target.each_host().any(|host| host.contains('#')) {
        (path, query) = ("", String::new());
    }
    let (kind, default_port) = match target.scheme.rsplit('-').next() {
        Some("cluster") => (DeploymentKind::Cluster, REDIS_PORT),
        Some("quorum") => (DeploymentKind::Quorum, REDIS_PORT),
        Some("sentinel") => {
            let rest = path.get(1..).unwrap_or_default();
            let (service, database) = rest.split_at(rest.find(['/', '#']).unwrap_or(rest.len()));
            if service.is_empty() && target.host_list.is_some() {
                return Err(invalid_url_error("the service name is missing"));
            }
            path = database;
            (DeploymentKind::Sentinel(percent_decode(service)?), SENTINEL_PORT)
        }
        _ => {
            let scheme = target.scheme.replace("rediss", "redis");
            let server = parse_with_driver(&format!("{scheme}:{}{query}", target.server()))?;
            return Ok((DeploymentKind::Single, vec![server]));
        }
    };
    target.host_list.as_ref().ok_or_else(|| invalid_url_error("// is missing"))?;
    let parse_host = |host: &str| {
        if host.is_empty() {
            return Err(invalid_url_error("a host is empty"));
        }
        // Colons between brackets belong to an IPv6 address.
        let port = host.rsplit(']').next().and_then(|rest| rest.split_once(':'));
        let has_port = port.is_some_and(|(_, port)| !port.is_empty());
        let port = if has_port { String::new() } else { format!(":{default_port}") };
        parse_with_driver(&format!("redis://{host}{port}{path}{query}"))
    };
    Ok((kind, target.hosts().split(',').map(parse_host).collect::<Result<_>>()?))
}

fn check_quorum(addresses: &[ConnectionAddr]) -> Result<()> {
    let count = addresses.len();
    if !matches!(count, 3 | 5) {
        return Err(invalid_url_error(&format!("it names {count} servers; a quorum has 3 or 5")));
    }
    if (1..count).any(|n| addresses[..n].contains(&addresses[n])) {
        return Err(invalid_url_error("it names a server twice"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Deployment> {
        let (url, options) = BackendUrl::parse(url)?;
        Deployment::parse(&url, &options.into_settings(url.backend_kind()?)?)
    }

    fn address_texts(deployment: &Deployment) -> Vec<String> {
        deployment.addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn g10_every_form_of_url_is_parsed() {
        for (url, kind, addresses, db, tls) in [
            ("redis://h/3", DeploymentKind::Single, &["h:6379"][..], 3, false),
            ("rediss://u:p@h:1", DeploymentKind::Single, &["h:1"], 0, true),
            ("unix://u:p@/a%20b?db=2", DeploymentKind::Single, &["/a b"], 2, false),
            ("redis+unix:///a/b?db=2", DeploymentKind::Single, &["/a/b"], 2, false),
            (
                "redis-cluster://a,b:2,[::1]:3",
                DeploymentKind::Cluster,
                &["a:6379", "b:2", "::1:3"],
                0,
                false,
            ),
            ("rediss-cluster://u:p@a:1/", DeploymentKind::Cluster, &["a:1"], 0, true),
            (
                "redis-sentinel://a,b:2/m%2Fx/4",
                DeploymentKind::Sentinel("m/x".into()),
                &["a:26379", "b:2"],
                4,
                false,
            ),
            (
                "rediss-sentinel://u:p%40@a/m+n",
                DeploymentKind::Sentinel("m+n".into()),
                &["a:26379"],
                0,
                true,
            ),
            (
                "redis-quorum://a,b:2,c/4",
                DeploymentKind::Quorum,
                &["a:6379", "b:2", "c:6379"],
                4,
                false,
            ),
        ] {
            let deployment = parse(url).unwrap_or_else(|e| panic!("{url}: {e}"));
            assert_eq!((&deployment.kind, deployment.tls), (&kind, tls), "{url}");
            assert_eq!(address_texts(&deployment), addresses, "{url}");
            assert_eq!(deployment.settings.db(), db, "{url}");
        }
        let sentinel = parse("rediss-sentinel://u:p%40@a/m").unwrap().settings;
        assert_eq!((sentinel.username(), sentinel.password()), (Some("u"), Some("p@")));
    }

    #[test]
    fn g1_a_url_names_the_same_database_as_in_other_clients() {
        for (url, db) in [
            ("redis://h/?db=3", 3),
            ("redis://h?db=3", 3),
            ("valkey://h/3?family=0", 3),
            // redis-py and go-redis call the option `db`, Lettuce calls it `database`.
            ("redis://h/2?db=3", 3),
            ("redis://h?database=3&timeout=10s", 3),
            ("redis-sentinel://h/m?db=3", 3),
            ("rediss://h/2?socket_timeout=5&protocol=3&ssl_cert_reqs=required", 2),
        ] {
            let settings = parse(url).unwrap_or_else(|e| panic!("{url}: {e}")).settings;
            assert_eq!(settings.db(), db, "{url}");
        }
        let both = parse("redis://h?username=a%40b&password=c+d").unwrap().settings;
        assert_eq!((both.username(), both.password()), (Some("a@b"), Some("c d")));
        let first = parse("redis://u:p@h?password=x").unwrap().settings;
        assert_eq!((first.username(), first.password()), (Some("u"), Some("p")));
    }

    #[test]
    fn g10_only_an_explicit_none_turns_the_certificate_check_off() {
        for (url, is_skipped) in [
            ("rediss://h", false),
            ("rediss://h?ssl_cert_reqs=CERT_REQUIRED", false),
            ("rediss://h?ssl_cert_reqs=optional", false),
            ("rediss://h?skip_verify=false&verifyPeer=FULL", false),
            ("rediss://h?ssl_check_hostname=False&ssl_cert_reqs=none", true),
            ("rediss-cluster://a,b?ssl_cert_reqs=CERT_NONE", true),
            ("rediss-sentinel://a,b/m?ssl_cert_reqs=None", true),
            ("rediss-quorum://a,b,c?ssl_cert_reqs=none", true),
        ] {
            assert_eq!(parse(url).unwrap().skips_certificate_check, is_skipped, "{url}");
        }
    }

    #[test]
    fn g10_an_invalid_url_is_rejected_without_showing_the_password() {
        for url in [
            "redis-cluster:a",
            "redis-cluster://",
            "redis-cluster://u:hunter2@a,,b",
            "redis-cluster://u:hunter2@a/1",
            "redis-cluster://hunter2@a",
            "redis-cluster://u:hunter2@a:x",
            "redis-quorum://u:hunter2@a,b",
            "redis-quorum://u:hunter2@a,b,c,d",
            "redis-quorum://u:hunter2@a,b,a:6379",
            "redis-sentinel://u:hunter2@a",
            "redis-sentinel://u:hunter2@a/",
            "redis-sentinel://hunter2#x@a/m",
            "redis-sentinel://u:hunter2@a/m/x",
            "redis-sentinel://u:hunter2@a/m/-1",
            "rediss://u:hunter2@h/#insecure",
            "redis://u:hunter2@h:x",
            "redis://u:hunter2@h/?db=x",
            "redis://u:hunter2@h/?keyPrefix=a",
            "redis-cluster://u:hunter2@h/?db=1",
            "redis://u:hunter2@h/?ssl_cert_reqs=none",
            "rediss://u:hunter2@h/?ssl_cert_reqs=",
            "rediss://u:hunter2@h/?ssl_cert_reqs=none&ssl_cert_reqs=required",
            "rediss://u:hunter2@h/?ssl_check_hostname=false",
            "redis://h/?username=hunter2",
        ] {
            let error = parse(url).err().unwrap_or_else(|| panic!("{url} was accepted"));
            assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{url}");
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
        }
    }
}
