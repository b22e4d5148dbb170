//! The place in which a contract test runs.

use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, Lease, Lock, LockOptions};

use crate::redis_cluster::RedisCluster;
use crate::redis_server::RedisServer;

/// One backend, which is empty at the start.
pub(crate) struct Site {
    pub(crate) url: String,
    /// The number of locks that clients can acquire and release in parallel.
    ///
    /// Even on a slow machine, the server then answers each request within 100 ms.
    pub(crate) holders_at_once: u64,
    /// The resources that end with the site.
    _servers: Vec<RedisServer>,
    _cluster: Option<Arc<RedisCluster>>,
    _directory: Option<tempfile::TempDir>,
}

static COUNT: AtomicU32 = AtomicU32::new(0);

fn count() -> u32 {
    COUNT.fetch_add(1, Ordering::Relaxed)
}

impl Site {
    pub(crate) fn memory() -> Self {
        Self::at(format!("memory:site-{}", count()))
    }

    fn at(url: String) -> Self {
        Site { url, holders_at_once: 100, _servers: Vec::new(), _cluster: None, _directory: None }
    }

    pub(crate) fn file() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}", directory.path().join("locks").display());
        Site { _directory: Some(directory), ..Self::at(url) }
    }

    pub(crate) fn redis() -> Self {
        let server = RedisServer::start();
        let url = server.url();
        Site { _servers: vec![server], ..Self::at(url) }
    }

    /// Starts three independent servers.
    pub(crate) fn quorum() -> Self {
        let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
        let hosts: Vec<_> =
            servers.iter().map(|server| format!("127.0.0.1:{}", server.port())).collect();
        let url = format!("redis-quorum://{}/", hosts.join(","));
        // Each lock asks three servers. All tests share the one thread that does this.
        Site { holders_at_once: 20, _servers: servers, ..Self::at(url) }
    }

    /// Returns a site with its own prefix on a cluster.
    ///
    /// Tests that run at the same time share the cluster, because starting one takes seconds.
    pub(crate) fn cluster() -> Self {
        static SHARED: Mutex<Weak<RedisCluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = shared.upgrade().unwrap_or_else(|| Arc::new(RedisCluster::start()));
        *shared = Arc::downgrade(&cluster);
        let url = format!("{}?fl.prefix=site-{}:", cluster.url(), count());
        Site { _cluster: Some(cluster), ..Self::at(url) }
    }

    /// Returns a site with its own collection on the replica set that all tests share.
    pub(crate) fn mongodb() -> Self {
        let url = std::env::var("FENCELOCK_TEST_MONGODB_URL").expect(
            "FENCELOCK_TEST_MONGODB_URL is not set; `tests/services/up mongodb` starts a replica set and prints it",
        );
        let sign = if url.contains('?') { '&' } else { '?' };
        let collection = format!("contract.site-{}-{}", std::process::id(), count());
        let url = format!("{url}{sign}fl.collection={collection}");
        // Each step waits for the disks of two members.
        Site { holders_at_once: 10, ..Self::at(url) }
    }

    /// Returns a site with its own root on the ensemble that all tests share.
    pub(crate) fn zookeeper() -> Self {
        let ensemble = std::env::var("FENCELOCK_TEST_ZOOKEEPER_URL")
            .expect("FENCELOCK_TEST_ZOOKEEPER_URL is set; run tests/services/up");
        let root = format!("site-{}-{}", std::process::id(), count());
        Self::at(format!("{}?fl.root=/{root}", ensemble.trim_end_matches('/')))
    }

    /// Returns true if a lease lasts as long as a session of the servers.
    ///
    /// The servers end sessions with a delay, and they don't tell when a lock was granted.
    pub(crate) fn keeps_sessions(&self) -> bool {
        self.url.starts_with("zookeeper:")
    }

    /// Returns how long a holder that crashed may block other waiters.
    pub(crate) fn longest_block(&self, ttl: Duration) -> Duration {
        if self.keeps_sessions() { ttl * 2 + ms(1_000) } else { ttl + ms(1_000) }
    }

    /// Returns the directory in which `file:` keeps its locks.
    pub(crate) fn directory(&self) -> std::path::PathBuf {
        self.url.strip_prefix("file://").unwrap().into()
    }

    /// Returns a client that tolerates a backend that is silent for a while, as on a busy machine.
    pub(crate) async fn client(&self) -> Client {
        Client::connect_with(&self.url, patient()).await.expect("the backend is up")
    }

    /// Returns a lock of a new client.
    pub(crate) async fn lock(&self, name: &str, ttl: Duration) -> Lock {
        lock(&self.client().await, name, ttl)
    }
}

