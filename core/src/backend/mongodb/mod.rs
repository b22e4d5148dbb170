//! Locks in MongoDB 4.4 or later: a replica set, or a standalone server for development.
//!
//! Each name has one document (`document.rs`). Every step is one command on that document
//! (`pipeline.rs`). The command decides by the server's time, and counts only when a majority has it.
//!
//! A release gives the lock to the next waiter in the same step. The waiter's client reads
//! the handover from a change stream (`change_stream.rs`). The event is the grant itself, because a change
//! stream shows only changes that a majority has. A look is a write, so waiters look rarely.
//! Reads in between show when a look is worth its write (`monitor.rs`).
//!
//! Each call is one command. A second command follows only in three cases:
//!
//! - A short form didn't match.
//! - Two first steps on a name conflicted.
//! - A batch of renewals was incomplete.

use std::sync::Arc;
use std::time::Duration;

use mongodb::Client;
use mongodb::bson::{Document, RawArrayBuf, RawDocumentBuf, rawdoc};
use tokio::runtime::Handle;

use self::address::Namespace;
use self::change_stream::Watch;
use self::error::{Fault, Server};
use self::fast_path::UncontendedCache;
use self::monitor::Peeker;
use self::store::Store;
use self::ttl_index::Index;
use self::waiters::Waiting;
use crate::backend::{Backend, EventSink, ReplyFuture};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::ClientId;
use crate::protocol::timing::{PollSchedule, Validity};
use crate::runtime::clock::Instant;
use crate::token::Token;

mod address;
mod change_stream;
mod document;
mod error;
mod fast_path;
mod guarantees;
mod inspect;
mod monitor;
mod pipeline;
mod renew;
mod store;
#[cfg(test)]
mod tests;
mod ttl_index;
mod waiters;

/// The first version of the wire protocol of MongoDB 4.4, the oldest that the driver supports.
const OLDEST_WIRE_VERSION: i32 = 9;
/// The maximum number of conflicts with other first steps on a name. Even one is rare.
const MAX_CONFLICTS: u32 = 16;
/// The pause between two `hello` commands to a set that elects a primary.
const HELLO_PAUSE: Duration = Duration::from_millis(50);

/// The backend for MongoDB.
pub(super) struct MongoDb {
    shared: Arc<Shared>,
    runtime: Handle,
}

/// Ends a client that was dropped without `close`. The driver's monitors and their connections would
/// outlive the client by 10 s, and its change stream by minutes.
impl Drop for MongoDb {
    fn drop(&mut self) {
        drop(self.runtime.spawn(self.end()));
    }
}

/// The state that requests share. A request may outlive its [`MongoDb`].
struct Shared {
    driver: Client,
    store: Arc<Store>,
    client: ClientId,
    waiting: Arc<Waiting>,
    watch: Watch,
    uncontended: UncontendedCache,
    index: Index,
    request_timeout: Duration,
}

/// Checks the URL and the settings, without I/O.
pub(super) fn check(target: &BackendUrl, settings: &Settings) -> Result<()> {
    Namespace::parse(&settings.collection)?;
    address::check(target)
}

impl MongoDb {
    /// Checks the settings, then connects: one handshake, within the connect timeout.
    pub(super) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let namespace = Namespace::parse(&settings.collection)?;
        let limit = settings.connect_timeout;
        let connecting = async {
            let options = address::driver_options(target, settings).await?;
            let server = Server::new(&options);
            let is_direct = options.direct_connection == Some(true);
            let driver = Client::with_options(options)
                .map_err(|error| server.explain_url(&error, &target.url))?;
            let store = Arc::new(Store::new(&driver, namespace, server));
            handshake(&store, is_direct).await?;
            Ok(Self::new(driver, store, settings, events))
        };
        match tokio::time::timeout(limit, connecting).await {
            Ok(connected) => connected,
            Err(_) => Err(Error::no_reply(limit)),
        }
    }

    fn new(
        driver: Client,
        store: Arc<Store>,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let client = ClientId::random();
        let waiting = Arc::new(Waiting::default());
        let request_timeout = settings.request_timeout;
        let peeker = Peeker::new(store.clone(), waiting.clone(), events, client, request_timeout);
        let shared = Shared {
            driver,
            store,
            client,
            waiting,
            watch: Watch::new(peeker),
            uncontended: UncontendedCache::new(),
            index: Index::default(),
            request_timeout,
        };
        MongoDb { shared: Arc::new(shared), runtime: Handle::current() }
    }

    /// Closes the change stream, then the driver.
    fn end(&self) -> impl Future<Output = ()> + Send + 'static {
        let stream = self.shared.watch.end();
        let driver = self.shared.driver.clone();
        async move {
            stream.await;
            driver.shutdown().immediate(true).await;
        }
    }
}

/// Checks that the set has a primary that accepts the password and supports locks.
async fn handshake(store: &Store, is_direct: bool) -> Result<()> {
    loop {
        let hello = match store.run(rawdoc! { "hello": 1 }).await {
            // Old servers know only this name.
            Err(fault) if fault.is_unknown_command() => store.run(rawdoc! { "isMaster": 1 }).await,
            answer => answer,
        };
        let hello = hello.map_err(|fault| store.explain(&fault))?;
        if hello.get_str("msg").is_ok_and(|msg| msg == "isdbgrid") {
            return Err(error::routers());
        }
        if hello.get_i32("maxWireVersion").is_ok_and(|version| version < OLDEST_WIRE_VERSION) {
            return Err(error::too_old());
        }
        let flag = |field: &str| hello.get_bool(field).unwrap_or(false);
        if flag("isWritablePrimary") || flag("ismaster") {
            return Ok(());
        }
        if is_direct {
            return Err(store
                .server
                .unavailable("is a secondary; locks need the primary")
                .permanent());
        }
        // The server was the primary a moment ago. The driver will soon notice that it stepped
        // down.
        tokio::time::sleep(HELLO_PAUSE).await;
    }
}

