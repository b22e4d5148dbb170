//! Locks in Redis 5.0 or later, or Valkey: one server, a cluster, or a primary that sentinels name.
//!
//! The lock is a plain string key. So it works together with every client that uses
//! `SET key value NX PX` and compares before it deletes. Waiters wait in a queue next to the
//! lock. The script that releases the lock also gives it to the next waiter. One message tells
//! that waiter's client. `lua/common.lua` describes the stored data, and `keys.rs` the key
//! names.
//!
//! Each call is one request. fencelock repeats it only after an error that came before the script
//! wrote anything. Then the server has forgotten the script, has become a replica, or is a cluster
//! node without the name. `PROTOCOL.md` explains the steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use redis::{Cmd, Pipeline, Value};

use self::error::{Fault, Server};
use self::keys::Prefix;
use self::scripts::Script;
use self::topology::cluster::Cluster;
use self::topology::deployment::{Deployment, Kind};
use self::topology::endpoint::Endpoint;
use self::topology::sentinel::Sentinels;
use self::transport::dialer::Dialer;
use self::transport::manager::Link;
use self::transport::script_runner::{Acknowledgement, Answer, Exchange};
use self::transport::subscription::{Subscription, Trust, Wakeups};
use self::transport::tls::Tls;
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
use crate::token::Token;

mod error;
mod guarantees;
mod handshake;
mod inspect;
mod keys;
mod owner_value;
mod quorum;
mod replies;
mod scripts;
#[cfg(test)]
mod tests;
mod topology;
mod transport;

/// The maximum number of calls in one pipeline. It saves round trips, but other requests don't wait
/// long between two pipelines.
const BATCH: usize = 500;
/// The number of pipelines that one renewal sends at once. It hides a round trip of 50 ms, but an
/// acquire doesn't wait for the renewal of all leases.
const BATCHES_UNDER_WAY: usize = 16;
/// The time limit for a connection to a server that the sentinels name.
const LONGEST_DIAL: Duration = Duration::from_secs(1);

pub(super) use self::quorum::Quorum;

/// The backend for Redis in every deployment except a quorum.
pub(super) struct Redis {
    shared: Arc<Shared>,
}

/// The state that requests need. A request may outlive its [`Redis`].
struct Shared {
    server: Server,
    prefix: Prefix,
    /// The start of every client's channel name.
    channels: String,
    client: ClientId,
    route: Route,
    subscription: Subscription,
    /// The number of replicas that must have a grant before it counts.
    replicas: u32,
    request_timeout: Duration,
    /// The highest token that this client has seen. New tokens are higher, even after a failover.
    /// The new primary may have missed the last grants, and its clock may be behind.
    highest_token: AtomicU64,
}

/// The connections for requests.
enum Route {
    One(Link),
    Cluster(Arc<Cluster>),
}

/// Calls of one script that run together, and the cluster slot of each call.
struct Batch {
    calls: Pipeline,
    slots: Vec<u16>,
}

impl Redis {
    /// Checks the settings, then connects with one handshake within the connect timeout.
    pub(super) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let redis = Self::new(target, settings, events)?;
        let limit = settings.connect_timeout;
        match tokio::time::timeout(limit, redis.shared.handshake()).await {
            Ok(done) => done.map(|()| redis),
            Err(_) => Err(Error::no_reply(limit)),
        }
    }

    /// Checks the settings without any I/O.
    pub(super) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let prefix = Prefix::new(&settings.prefix)?;
        let deployment = Deployment::parse(target)?;
        let limit = settings.connect_timeout;
        let tls = Tls::of(&deployment, &settings.tls)?;
        if !matches!(deployment.kind, Kind::Sentinel(_)) && !settings.sentinel.is_empty() {
            return Err(Error::invalid(
                "sentinel_* options are given, but the URL names no sentinels",
            ));
        }
        let server = Server::new(&deployment);
        let dialer = Dialer::new(deployment.settings, tls.clone(), limit);
        let addresses = deployment.addresses;
        let (route, listening_at) = match deployment.kind {
            Kind::Single => {
                let at = Endpoint::Fixed(addresses[0].clone());
                (Route::One(Link::new(at.clone(), dialer.clone())), at)
            }
            Kind::Sentinel(service) => {
                let credentials = topology::deployment::sentinel_settings(&settings.sentinel)?;
                let sentinels =
                    Sentinels::new(&service, addresses, &Dialer::new(credentials, tls, limit));
                let at = Endpoint::Primary(Arc::new(sentinels));
                // A primary that is frozen or cut off must not delay the next question to the
                // sentinels.
                let dialer = dialer.within(LONGEST_DIAL);
                (Route::One(Link::new(at.clone(), dialer)), at)
            }
            Kind::Cluster => {
                let cluster = Arc::new(Cluster::new(&addresses, dialer.clone()));
                (Route::Cluster(cluster.clone()), Endpoint::AnyNode(cluster))
            }
            Kind::Quorum => unreachable!("a quorum is a backend of its own"),
        };
        let client = ClientId::random();
        let trust = if settings.replicas > 0 { Trust::Hints } else { Trust::Grants };
        let channel = prefix.channel(client);
        let wakeups = Arc::new(Wakeups::new(events, trust));
        let subscription =
            Subscription::new(listening_at, dialer, server.clone(), channel, wakeups);
        let channels = prefix.channels();
        let (replicas, request_timeout) = (settings.replicas, settings.request_timeout);
        let shared = Shared {
            server,
            prefix,
            channels,
            client,
            route,
            subscription,
            replicas,
            request_timeout,
            highest_token: AtomicU64::new(0),
        };
        Ok(Redis { shared: Arc::new(shared) })
    }
}

