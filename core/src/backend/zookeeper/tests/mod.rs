//! Tests for the protocol, step by step, on a real ensemble. Each rule that carries a guarantee has
//! a test that fails without the rule.
//!
//! `core/tests/contract` tests the client's reaction to the replies.
//! `core/tests/deployments/zookeeper` tests servers that die or get partitioned.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use fencelock_testkit::zookeeper::{Frame, Op, ZooKeeperProxy};
use zookeeper_client as zk;

use super::ZooKeeper;
use super::heartbeat::Heartbeat;
use crate::backend::testing::{self, HANG_TIMEOUT, expect_queued, expect_soon, ms, wait_until};
use crate::backend::{AcquireOne, Backend, ReplyFuture};
use crate::config::settings::{BackendKind, Settings};
use crate::config::url::BackendUrl;
use crate::leases::registry::Registry;
use crate::name::Name;
use crate::options::ClientOptions;
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest, Release};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::Validity;
use crate::token::Token;

mod acquire;
mod admin;
mod batch;
mod containers;
mod deadlines;
mod followers;
mod handover;
mod limits;
mod lost_replies;
mod plain;
mod release;
mod round_trips;
mod session_safety;
mod sessions;
mod sizes;
mod waiting;

const TTL: Duration = ms(30_000);
/// A client's backend behind its own proxy, and a separate session for direct access to the nodes.
struct Fixture {
    proxy: ZooKeeperProxy,
    zookeeper: ZooKeeper,
    registry: Arc<Registry>,
    raw: zk::Client,
    root: String,
}

impl Fixture {
    async fn new() -> Self {
        Self::with_layout("curator").await
    }

    async fn with_layout(layout: &str) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let root = format!("/test-{}-{count}", std::process::id());
        let proxy = start_proxy();
        let options = format!("?fl.root={root}&fl.node_layout={layout}");
        let (target, settings) = parsed(&proxy.url(&options));
        let registry = Arc::<Registry>::default();
        let connecting = ZooKeeper::connect(&target, &settings, registry.clone());
        let zookeeper = expect_soon("a session", connecting).await.unwrap();
        proxy.take_frames();
        let raw =
            zk::Client::connector().with_session_timeout(TTL).connect(&server()).await.unwrap();
        Fixture { proxy, zookeeper, registry, raw, root }
    }

    /// Connects another client to the same root, without the proxy.
    async fn other_client(&self) -> ZooKeeper {
        connect(&format!("zookeeper://{}/?fl.root={}", server(), self.root)).await
    }

    fn directory(&self) -> String {
        format!("{}/n", self.root)
    }

    /// Returns the children of the lock's node, in no particular order.
    async fn nodes(&self) -> Vec<String> {
        // This server may lag behind the one that received the write.
        self.raw.sync("/").await.unwrap();
        match self.raw.list_children(&self.directory()).await {
            Err(zk::Error::NoNode) => Vec::new(),
            nodes => nodes.unwrap(),
        }
    }

    /// Returns the node of this waiter, if it has one.
    async fn node_of(&self, waiter: &LockRequest) -> Option<String> {
        let owner = waiter.owner.to_string();
        self.nodes().await.into_iter().find(|node| node.contains(&owner))
    }

    /// Deletes the node of a waiter, like an administrator.
    async fn delete_node_of(&self, waiter: &LockRequest) {
        let node = self.node_of(waiter).await.expect("its node");
        self.raw.delete(&format!("{}/{node}", self.directory()), None).await.unwrap();
    }

    /// Creates a node like another library or another session, and returns its full path.
    async fn create_foreign_node(&self, prefix: &str) -> String {
        let directory = self.directory();
        let acls = zk::Acls::anyone_all();
        for path in [&self.root, &directory] {
            let container = zk::CreateMode::Container.with_acls(acls);
            let made = self.raw.create(path, b"", &container).await;
            assert!(matches!(made, Ok(_) | Err(zk::Error::NodeExists)), "{made:?}");
        }
        let prefix = format!("{directory}/{prefix}");
        let options = zk::CreateMode::EphemeralSequential.with_acls(acls);
        let (_, sequence) = self.raw.create(&prefix, b"foreign", &options).await.unwrap();
        format!("{prefix}{sequence}")
    }

    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        self.zookeeper.acquire_one(waiter, mode)
    }

    async fn enqueue(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        expect_soon("a reply", self.acquire(waiter, AcquireMode::Enqueue)).await.unwrap()
    }

    async fn poll(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        expect_soon("a reply", self.acquire(waiter, AcquireMode::Poll)).await.unwrap()
    }

    /// Acquires the lock with a new waiter.
    async fn hold(&self, ttl: Duration) -> (Arc<LockRequest>, Token) {
        let waiter = waiter(ttl);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }

    /// Adds a new waiter behind the holder.
    async fn add_waiter(&self, ttl: Duration) -> Arc<LockRequest> {
        let waiter = waiter(ttl);
        expect_queued(self.enqueue(&waiter).await);
        waiter
    }

    /// Waits until the server has confirmed `count` more watches.
    async fn wait_for_watches(&self, count: usize) {
        let mut replies = 0;
        wait_until("the watches", || {
            let log = self.proxy.take_frames();
            replies += log.iter().filter(|frame| **frame == Frame::Reply(Op::Exists)).count();
            std::future::ready(replies >= count)
        })
        .await;
    }

    /// Polls until this waiter gets the lock.
    async fn poll_until_granted(&self, waiter: &Arc<LockRequest>) -> Token {
        let start = Instant::now();
        loop {
            match self.poll(waiter).await {
                AcquireReply::Granted(token, _) => return token,
                AcquireReply::Queued(_) if start.elapsed() < HANG_TIMEOUT => {
                    tokio::time::sleep(ms(2)).await
                }
                reply => panic!("not granted: {reply:?}"),
            }
        }
    }

    /// Returns the session of a waiter.
    fn heartbeat(&self, waiter: &LockRequest) -> Arc<Heartbeat> {
        let nodes = self.zookeeper.inner.nodes.lock();
        nodes[&waiter.owner].heartbeat().expect("a session")
    }

    async fn release(&self, waiter: &Arc<LockRequest>) -> crate::protocol::messages::ReleaseReply {
        expect_soon("a release", self.zookeeper.release(Release::new(waiter, None, false)))
            .await
            .unwrap()
    }
}

