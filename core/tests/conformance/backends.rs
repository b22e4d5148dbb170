//! The backends that the cases run on, and an empty namespace for each run.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use tempfile::TempDir;

/// An empty namespace in a backend, shared by all clients of one run.
#[derive(Default)]
pub(crate) struct Namespace {
    pub(crate) url: String,
    /// The URL for raw commands and the prefix of the keys, if the server has keys.
    pub(crate) server: Option<(String, String)>,
    /// The directory of `file:`. It is deleted when the run has ended.
    directory: Option<TempDir>,
}

/// Returns true if this build has the backend of a name or URL.
///
/// It is also true for an unknown scheme, because every build rejects that.
pub(crate) fn is_built_in(url: &str) -> bool {
    let backends = [
        ("memory", cfg!(feature = "memory")),
        ("file", cfg!(feature = "file")),
        ("redis", cfg!(feature = "redis")),
        ("mongodb", cfg!(feature = "mongodb")),
        ("zookeeper", cfg!(feature = "zookeeper")),
    ];
    backends.iter().all(|(name, is_built_in)| *is_built_in || !url.starts_with(name))
}

pub(crate) fn namespace(backend: &str) -> Result<Namespace, String> {
    let name = unique_name();
    let mut namespace = Namespace::default();
    match backend {
        "memory" => namespace.url = format!("memory:{name}"),
        "file" => {
            let directory = tempfile::tempdir().map_err(|e| e.to_string())?;
            namespace.url = format!("file://{}", directory.path().join("locks").display());
            namespace.directory = Some(directory);
        }
        "redis" => {
            let server = server_url("FENCELOCK_TEST_REDIS_URL")?;
            let prefix = format!("{name}:");
            namespace.url = with_query(&server, &format!("fl.prefix={prefix}"));
            namespace.server = Some((server, prefix));
        }
        quorum if quorum.starts_with("redis-quorum:") => {
            namespace.url = with_query(quorum, &format!("fl.prefix={name}:"));
        }
        "mongodb" => {
            let server = server_url("FENCELOCK_TEST_MONGODB_URL")?;
            namespace.url = with_query(&server, &format!("fl.collection=fencelock.{name}"));
        }
        "zookeeper" => {
            let server = server_url("FENCELOCK_TEST_ZOOKEEPER_URL")?;
            namespace.url = with_query(&server, &format!("fl.root=/{name}"));
        }
        _ => return Err(format!("unknown backend {backend}")),
    }
    Ok(namespace)
}

/// Fails without the variable. Skipped tests would make a run without servers look successful.
fn server_url(variable: &str) -> Result<String, String> {
    std::env::var(variable)
        .map_err(|_| format!("{variable} is not set: run the tests with `testkit run`"))
}

/// Returns a name that no other run uses. The server outlives this process, so the name contains
/// the process id.
fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("conformance-{}-{now}-{count}", std::process::id())
}

/// Returns the URL with one more query option.
pub(crate) fn with_query(url: &str, query: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{query}")
}
