//! Tests for every branch of every pipeline, against real servers.
//!
//! An update that waited on the server has an old `$$NOW`. It differs from any other only by the
//! document that it finds. So these tests first write the result of a newer update into the
//! document, and then send the delayed update.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use mongodb::Collection;
use mongodb::bson::{Bson, DateTime, Document, doc};

use super::MongoDb;
use crate::backend::testing::{self, HANG_TIMEOUT, expect_queued, expect_soon, ms, wait_until};
use crate::backend::{AcquireOne, Backend, ReplyFuture};
use crate::config::settings::{BackendKind, Settings};
use crate::config::url::BackendUrl;
use crate::error::Result;
use crate::leases::registry::Registry;
use crate::name::Name;
use crate::options::ClientOptions;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, Release, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::OwnerId;
use crate::token::Token;

mod acquire;
mod admin;
mod backlog;
mod batch;
mod contended;
mod fast_path;
mod foreign;
mod handover;
mod handshake;
mod limits;
mod release;
mod renew;
mod waiters;
mod wakeups;

const TTL: Duration = Duration::from_secs(30);

/// A test's own collection on the shared server, a client's backend, and direct access to the
/// documents.
struct Fixture {
    url: String,
    collection: String,
    mongo: RetryingBackend,
    registry: Arc<Registry>,
    raw: Collection<Document>,
}

impl Fixture {
    async fn new() -> Self {
        Self::at(&url("FENCELOCK_TEST_MONGODB_URL")).await
    }

    /// Creates a fixture on a server that is not a replica set.
    async fn standalone() -> Self {
        Self::at(&url("FENCELOCK_TEST_MONGODB_STANDALONE_URL")).await
    }

    async fn at(url: &str) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let collection = format!("protocol.test-{}-{count}", std::process::id());
        let (mongo, registry) = connect(url, &collection).await;
        let store = &mongo.inner.store;
        let raw = store.database().collection(&store.collection);
        Fixture { url: url.to_owned(), collection, mongo, registry, raw }
    }

    /// Connects another client to the same collection.
    async fn client(&self) -> RetryingBackend {
        connect(&self.url, &self.collection).await.0
    }

    /// Returns the document of the lock `n`.
    async fn document(&self) -> Document {
        let found = retry_driver_call(async || self.raw.find_one(doc! { "_id": "n" }).await).await;
        found.expect("a document")
    }

    /// Changes the document with a pipeline, like an update of another client.
    async fn set(&self, fields: Document) {
        let pipeline = vec![doc! { "$set": fields }];
        let changed = retry_driver_call(async || {
            self.raw.update_one(doc! { "_id": "n" }, pipeline.clone()).await
        });
        let changed = changed.await;
        assert_eq!(changed.matched_count, 1);
    }

    /// Sets a field to the server's time plus `from_now` milliseconds.
    async fn set_time(&self, field: &str, from_now: i64) {
        self.set(doc! { field: { "$add": ["$$NOW", from_now] } }).await;
    }

    /// Sets the expiry of all leases to the server's time plus `from_now` milliseconds.
    async fn set_expiry(&self, from_now: i64) {
        let end = doc! { "$add": ["$$NOW", from_now] };
        let leases = doc! { "$map": { "input": { "$objectToArray": "$h" }, "in": {
            "k": "$$this.k", "v": { "$mergeObjects": ["$$this.v", { "u": end.clone() }] },
        } } };
        self.set(doc! { "h": { "$arrayToObject": leases }, "u": end }).await;
    }

    /// Ends all leases, as if the holders had died.
    async fn expire(&self) {
        self.set_expiry(-1).await;
    }

    async fn insert(&self, document: Document) {
        self.raw.insert_one(document).await.unwrap();
    }

    /// Returns the server's time in milliseconds.
    async fn now(&self) -> i64 {
        let database = self.mongo.inner.store.database();
        let hello = database.run_command(doc! { "hello": 1 });
        hello.await.unwrap().get_datetime("localTime").unwrap().timestamp_millis()
    }

    /// Returns the milliseconds until the holder's lease ends.
    async fn ttl_left(&self) -> i64 {
        time(&self.document().await, "u") - self.now().await
    }

    async fn enqueue(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.mongo.acquire(waiter, AcquireMode::Enqueue).await.unwrap()
    }

    async fn poll(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.mongo.acquire(waiter, AcquireMode::Poll).await.unwrap()
    }

    async fn try_acquire(&self, waiter: &Arc<LockRequest>) -> AcquireReply {
        self.mongo.acquire(waiter, AcquireMode::Try).await.unwrap()
    }

    async fn release(&self, waiter: &Arc<LockRequest>, token: Token) -> ReleaseReply {
        self.mongo.release(waiter, Some(token), false).await.unwrap()
    }

    async fn withdraw(&self, waiter: &Arc<LockRequest>) {
        self.mongo.release(waiter, None, false).await.unwrap();
    }

    /// Acquires the lock with a new waiter.
    async fn hold(&self, ttl: Duration) -> (Arc<LockRequest>, Token) {
        let waiter = waiter("n", ttl);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }

    /// Makes the next update use the fast path, even if an earlier request was sent twice.
    fn use_fast_path(&self) {
        let name = Name::new("n").unwrap();
        let uncontended = &self.mongo.inner.uncontended;
        // The first call has no effect if the lock was contended since the last release.
        uncontended.record_uncontended_release(&name);
        uncontended.record_uncontended_release(&name);
        assert!(uncontended.contains(&name));
    }

    /// Returns the owners in the queue, in order.
    async fn queue(&self) -> Vec<String> {
        let document = self.document().await;
        let keys = document.get_document("q").unwrap().keys();
        keys.map(|key| key.strip_prefix('o').unwrap().to_owned()).collect()
    }

    async fn holder(&self) -> Option<String> {
        let document = self.document().await;
        let key = document.get_document("h").unwrap().keys().next()?;
        Some(key.strip_prefix('o').unwrap().to_owned())
    }
}

