//! An empty backend for each contract test, and macros that run a test on all backends.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use fencelock::{Client, Lock};
use fencelock_testkit::redis::{RedisCluster, RedisServer};

use super::{lock, long_timeouts, ms, shared_url};

/// One backend, which is empty at the start.
pub(crate) struct Fixture {
    pub(crate) url: String,
    /// The number of locks that clients can acquire and release in parallel.
    ///
    /// Even on a slow machine, the server then replies to each request within 100 ms.
    pub(crate) max_parallel_holders: u64,
    /// The resources that end with the fixture.
    _servers: Vec<RedisServer>,
    _cluster: Option<Arc<RedisCluster>>,
    _directory: Option<tempfile::TempDir>,
}

fn next_id() -> u32 {
    static NEXT_ID: AtomicU32 = AtomicU32::new(0);
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

impl Fixture {
    pub(crate) fn memory() -> Self {
        Self::with_url(format!("memory:fixture-{}", next_id()))
    }

    fn with_url(url: String) -> Self {
        Fixture {
            url,
            max_parallel_holders: 100,
            _servers: Vec::new(),
            _cluster: None,
            _directory: None,
        }
    }

    pub(crate) fn file() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}", directory.path().join("locks").display());
        Fixture { _directory: Some(directory), ..Self::with_url(url) }
    }

    pub(crate) fn redis() -> Self {
        let server = RedisServer::start();
        let url = server.url();
        Fixture { _servers: vec![server], ..Self::with_url(url) }
    }

    /// Starts three independent servers.
    pub(crate) fn quorum() -> Self {
        let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
        let hosts: Vec<_> = servers.iter().map(RedisServer::host).collect();
        let url = format!("redis-quorum://{}/", hosts.join(","));
        // Each lock talks to three servers, on a background thread that all tests share.
        Fixture { max_parallel_holders: 20, _servers: servers, ..Self::with_url(url) }
    }

    /// Returns a fixture with its own prefix on a cluster.
    ///
    /// Tests that run at the same time share the cluster, because starting one takes seconds.
    pub(crate) fn cluster() -> Self {
        static SHARED: Mutex<Weak<RedisCluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = shared.upgrade().unwrap_or_else(|| Arc::new(RedisCluster::start()));
        *shared = Arc::downgrade(&cluster);
        let url = format!("{}?fl.prefix=fixture-{}:", cluster.url(), next_id());
        Fixture { _cluster: Some(cluster), ..Self::with_url(url) }
    }

    /// Returns a fixture with its own collection on the replica set that all tests share.
    pub(crate) fn mongodb() -> Self {
        let url = shared_url("MONGODB");
        let separator = if url.contains('?') { '&' } else { '?' };
        let collection = format!("contract.fixture-{}-{}", std::process::id(), next_id());
        let url = format!("{url}{separator}fl.collection={collection}");
        // Each step waits for the disks of two members.
        Fixture { max_parallel_holders: 10, ..Self::with_url(url) }
    }

    /// Returns a fixture with its own root on the ensemble that all tests share.
    pub(crate) fn zookeeper() -> Self {
        let ensemble = shared_url("ZOOKEEPER");
        let root = format!("fixture-{}-{}", std::process::id(), next_id());
        Self::with_url(format!("{}?fl.root=/{root}", ensemble.trim_end_matches('/')))
    }

    /// Returns true if a lease lasts as long as a session of the servers.
    ///
    /// The servers expire sessions with a delay, and don't report when a lock was granted.
    pub(crate) fn has_session_leases(&self) -> bool {
        self.url.starts_with("zookeeper:")
    }

    /// Returns how long a holder that crashed may block other waiters.
    pub(crate) fn max_block_after_crash(&self, ttl: Duration) -> Duration {
        if self.has_session_leases() { ttl * 2 + ms(1_000) } else { ttl + ms(1_000) }
    }

    /// Returns the directory in which `file:` keeps its locks.
    pub(crate) fn directory(&self) -> std::path::PathBuf {
        self.url.strip_prefix("file://").unwrap().into()
    }

    /// Returns a client that tolerates a backend that is silent for a while, as on a busy machine.
    pub(crate) async fn client(&self) -> Client {
        Client::connect_with(&self.url, long_timeouts()).await.expect("the backend is up")
    }

    /// Returns false for the quorum, which promises no order between clients.
    pub(crate) fn orders_clients(&self) -> bool {
        !self.url.starts_with("redis-quorum:")
    }

    /// Returns a lock of a new client.
    pub(crate) async fn lock(&self, name: &str, ttl: Duration) -> Lock {
        lock(&self.client().await, name, ttl)
    }
}