/// Returns options with timeouts that only a hang exceeds.
pub(crate) fn patient() -> ClientOptions {
    ClientOptions::new().connect_timeout(PATIENCE).request_timeout(PATIENCE)
}

pub(crate) fn lock(client: &Client, name: &str, ttl: Duration) -> Lock {
    client.lock_with(name, LockOptions::new().ttl(ttl)).expect("valid options")
}

pub(crate) const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Long enough for a busy machine. Only a hang takes longer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Waits for the future. Panics with `what` if it takes too long.
pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("never came: {what}"))
}

/// Waits until the condition holds.
pub(crate) async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < PATIENCE, "never came: {what}");
        tokio::time::sleep(ms(2)).await;
    }
}

/// Starts to wait for the lock. Returns when the waiter is in the backend's queue.
pub(crate) async fn queue_up(client: &Client, lock: &Lock) -> tokio::task::JoinHandle<Lease> {
    let queued = |info: fencelock::LockInfo| info.queue.len();
    let before = queued(client.inspect(lock.name()).await.unwrap());
    let waiting = lock.clone();
    let task = tokio::spawn(async move { waiting.acquire().await.expect("a grant") });
    until("a place in the queue", || async {
        queued(client.inspect(lock.name()).await.unwrap()) > before
    })
    .await;
    task
}

/// Runs each test on each backend that this build has.
macro_rules! on_each_backend {
    ($($test:ident),* $(,)?) => {
        #[cfg(feature = "memory")]
        crate::site::on_backend!(memory, $($test),*);
        #[cfg(feature = "file")]
        crate::site::on_backend!(file, $($test),*);
        #[cfg(feature = "redis")]
        crate::site::on_backend!(redis, $($test),*);
        #[cfg(feature = "redis")]
        crate::site::on_backend!(cluster as cluster_slow, $($test),*);
        #[cfg(feature = "redis")]
        crate::site::on_backend!(quorum as quorum_slow, $($test),*);
        #[cfg(feature = "mongodb")]
        crate::site::on_backend!(mongodb, $($test),*);
        #[cfg(feature = "zookeeper")]
        crate::site::on_backend!(zookeeper, $($test),*);
    };
}
pub(crate) use on_each_backend;

/// Runs each test on each backend that several processes can share: all except `memory:`.
macro_rules! between_processes {
    ($($test:ident),* $(,)?) => {
        #[cfg(any(feature = "file", feature = "redis", feature = "mongodb", feature = "zookeeper"))]
        mod between_processes {
            use super::{$($test),*};
            #[cfg(feature = "file")]
            crate::site::on_backend!(file, $($test),*);
            #[cfg(feature = "redis")]
            crate::site::on_backend!(redis, $($test),*);
            #[cfg(feature = "redis")]
            crate::site::on_backend!(cluster as cluster_slow, $($test),*);
            #[cfg(feature = "redis")]
            crate::site::on_backend!(quorum as quorum_slow, $($test),*);
            #[cfg(feature = "mongodb")]
            crate::site::on_backend!(mongodb, $($test),*);
            #[cfg(feature = "zookeeper")]
            crate::site::on_backend!(zookeeper, $($test),*);
        }
    };
}
pub(crate) use between_processes;

/// Makes a module that runs the tests on one backend.
///
/// A cluster and a quorum are in the slow tier, because their clients have short, fixed timeouts.
macro_rules! on_backend {
    ($backend:ident, $($test:ident),*) => {
        crate::site::on_backend!($backend as $backend, $($test),*);
    };
    ($backend:ident as $module:ident, $($test:ident),*) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() { super::$test(crate::site::Site::$backend()).await })*
        }
    };
}
pub(crate) use on_backend;