impl super::Store {
    fn database(&self) -> mongodb::Database {
        self.login.pool().database.clone()
    }
}

/// A backend that repeats unanswered requests, as the protocol allows. On a busy or paused machine,
/// a missing reply is normal. The result is the same (G8).
struct RetryingBackend(MongoDb);

impl Deref for RetryingBackend {
    type Target = MongoDb;

    fn deref(&self) -> &MongoDb {
        &self.0
    }
}

impl RetryingBackend {
    async fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> Result<AcquireReply> {
        retry_request(|| self.0.acquire_one(waiter, mode)).await
    }

    async fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> Result<ReleaseReply> {
        retry_request(|| self.0.release(Release::new(waiter, token, tombstone))).await
    }

    async fn renew(&self, leases: Vec<Renewal>) -> Result<Vec<Result<RenewReply>>> {
        let renewed = retry_request(|| {
            let renewing = self.0.renew(leases.clone());
            Box::pin(async { renewing.await?.into_iter().collect::<Result<Vec<_>>>() })
        });
        Ok(renewed.await?.into_iter().map(Ok).collect())
    }
}

async fn retry_request<T>(send: impl Fn() -> ReplyFuture<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match send().await {
            Err(error) if error.is_transient() && start.elapsed() < HANG_TIMEOUT => {
                tokio::time::sleep(ms(10)).await;
            }
            reply => return reply,
        }
    }
}

/// Repeats a request of the test itself until it succeeds, because an election can take long.
async fn retry_driver_call<T>(ask: impl AsyncFn() -> mongodb::error::Result<T>) -> T {
    let start = Instant::now();
    loop {
        match ask().await {
            Err(_) if start.elapsed() < HANG_TIMEOUT => tokio::time::sleep(ms(10)).await,
            reply => return reply.unwrap(),
        }
    }
}

impl Drop for Fixture {
    /// Drops the collection, unless the runtime has already ended.
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let raw = self.raw.clone();
            drop(runtime.spawn(async move { drop(raw.drop().await) }));
        }
    }
}