impl Backend for MongoDb {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let shared = self.shared.clone();
        let waiter = waiter.clone();
        Box::pin(async move { shared.acquire(&waiter, mode).await })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        let shared = self.shared.clone();
        let waiter = waiter.clone();
        // The waiter stops waiting now, not when the request is polled.
        shared.waiting.leave(waiter.owner);
        Box::pin(async move { shared.release(&waiter, token, tombstone, Duration::ZERO).await })
    }

    fn release_after(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        tombstone: bool,
        left: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let shared = self.shared.clone();
        let waiter = waiter.clone();
        Box::pin(async move { shared.release(&waiter, Some(token), tombstone, left).await })
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let shared = self.shared.clone();
        let renewing = shared.renew(leases);
        Box::pin(async move { Ok(renewing.await) })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let shared = self.shared.clone();
        let name = name.clone();
        Box::pin(async move { shared.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.list().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let shared = self.shared.clone();
        let name = name.clone();
        Box::pin(async move { shared.force_release(&name).await })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.guarantees().await })
    }

    fn close(&self) -> ReplyFuture<()> {
        // The server may be dead. So this runs in its own task, and the caller may stop waiting.
        let ending = self.runtime.spawn(self.end());
        Box::pin(async move {
            let _ = ending.await;
            Ok(())
        })
    }
}

impl Shared {
    async fn acquire(&self, waiter: &LockRequest, mode: AcquireMode) -> Result<AcquireReply> {
        if mode != AcquireMode::Poll && waiter.limit == 1 && self.uncontended.contains(&waiter.name)
        {
            let granted = self.short_grant(waiter).await;
            match granted.map_err(|fault| self.store.explain(&fault))? {
                Some(token) => return Ok(AcquireReply::Granted(token, Validity::FullTtl)),
                None => self.uncontended.remove(&waiter.name),
            }
        }
        let answer = self.look(waiter, mode).await.map_err(|fault| self.store.explain(&fault))?;
        let looked = document::looked(answer.as_ref(), waiter, self.client, mode)?;
        match looked.look {
            AcquireReply::Queued(queued) => {
                self.uncontended.remove(&waiter.name);
                let (min_token, first, left) = (queued.min_token, queued.first, looked.left);
                let now = Instant::now();
                self.waiting.enter(waiter.owner, &waiter.name, min_token, first, left, now);
                self.watch.start();
                self.index.start(&self.store);
            }
            AcquireReply::Granted(..) => self.waiting.leave(waiter.owner),
            AcquireReply::Busy | AcquireReply::Gone | AcquireReply::Full => {
                self.uncontended.remove(&waiter.name);
                self.waiting.leave(waiter.owner);
            }
        }
        Ok(looked.look)
    }

    async fn look(
        &self,
        waiter: &LockRequest,
        mode: AcquireMode,
    ) -> Result<Option<Document>, Fault> {
        let fields = document::look_fields(waiter.owner);
        let pipeline = || pipeline::contend(waiter, self.client, mode);
        self.step(waiter, pipeline, mode != AcquireMode::Poll, fields).await
    }

    async fn release(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        tombstone: bool,
        rest: Duration,
    ) -> Result<ReleaseReply> {
        if let Some(token) = token
            && !tombstone
            && rest.is_zero()
            && waiter.limit == 1
            && self.uncontended.contains(&waiter.name)
        {
            let released = self.short_release(waiter, token).await;
            if released.map_err(|fault| self.store.explain(&fault))? {
                return Ok(ReleaseReply::Released);
            }
            self.uncontended.remove(&waiter.name);
        }
        let pipeline = || pipeline::release(waiter, self.client, tombstone, rest);
        let ending = self.step(waiter, pipeline, tombstone, document::release_fields(token)).await;
        let answer = ending.map_err(|fault| self.store.explain(&fault))?;
        let ended = document::ended(answer.as_ref(), waiter.name.as_str(), token)?;
        if ended.uncontended && token.is_some() {
            self.uncontended.add(&waiter.name);
        } else {
            self.uncontended.remove(&waiter.name);
        }
        Ok(ended.verdict)
    }

    /// Sends a full step, and sends it again after a conflict with another first step on the name.
    async fn step(
        &self,
        waiter: &LockRequest,
        pipeline: impl Fn() -> RawArrayBuf,
        upsert: bool,
        fields: RawDocumentBuf,
    ) -> Result<Option<Document>, Fault> {
        let limit = self.limit(waiter.ttl);
        let mut conflicts = 0;
        loop {
            let filter = rawdoc! { "_id": waiter.name.as_str() };
            let answer = self.store.step(filter, pipeline(), upsert, fields.clone(), limit).await;
            match answer {
                Err(fault) if fault.is_duplicate_key() && conflicts < MAX_CONFLICTS => {
                    conflicts += 1
                }
                answer => return answer,
            }
        }
    }

    /// Returns how long one request for a lock with this ttl may take.
    fn limit(&self, ttl: Duration) -> Duration {
        PollSchedule::SLOW.request_limit(ttl, self.request_timeout)
    }
}