/// Runs each test on each backend that this build has.
macro_rules! on_each_backend {
    ($($(#[$slow:meta])? $test:ident),* $(,)?) => {
        #[cfg(feature = "memory")]
        crate::common::on_backend!(memory, $($(#[$slow])? $test),*);
        crate::common::on_shared_backends!(all: $($(#[$slow])? $test),*);
    };
}
pub(crate) use on_each_backend;

/// Runs each test on each backend that several processes can share: all except `memory:`.
macro_rules! between_processes {
    ($($(#[$slow:meta])? $test:ident),* $(,)?) => {
        mod between_processes {
            use super::{$($test),*};
            crate::common::on_shared_backends!(all: $($(#[$slow])? $test),*);
        }
    };
}
pub(crate) use between_processes;

/// Runs each test on each backend that has servers.
macro_rules! on_servers {
    ($($test:ident),* $(,)?) => {
        mod on_servers {
            use super::{$($test),*};
            #[cfg(feature = "redis")]
            crate::common::on_server!(redis as redis, $($test),*);
            #[cfg(feature = "redis")]
            crate::common::on_server!(quorum as quorum_slow, $($test),*);
            #[cfg(feature = "redis")]
            crate::common::on_server!(cluster as cluster_slow, $($test),*);
            #[cfg(feature = "mongodb")]
            crate::common::on_server!(mongodb as mongodb, $($test),*);
            #[cfg(feature = "zookeeper")]
            crate::common::on_server!(zookeeper as zookeeper, $($test),*);
        }
    };
}
pub(crate) use on_servers;

/// Runs timed tests on each backend except one Redis and the quorum. There, `tests/sim` checks the
/// same on virtual time.
macro_rules! unless_simulated {
    (between_processes: $($(#[$slow:meta])? $test:ident),* $(,)?) => {
        mod unsimulated_between_processes {
            use super::{$($test),*};
            crate::common::on_shared_backends!(unsimulated: $($(#[$slow])? $test),*);
        }
    };
    ($($(#[$slow:meta])? $test:ident),* $(,)?) => {
        mod unsimulated {
            use super::{$($test),*};
            #[cfg(feature = "memory")]
            crate::common::on_backend!(memory, $($(#[$slow])? $test),*);
            crate::common::on_shared_backends!(unsimulated: $($(#[$slow])? $test),*);
        }
    };
}
pub(crate) use unless_simulated;

/// Makes a module for each backend except `memory:`, with or without the simulated ones.
macro_rules! on_shared_backends {
    (all: $($(#[$slow:meta])? $test:ident),*) => {
        #[cfg(feature = "redis")]
        crate::common::on_server!(redis as redis, $($test),*);
        #[cfg(feature = "redis")]
        crate::common::on_server!(quorum as quorum_slow, $($test),*);
        crate::common::on_shared_backends!(unsimulated: $($(#[$slow])? $test),*);
    };
    (unsimulated: $($(#[$slow:meta])? $test:ident),*) => {
        #[cfg(feature = "file")]
        crate::common::on_backend!(file, $($(#[$slow])? $test),*);
        #[cfg(feature = "redis")]
        crate::common::on_server!(cluster as cluster_slow, $($test),*);
        #[cfg(feature = "mongodb")]
        crate::common::on_server!(mongodb as mongodb, $($test),*);
        #[cfg(feature = "zookeeper")]
        crate::common::on_server!(zookeeper as zookeeper, $($test),*);
    };
}
pub(crate) use on_shared_backends;

/// Makes a module that runs the tests on one backend without a server.
macro_rules! on_backend {
    ($backend:ident, $($(#[$slow:meta])? $test:ident),*) => {
        mod $backend {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$slow])?
            async fn $test() { super::$test(crate::common::Fixture::$backend()).await })*
        }
    };
}
pub(crate) use on_backend;

/// Makes a module that runs the tests on one backend with servers.
///
/// A cluster and a quorum are in the slow tier, because their clients have short, fixed timeouts.
macro_rules! on_server {
    ($backend:ident as $module:ident, $($test:ident),*) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs a server: make test-core"]
            async fn $test() { super::$test(crate::common::Fixture::$backend()).await })*
        }
    };
}
pub(crate) use on_server;