/// Returns the number of statements that have written to the collection.
async fn count_writes(fixture: &Fixture) -> u64 {
    let stats = fixture.raw.aggregate([doc! { "$collStats": { "latencyStats": {} } }]).await;
    let stats = stats.unwrap().next().await.unwrap().unwrap();
    number(stats.get_document("latencyStats").unwrap().get_document("writes").unwrap(), "ops")
}

fn url(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| {
        panic!("{variable} is not set; run the tests with `testkit run mongodb`")
    })
}

fn settings(collection: &str) -> Settings {
    // These tests check the content of a reply, not the speed of a busy machine.
    let options = ClientOptions::new().connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
    let mut settings = options.collection(collection).into_settings(BackendKind::MongoDb).unwrap();
    // These tests poll without a wake-up, and expect the whole truth.
    settings.capabilities.claims_early = false;
    settings
}

async fn try_connect(url: &str, settings: &Settings) -> Result<MongoDb> {
    let (target, _) = BackendUrl::parse(url).unwrap();
    MongoDb::connect(&target, settings, Arc::<Registry>::default()).await
}

async fn connect(url: &str, collection: &str) -> (RetryingBackend, Arc<Registry>) {
    let registry = Arc::<Registry>::default();
    let (target, _) = BackendUrl::parse(url).unwrap();
    let start = Instant::now();
    loop {
        // After a pause of the machine, the set may have no primary.
        match MongoDb::connect(&target, &settings(collection), registry.clone()).await {
            Err(error)
                if error.kind() == crate::ErrorKind::Unavailable
                    && start.elapsed() < HANG_TIMEOUT =>
            {
                tokio::time::sleep(ms(10)).await;
            }
            mongo => return (RetryingBackend(mongo.unwrap()), registry),
        }
    }
}

fn waiter(name: &str, ttl: Duration) -> Arc<LockRequest> {
    waiter_with_metadata(name, ttl, "host=test pid=1 lang=rust")
}

fn waiter_with_metadata(name: &str, ttl: Duration, metadata: &str) -> Arc<LockRequest> {
    waiter_with_limit(name, ttl, metadata, 1)
}

/// Returns a waiter that allows at most `limit` leases of the name at the same time.
fn waiter_with_limit(name: &str, ttl: Duration, metadata: &str, limit: u32) -> Arc<LockRequest> {
    Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: Name::new(name).unwrap(),
        ttl,
        limit,
        metadata: metadata.into(),
        // A slow machine could miss the short claim window.
        missed_claim: true,
        history: Default::default(),
    })
}

/// Returns a waiter with the short claim window.
fn first_time_waiter(ttl: Duration, limit: u32) -> Arc<LockRequest> {
    let waiter = Arc::into_inner(waiter_with_limit("n", ttl, "", limit)).unwrap();
    Arc::new(LockRequest { missed_claim: false, ..waiter })
}

/// Returns the path of a field of this waiter in the queue.
fn queue_field(waiter: &LockRequest, field: &str) -> String {
    format!("q.o{}.{field}", waiter.owner)
}

/// Returns the lease of this waiter.
fn lease<'a>(document: &'a Document, waiter: &LockRequest) -> &'a Document {
    let leases = document.get_document("h").unwrap();
    leases.get_document(format!("o{}", waiter.owner)).expect("a lease")
}

fn time(document: &Document, field: &str) -> i64 {
    let mut value = &Bson::Document(document.clone());
    for part in field.split('.') {
        value = value.as_document().unwrap().get(part).unwrap_or_else(|| panic!("no {field}"));
    }
    let time: &DateTime = value.as_datetime().unwrap_or_else(|| panic!("{field} is no time"));
    time.timestamp_millis()
}

fn number(document: &Document, field: &str) -> u64 {
    document.get_i64(field).unwrap() as u64
}

#[track_caller]
fn expect_granted(reply: AcquireReply) -> Token {
    testing::expect_granted(reply).0
}

/// Asserts that `value` is `of` or somewhat less.
#[track_caller]
fn assert_just_below(value: i64, of: Duration) {
    let of = of.as_millis() as i64;
    assert!(value <= of && value > of - 20_000.min(of / 3 * 2), "{value} ms is not about {of} ms");
}
