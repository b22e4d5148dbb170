//! Tests of the protocol against real servers, step by step. They cover every branch of every
//! script, and their names begin with the guarantee.
//!
//! `core/tests/contract` tests the client's reaction to the replies. `tests/chaos/mutate.py` breaks
//! each rule of the protocol, and shows that a test fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fencelock_testkit::redis::{RUN_KEY, RedisServer};
use redis::{Connection, FromRedisValue, ToRedisArgs};

use super::{Redis, owner_value, script};
use crate::backend::testing::{self, HANG_TIMEOUT, expect_queued, expect_soon, ms, wait_until};
use crate::backend::{AcquireOne, Backend};
use crate::config::settings::{BackendKind, Settings};
use crate::config::url::BackendUrl;
use crate::leases::registry::Registry;
use crate::name::Name;
use crate::options::ClientOptions;
use crate::protocol::messages::{AcquireMode, AcquireReply, LockRequest, Release};
use crate::protocol::owner::OwnerId;
use crate::token::Token;

mod acquire;
mod admin;
mod claims;
mod cluster;
mod connection;
mod errors;
mod eviction;
mod fast_paths;
mod handover;
mod handshake;
mod keys;
mod late_requests;
mod limits;
mod quorum;
mod release;
mod renew;
mod restore;
mod subscription;
mod wakeups;

const PREFIX: &str = "fencelock:";
const TTL: Duration = Duration::from_secs(30);
/// The score that separates a queue's entries from its heartbeats and tombstones.
const ID_SCORE_BASE: &str = "10000000000000000";

/// A server, a client's backend on it, and a separate connection to inspect the data.
struct Fixture {
    server: RedisServer,
    redis: Redis,
    registry: Arc<Registry>,
    raw: Connection,
}

impl Fixture {
    async fn new() -> Self {
        Self::on(RedisServer::start()).await
    }

    async fn on(server: RedisServer) -> Self {
        let (redis, registry) = connect(&server.url()).await;
        let raw = raw(server.port());
        Fixture { server, redis, registry, raw }
    }

    /// Connects another client to the same server.
    async fn client(&self) -> Redis {
        connect(&self.server.url()).await.0
    }

    /// Runs a command as an administrator or a foreign client would.
    fn command<T: FromRedisValue>(&mut self, command: &[&str]) -> T {
        self.try_command(command).unwrap_or_else(|e| panic!("{command:?}: {e}"))
    }

    fn try_command<T: FromRedisValue>(&mut self, command: &[&str]) -> redis::RedisResult<T> {
        let mut cmd = redis::Cmd::new();
        cmd.arg(command);
        cmd.query(&mut self.raw)
    }

    fn set(&mut self, key: impl ToRedisArgs, value: impl ToRedisArgs) {
        let () = redis::cmd("SET").arg(key).arg(value).query(&mut self.raw).unwrap();
    }

    fn get(&mut self, key: &str) -> Option<String> {
        self.command(&["GET", key])
    }

    fn pttl(&mut self, key: &str) -> i64 {
        self.command(&["PTTL", key])
    }

    /// Adds a waiter to the queue, as if it had come this long ago.
    fn insert_queue_entry(&mut self, waiter: &LockRequest, redis: &Redis, ago: Duration) {
        let order = self.micros() - ago.as_micros() as u64;
        let member = owner_value(waiter, redis);
        let () = self.command(&["ZADD", &keys("n").queue, &order.to_string(), &member]);
    }

    /// Ends the lock as if its time were over.
    fn expire_lock(&mut self) {
        assert_eq!(self.command::<i64>(&["DEL", &keys("n").lock]), 1);
    }

    /// Moves the newest grant by this many seconds, into the past or the future.
    fn shift_last_grant(&mut self, seconds: i64) {
        let token = self.record().unwrap().0.saturating_add_signed(seconds * 1_000_000);
        let () = self.command(&["SETRANGE", &keys("n").record, "0", &token.to_string()]);
    }

    /// Returns the server's time in microseconds.
    fn micros(&mut self) -> u64 {
        let (seconds, micros): (u64, u64) = self.command(&["TIME"]);
        seconds * 1_000_000 + micros
    }

    /// Returns all keys but the run key.
    fn all_keys(&mut self) -> Vec<String> {
        let mut keys: Vec<String> = self.command(&["KEYS", "*"]);
        keys.retain(|key| key != RUN_KEY);
        keys.sort();
        keys
    }

    fn queue(&mut self) -> Vec<String> {
        self.command(&["ZRANGEBYSCORE", &keys("n").queue, "0", ID_SCORE_BASE])
    }