impl Backend for Redis {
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
        Box::pin(async move { shared.release(&waiter, token, tombstone, None).await })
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
        Box::pin(async move { shared.release(&waiter, Some(token), tombstone, Some(left)).await })
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let shared = self.shared.clone();
        let batches: Vec<_> = leases.chunks(BATCH).map(<[Renewal]>::to_vec).collect();
        Box::pin(async move {
            let renew = |batch: Vec<Renewal>| {
                let shared = shared.clone();
                async move { shared.renew(&batch).await }
            };
            let results = stream::iter(batches).map(renew).buffered(BATCHES_UNDER_WAY);
            Ok(results.flat_map(stream::iter).collect().await)
        })
    }

    fn shard(&self, name: &Name) -> usize {
        match &self.shared.route {
            Route::One(_) => 0,
            Route::Cluster(cluster) => cluster.shard(self.shared.prefix.keys(name).slot),
        }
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

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.guarantees().await })
    }

    fn eviction_risk(&self) -> ReplyFuture<Option<Guarantee>> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.eviction_risk().await })
    }

    fn can_list_often(&self) -> ReplyFuture<bool> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.is_small().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let shared = self.shared.clone();
        let name = name.clone();
        Box::pin(async move { shared.force_release(&name).await })
    }

    fn close(&self) -> ReplyFuture<()> {
        self.shared.subscription.end();
        self.shared.end();
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Shared {
    async fn acquire(&self, waiter: &LockRequest, mode: AcquireMode) -> Result<AcquireReply> {
        let (mut call, slot) = self.call_at(&scripts::CONTEND, waiter);
        call.arg(&self.channels).arg(millis(waiter.ttl)).arg(match mode {
            AcquireMode::Enqueue => "intro",
            AcquireMode::Poll => "again",
            AcquireMode::Try => "try",
        });
        call.arg(format!("{:016}", self.highest_token.load(Ordering::Relaxed)));
        if waiter.limit > 1 {
            call.arg(waiter.limit);
        }
        let asked = self.acknowledgement(waiter.ttl);
        let (reply, acknowledged) = self.answer(&scripts::CONTEND, &call, slot, asked).await?;
        let reply = replies::contend(&reply).ok_or_else(|| self.server.unexpected("a look"))?;
        let granted = matches!(
            reply,
            replies::Contend::AcquireReply(AcquireReply::Granted(..))
                | replies::Contend::GrantedBefore(_)
        );
        if granted && let Err(fault) = acknowledged {
            return Err(self.server.explain(&fault).applied());
        }
        match reply {
            replies::Contend::AcquireReply(look) => {
                match &look {
                    AcquireReply::Granted(token, _) => self.saw(token.get()),
                    AcquireReply::Queued(queued) => {
                        self.saw(queued.min_token.saturating_sub(1));
                        self.subscription.start();
                    }
                    AcquireReply::Busy | AcquireReply::Gone | AcquireReply::Full => {}
                }
                Ok(look)
            }
            replies::Contend::GrantedBefore(token) => {
                self.saw(token.get());
                if mode == AcquireMode::Poll {
                    self.subscription.found_a_grant();
                }
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            replies::Contend::NewerLayout => Err(replies::newer_layout()),
        }
    }

    async fn release(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        tombstone: bool,
        rest: Option<Duration>,
    ) -> Result<ReleaseReply> {
        let token = token.map_or(0, Token::get);
        self.saw(token);
        let (mut call, slot) = self.call_at(&scripts::RELEASE, waiter);
        call.arg(&self.channels).arg(token).arg(u8::from(tombstone));
        if let Some(rest) = rest {
            call.arg(millis(rest).max(1));
        }
        let reply = self.run(&scripts::RELEASE, &call, slot).await?;
        replies::verdict(&reply).ok_or_else(|| self.server.unexpected("a release"))
    }

    async fn renew(&self, leases: &[Renewal]) -> Vec<Result<RenewReply>> {
        let mut batch = self.batch(leases.len());
        for Renewal { waiter, token, ttl } in leases {
            self.saw(token.get());
            let keys = self.prefix.keys(&waiter.name);
            let is_exclusive = waiter.limit == 1;
            let mut call = scripts::RENEW.call(if is_exclusive { 2 } else { 3 });
            call.arg(&keys.lock).arg(keys.record());
            if !is_exclusive {
                call.arg(keys.leases());
            }
            call.arg(owner_value::owner_value(waiter, self.client))
                .arg(millis(*ttl))
                .arg(token.get());
            self.add(&mut batch, call, keys.slot);
        }
        // The replicas must have the renewal too. Otherwise, a new primary would end the lease
        // early.
        let shortest = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
        let asked = self.acknowledgement(shortest);
        let replies = self.run_all(&scripts::RENEW, &batch, asked).await;
        let renewed = |reply: Result<Value, Fault>| match reply {
            Ok(value) => {
                replies::renewed(&value).ok_or_else(|| self.server.unexpected("a renewal"))
            }
            Err(fault) => Err(self.server.explain(&fault)),
        };
        replies.into_iter().map(renewed).collect()
    }

    async fn force_release(&self, name: &Name) -> Result<bool> {
        // Ends the current leases. If they change in between, this tries once more.
        for _ in 0..2 {
            let values = self.holders(name).await?;
            if values.is_empty() {
                return Ok(false);
            }
            let keys = self.prefix.keys(name);
            let mut ends = self.batch(values.len());
            for value in values {
                let mut call = scripts::FORCE_RELEASE.call(4);
                call.arg(&keys.lock).arg(keys.queue()).arg(keys.record()).arg(keys.leases());
                call.arg(value).arg(&self.channels);
                self.add(&mut ends, call, keys.slot);
            }
            let mut has_ended = false;
            for end in self.run_all(&scripts::FORCE_RELEASE, &ends, None).await {
                match end.map_err(|fault| self.server.explain(&fault))? {
                    Value::Int(ended) => has_ended |= ended == 1,
                    _ => return Err(self.server.unexpected("a forced release")),
                }
            }
            if has_ended {
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile; nothing was released, look again",
        ))
    }

    /// Closes the connections for requests.
    fn end(&self) {
        match &self.route {
            Route::One(link) => link.end(),
            Route::Cluster(cluster) => cluster.end(),
        }
    }

    /// Returns a call with all keys of a name and the owner value, and the slot of the keys. Most
    /// scripts begin with these arguments.
    fn call_at(&self, script: &Script, waiter: &LockRequest) -> (Cmd, u16) {
        let keys = self.prefix.keys(&waiter.name);
        let mut call = script.call(4);
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(keys.leases())
            .arg(owner_value::owner_value(waiter, self.client));
        (call, keys.slot)
    }

    fn saw(&self, token: u64) {
        self.highest_token.fetch_max(token, Ordering::Relaxed);
    }

    /// Returns the replicas that must acknowledge a grant with this ttl. Their time limit is much
    /// shorter than that of the request. So fencelock can still undo an unacknowledged grant in
    /// time.
    fn acknowledgement(&self, ttl: Duration) -> Option<Acknowledgement> {
        (self.replicas > 0).then(|| Acknowledgement {
            replicas: self.replicas,
            within_ms: millis(PollSchedule::FAST.request_limit(ttl, self.request_timeout) * 2 / 5)
                .max(1),
        })
    }

    async fn run(&self, script: &Script, call: &Cmd, slot: u16) -> Result<Value> {
        Ok(self.answer(script, call, slot, None).await?.0)
    }

    async fn answer(
        &self,
        script: &Script,
        call: &Cmd,
        slot: u16,
        acknowledgement: Option<Acknowledgement>,
    ) -> Result<Answer> {
        let exchange = Exchange { script, acknowledgement };
        let answer = match &self.route {
            Route::One(link) => exchange.run(link, call, false).await,
            // Boxed, so that the futures for a single server stay small.
            Route::Cluster(cluster) => Box::pin(cluster.run(slot, exchange, call)).await,
        };
        answer.map_err(|fault| {
            // The address led to a primary before, so it will soon lead to the new one.
            let demoted = fault.is_of_a_replica() && self.highest_token.load(Ordering::Relaxed) > 0;
            if demoted { self.server.demoted() } else { self.server.explain(&fault) }
        })
    }

    fn batch(&self, size: usize) -> Batch {
        Batch { calls: Pipeline::with_capacity(size), slots: Vec::new() }
    }

    fn add(&self, batch: &mut Batch, call: Cmd, slot: u16) {
        batch.calls.add_command(call);
        if matches!(self.route, Route::Cluster(_)) {
            batch.slots.push(slot);
        }
    }

    /// Runs many calls of one script together. Each call has its own result.
    async fn run_all(
        &self,
        script: &Script,
        batch: &Batch,
        acknowledgement: Option<Acknowledgement>,
    ) -> Vec<Result<Value, Fault>> {
        let exchange = Exchange { script, acknowledgement };
        match &self.route {
            Route::One(link) => exchange.run_all(link, &batch.calls).await,
            Route::Cluster(cluster) => {
                Box::pin(cluster.run_all(&batch.slots, exchange, &batch.calls)).await
            }
        }
    }
}

fn millis(span: Duration) -> u64 {
    // Valid options are whole milliseconds and at most 24 h.
    span.as_millis() as u64
}