/// Returns `host:port` of one server.
fn server() -> String {
    let url = std::env::var("FENCELOCK_TEST_ZOOKEEPER_URL").expect(
        "FENCELOCK_TEST_ZOOKEEPER_URL is not set; run the tests with `testkit run zookeeper`",
    );
    let hosts = url.strip_prefix("zookeeper://").unwrap().trim_end_matches('/');
    hosts.split(',').next().unwrap().to_owned()
}

fn start_proxy() -> ZooKeeperProxy {
    ZooKeeperProxy::to(server().rsplit_once(':').unwrap().1.parse().unwrap())
}

fn parsed(url: &str) -> (BackendUrl, Settings) {
    let (target, options) = BackendUrl::parse(url).unwrap();
    let long_timeouts =
        ClientOptions::new().connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
    (target, options.or(long_timeouts).into_settings(BackendKind::ZooKeeper).unwrap())
}

async fn try_connect(url: &str) -> crate::Result<ZooKeeper> {
    let (target, settings) = parsed(url);
    ZooKeeper::connect(&target, &settings, Arc::<Registry>::default()).await
}

async fn connect(url: &str) -> ZooKeeper {
    expect_soon("a session", try_connect(url)).await.unwrap()
}

fn waiter(ttl: Duration) -> Arc<LockRequest> {
    waiter_with_limit(1, ttl)
}

fn waiter_for(name: &str) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        name: Name::new(name).unwrap(),
        ..Arc::into_inner(waiter(TTL)).unwrap()
    })
}

/// Acquires the names in as few transactions as possible, like `lock_all`.
async fn hold_all(
    backend: &ZooKeeper,
    names: impl Iterator<Item = String>,
) -> Vec<Arc<LockRequest>> {
    let waiters = Vec::from_iter(names.map(|name| waiter_for(&name)));
    let mut rest = waiters.as_slice();
    while let [first, next @ ..] = rest {
        let names = Vec::from_iter(next.iter().map(|waiter| waiter.name.clone()));
        let followers = &next[..backend.inner.max_followers(first, &names)];
        let reply = backend.acquire(first, AcquireMode::Try, followers);
        let (reply, grants) = expect_soon("a reply", reply).await.unwrap();
        expect_granted(reply);
        rest = &next[grants.len()..];
    }
    waiters
}

async fn release_all(backend: &ZooKeeper, waiters: &[Arc<LockRequest>]) {
    let releases = waiters.iter().map(|waiter| backend.release(Release::new(waiter, None, false)));
    expect_soon("the releases", futures_util::future::try_join_all(releases)).await.unwrap();
}

/// Returns a waiter that allows at most `limit` leases of the name at the same time.
fn waiter_with_limit(limit: u32, ttl: Duration) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: Name::new("n").unwrap(),
        ttl,
        limit,
        metadata: "host=test pid=1 lang=rust".into(),
        missed_claim: false,
        history: Default::default(),
    })
}

#[track_caller]
fn expect_granted(reply: AcquireReply) -> Token {
    let (token, term) = testing::expect_granted(reply);
    assert!(matches!(term, Validity::Until(_)), "{term:?}");
    token
}