    /// Returns the ms until the waiter's heartbeat or tombstone expires.
    fn id_ttl(&mut self, waiter: &LockRequest) -> Option<i64> {
        let owner = waiter.owner.to_string();
        let until: Option<f64> = self.command(&["ZSCORE", &keys("n").queue, &owner]);
        let behind: f64 = ID_SCORE_BASE.parse().unwrap();
        until.map(|until| (until - behind) as i64 / 1000 - self.micros() as i64 / 1000)
    }

    /// Returns the parts of the token record.
    fn record(&mut self) -> Option<(u64, String, u64)> {
        let text = self.get(&keys("n").record)?;
        let parts: Vec<_> = text.split([' ', '-']).collect();
        Some((parts[0].parse().unwrap(), parts[1].to_owned(), parts[2].parse().unwrap()))
    }

    async fn enqueue(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.redis.acquire_one(waiter, AcquireMode::Enqueue).await.unwrap()
    }

    async fn poll(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.redis.acquire_one(waiter, AcquireMode::Poll).await.unwrap()
    }

    async fn try_acquire(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.redis.acquire_one(waiter, AcquireMode::Try).await.unwrap()
    }

    /// Acquires the lock with a new waiter.
    async fn hold(&self, ttl: Duration) -> (Arc<LockRequest>, Token) {
        let waiter = waiter("n", ttl);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }
}

fn settings(prefix: &str) -> Settings {
    ClientOptions::new()
        .connect_timeout(HANG_TIMEOUT)
        .prefix(prefix)
        .into_settings(BackendKind::Redis)
        .unwrap()
}

fn target(url: &str) -> BackendUrl {
    BackendUrl::parse(url).unwrap().0
}

async fn connect(url: &str) -> (Redis, Arc<Registry>) {
    let registry = Arc::<Registry>::default();
    let redis = Redis::connect(&target(url), &settings(PREFIX), registry.clone()).await.unwrap();
    (redis, registry)
}

async fn connect_with_prefix(url: &str, prefix: &str) -> Redis {
    Redis::connect(&target(url), &settings(prefix), Arc::<Registry>::default()).await.unwrap()
}

async fn connect_error(url: &str) -> crate::Error {
    let connected =
        Redis::connect(&target(url), &settings(PREFIX), Arc::<Registry>::default()).await;
    connected.err().unwrap_or_else(|| panic!("{url} was accepted"))
}

fn raw(port: u16) -> Connection {
    let raw = redis::Client::open(("127.0.0.1", port)).unwrap().get_connection().unwrap();
    // If a message never comes, its test fails and doesn't hang.
    raw.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    raw
}

fn waiter(name: &str, ttl: Duration) -> Arc<LockRequest> {
    limited(name, ttl, 1)
}

/// Creates a waiter that accepts this many leases of the name at the same time.
fn limited(name: &str, ttl: Duration, limit: u32) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: Name::new(name).unwrap(),
        ttl,
        limit,
        metadata: "host=test pid=1 lang=rust".into(),
        // The longer claim window outlasts the steps of a test on a busy machine.
        missed_claim: true,
        history: Default::default(),
    })
}

/// The key names as plain text.
struct KeyNames {
    lock: String,
    queue: String,
    record: String,
    leases: String,
}

fn keys(name: &str) -> KeyNames {
    let prefix = super::keys::Prefix::new(PREFIX).unwrap();
    let keys = prefix.keys(&Name::new(name).unwrap());
    KeyNames {
        lock: keys.lock.clone(),
        queue: keys.queue(),
        record: keys.record(),
        leases: keys.leases(),
    }
}

fn owner_value(waiter: &LockRequest, redis: &Redis) -> String {
    owner_value::owner_value(waiter, redis.inner.context.client)
}

#[track_caller]
fn expect_granted(reply: AcquireReply) -> Token {
    testing::expect_granted(reply).0
}

/// Acquires the lock on a server whose grace period the test kit couldn't skip.
async fn acquire_after_grace(redis: &Redis) -> Token {
    let waiter = waiter("n", TTL);
    loop {
        match redis.acquire_one(&waiter, AcquireMode::Enqueue).await {
            Ok(reply) => return expect_granted(reply),
            Err(error) => {
                tokio::time::sleep(error.pause().unwrap_or_else(|| panic!("{error}"))).await
            }
        }
    }
}

/// Asserts that `value` is at most `of`, and only slightly less.
#[track_caller]
fn assert_just_below(value: i64, of: Duration) {
    let of = of.as_millis() as i64;
    assert!(value <= of && value > of - 5_000.min(of / 2), "{value} ms is not about {of} ms");
}
