//! Locks in Redis 5.0 or later, or Valkey: one server, a cluster, or a primary under Sentinel.
//!
//! The lock is a plain string key. So it works together with every client that uses `SET NX PX` and
//! compares before it deletes. Waiters queue in a sorted set next to the lock. The release script
//! reserves the lock for the next waiter, and wakes that waiter to claim it. `lua/common.lua`
//! describes the stored data, and `keys.rs` the key names.
//!
//! The transport repeats a script call only if the server rejected it before the script wrote
//! anything. That happens if the server lacks the script, has become a replica, or redirects to
//! another cluster node. `../PROTOCOL.md` explains the steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use redis::{Cmd, Pipeline, Value};

use self::error::{RequestError, ServerName};
use self::keys::Prefix;
use self::scripts::Script;
use self::topology::cluster::Cluster;
use self::topology::deployment::{Deployment, DeploymentKind};
use self::topology::endpoint::Endpoint;
use self::topology::sentinel::Sentinels;
use self::transport::connector::Connector;
use self::transport::manager::ConnectionManager;
use self::transport::script_runner::{ReplicaWait, ScriptReply, ScriptRunner};
use self::transport::subscription::Subscription;
use crate::backend::{Backend, EventSink, ReplyFuture};
use crate::config::replicas::Replicas;
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, Predecessor, ReleaseReply, RenewReply, Renewal,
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

/// The maximum number of calls in one pipeline. Larger pipelines save round trips, but delay other
/// requests.
const MAX_BATCH_SIZE: usize = 500;
/// The maximum number of renewal pipelines in flight. This keeps the server busy even with a 50 ms
/// round trip. Without a limit, an acquire could queue behind the renewals of all leases.
const MAX_BATCHES_IN_FLIGHT: usize = 16;
/// The timeout for connecting to the primary that the sentinels report.
const PRIMARY_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) use self::quorum::Quorum;

/// The backend for Redis in every deployment except a quorum.
pub(super) struct Redis {
    inner: Arc<RedisInner>,
}

/// The connections and settings of a [`Redis`]. Requests share them, and may outlive the backend.
struct RedisInner {
    server: ServerName,
    prefix: Prefix,
    /// The prefix of all pub/sub channel names. The client id follows it.
    channel_prefix: String,
    client: ClientId,
    route: Route,
    subscription: Subscription,
    replicas: Replicas,
    request_timeout: Duration,
    /// The highest token that this client has seen. Acquires send it as a lower bound, so that
    /// tokens keep rising after a failover. The new primary may have missed the last grants, and
    /// its clock may be behind.
    highest_token: AtomicU64,
}

/// The destination of requests: one server, or the nodes of a cluster.
enum Route {
    Single(ConnectionManager),
    Cluster(Arc<Cluster>),
}

/// Calls of one script that run in one pipeline, and the cluster slot of each call.
struct Batch {
    calls: Pipeline,
    slots: Vec<u16>,
}

impl Redis {
    /// Validates the settings, connects, and runs the handshake. The caller applies the timeout.
    pub(super) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let redis = Self::new(target, settings, events)?;
        redis.inner.handshake().await?;
        Ok(redis)
    }

    /// Validates the settings and creates the backend without connecting.
    pub(super) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let prefix = Prefix::new(&settings.prefix)?;
        let deployment = Deployment::parse(target, settings)?;
        let connector = Connector::new(&deployment, settings)?;
        if !matches!(deployment.kind, DeploymentKind::Sentinel(_)) && !settings.sentinel.is_empty()
        {
            return Err(Error::invalid(
                "sentinel_* options are given, but the URL names no sentinels",
            ));
        }
        let server = ServerName::new(&deployment);
        let addresses = deployment.addresses;
        let (route, subscription_endpoint) = match deployment.kind {
            DeploymentKind::Single => {
                let endpoint = Endpoint::Fixed(addresses[0].clone());
                (
                    Route::Single(ConnectionManager::new(endpoint.clone(), connector.clone())),
                    endpoint,
                )
            }
            DeploymentKind::Sentinel(service) => {
                let credentials = topology::deployment::sentinel_settings(&settings.sentinel)?;
                let to_sentinels = connector.for_sentinels(credentials);
                let sentinels = Sentinels::new(&service, addresses, &to_sentinels);
                let endpoint = Endpoint::Primary(Arc::new(sentinels));
                // Give up quickly on a frozen or unreachable primary, because the sentinels may
                // soon report a new one.
                let connector = connector.with_max_timeout(PRIMARY_CONNECT_TIMEOUT);
                (Route::Single(ConnectionManager::new(endpoint.clone(), connector)), endpoint)
            }
            DeploymentKind::Cluster => {
                let cluster = Arc::new(Cluster::new(&addresses, connector.clone()));
                (Route::Cluster(cluster.clone()), Endpoint::AnyNode(cluster))
            }
            DeploymentKind::Quorum => unreachable!("a quorum is a backend of its own"),
        };
        let client = ClientId::random();
        let channel = prefix.channel(client);
        let subscription =
            Subscription::new(subscription_endpoint, connector, server.clone(), channel, events);
        let channel_prefix = prefix.channel_prefix();
        let inner = RedisInner {
            server,
            prefix,
            channel_prefix,
            client,
            route,
            subscription,
            replicas: settings.replicas.unwrap_or(Replicas::NONE),
            request_timeout: settings.request_timeout,
            highest_token: AtomicU64::new(0),
        };
        Ok(Redis { inner: Arc::new(inner) })
    }
}

impl Backend for Redis {
    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let inner = self.inner.clone();
        let waiter = waiter.clone();
        Box::pin(async move { inner.acquire(&waiter, mode).await })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        let inner = self.inner.clone();
        let waiter = waiter.clone();
        Box::pin(async move { inner.release(&waiter, token, tombstone, None).await })
    }

    fn release_with_cooldown(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        tombstone: bool,
        cooldown: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let inner = self.inner.clone();
        let waiter = waiter.clone();
        Box::pin(
            async move { inner.release(&waiter, Some(token), tombstone, Some(cooldown)).await },
        )
    }

    fn transfer(&self, from: Predecessor, to: &Arc<LockRequest>) -> ReplyFuture<AcquireReply> {
        let (inner, to) = (self.inner.clone(), to.clone());
        Box::pin(async move { inner.transfer(from, &to).await })
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let inner = self.inner.clone();
        let batches: Vec<_> = leases.chunks(MAX_BATCH_SIZE).map(<[Renewal]>::to_vec).collect();
        Box::pin(async move {
            let renew = |batch: Vec<Renewal>| {
                let inner = inner.clone();
                async move { inner.renew(&batch).await }
            };
            let results = stream::iter(batches).map(renew).buffered(MAX_BATCHES_IN_FLIGHT);
            Ok(results.flat_map(stream::iter).collect().await)
        })
    }

    fn shard(&self, name: &Name) -> usize {
        match &self.inner.route {
            Route::Single(_) => 0,
            Route::Cluster(cluster) => cluster.shard(self.inner.prefix.keys(name).slot),
        }
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let inner = self.inner.clone();
        let name = name.clone();
        Box::pin(async move { inner.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.list().await })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.guarantees().await })
    }

    fn eviction_risk(&self) -> ReplyFuture<Option<Guarantee>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.eviction_risk().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let inner = self.inner.clone();
        let name = name.clone();
        Box::pin(async move { inner.force_release(&name).await })
    }

    fn close(&self) -> ReplyFuture<()> {
        self.inner.subscription.close();
        self.inner.close();
        Box::pin(std::future::ready(Ok(())))
    }
}

impl RedisInner {
    async fn acquire(&self, waiter: &LockRequest, mode: AcquireMode) -> Result<AcquireReply> {
        let (mut call, slot) = self.build_call(&scripts::ACQUIRE, waiter);
        call.arg(&self.channel_prefix).arg(whole_millis(waiter.ttl)).arg(match mode {
            AcquireMode::Enqueue => "enqueue",
            AcquireMode::Poll => "poll",
            AcquireMode::Try => "try",
        });
        call.arg(format!("{:016}", self.highest_token.load(Ordering::Relaxed)));
        if waiter.limit > 1 {
            call.arg(waiter.limit);
        }
        let replica_wait = self.replica_wait(waiter.ttl);
        let (reply, acknowledged) =
            self.run_with_replica_wait(&scripts::ACQUIRE, &call, slot, replica_wait).await?;
        let reply = replies::parse_acquire_reply(&reply)
            .ok_or_else(|| self.server.unexpected_reply_error("an acquire"))?;
        if reply.is_grant()
            && let Err(error) = acknowledged
        {
            return Err(self.server.translate_error(&error).mark_request_applied());
        }
        match reply {
            replies::AcquireScriptReply::Reply(reply) => {
                match reply {
                    AcquireReply::Granted(token, _) => self.observe_token(token.get()),
                    AcquireReply::Gone => self.subscription.check_if_silent(),
                    _ => {}
                }
                Ok(reply)
            }
            replies::AcquireScriptReply::Queued(queued, last_token) => {
                self.observe_token(last_token);
                self.subscription.start(mode);
                Ok(AcquireReply::Queued(queued))
            }
            replies::AcquireScriptReply::AlreadyGranted(token) => {
                self.observe_token(token.get());
                if mode == AcquireMode::Poll {
                    self.subscription.check_if_silent();
                }
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            replies::AcquireScriptReply::NewerLayout => Err(replies::newer_layout_error()),
        }
    }

    async fn transfer(&self, from: Predecessor, to: &LockRequest) -> Result<AcquireReply> {
        let (mut call, slot) = self.build_call(&scripts::TRANSFER, to);
        call.arg(&self.channel_prefix).arg(whole_millis(to.ttl));
        call.arg(from.owner.to_string()).arg(from.token.get()).arg(u8::from(from.needs_tombstone));
        let replica_wait = self.replica_wait(to.ttl);
        let (reply, acknowledged) =
            self.run_with_replica_wait(&scripts::TRANSFER, &call, slot, replica_wait).await?;
        match replies::parse_acquire_reply(&reply) {
            Some(replies::AcquireScriptReply::AlreadyGranted(token)) => {
                acknowledged.map_err(|e| self.server.translate_error(&e).mark_request_applied())?;
                self.observe_token(token.get());
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            Some(replies::AcquireScriptReply::Reply(AcquireReply::Busy)) => Ok(AcquireReply::Busy),
            _ => Err(self.server.unexpected_reply_error("a transfer")),
        }
    }

    async fn release(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        tombstone: bool,
        cooldown: Option<Duration>,
    ) -> Result<ReleaseReply> {
        let token = token.map_or(0, Token::get);
        self.observe_token(token);
        let (mut call, slot) = self.build_call(&scripts::RELEASE, waiter);
        call.arg(&self.channel_prefix).arg(token).arg(u8::from(tombstone));
        if let Some(cooldown) = cooldown {
            call.arg(whole_millis(cooldown).max(1));
        }
        let reply = self.run(&scripts::RELEASE, &call, slot).await?;
        replies::unreached_waiters(&reply).for_each(|owner| self.subscription.wake(owner));
        replies::parse_release_reply(&reply)
            .ok_or_else(|| self.server.unexpected_reply_error("a release"))
    }

    async fn renew(&self, leases: &[Renewal]) -> Vec<Result<RenewReply>> {
        let mut batch = self.new_batch(leases.len());
        for Renewal { waiter, token, ttl, .. } in leases {
            self.observe_token(token.get());
            let keys = self.prefix.keys(&waiter.name);
            let is_exclusive = waiter.limit == 1;
            let mut call = scripts::RENEW.call(if is_exclusive { 2 } else { 3 });
            call.arg(&keys.lock).arg(keys.record());
            if !is_exclusive {
                call.arg(keys.leases());
            }
            call.arg(owner_value::owner_value(waiter, self.client))
                .arg(whole_millis(*ttl))
                .arg(token.get());
            self.add_to_batch(&mut batch, call, keys.slot);
        }
        // A fixed number of replicas must have the renewal too, or a new primary would end the lease
        // early. `auto` accepts that risk, so that a frozen replica costs no held lease.
        let shortest = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
        let must_wait =
            self.replicas != Replicas::Auto && leases.iter().any(|it| !it.is_confirmation);
        let replica_wait = self.replica_wait(shortest).filter(|_| must_wait);
        let replies = self.run_all(&scripts::RENEW, &batch, replica_wait).await;
        let renewed = |reply: Result<Value, RequestError>| match reply {
            Ok(value) => replies::parse_renew_reply(&value)
                .ok_or_else(|| self.server.unexpected_reply_error("a renewal")),
            Err(error) => Err(self.translate_write_error(&error)),
        };
        replies.into_iter().map(renewed).collect()
    }

    async fn force_release(&self, name: &Name) -> Result<bool> {
        // Retry once, because the lock may change hands between the read and the release.
        for _ in 0..2 {
            let values = self.holder_values(name).await?;
            if values.is_empty() {
                return Ok(false);
            }
            let keys = self.prefix.keys(name);
            let mut batch = self.new_batch(values.len());
            for value in values {
                let mut call = scripts::FORCE_RELEASE.call(4);
                call.arg(&keys.lock).arg(keys.queue()).arg(keys.record()).arg(keys.leases());
                call.arg(value).arg(&self.channel_prefix);
                self.add_to_batch(&mut batch, call, keys.slot);
            }
            let mut has_released = false;
            for result in self.run_all(&scripts::FORCE_RELEASE, &batch, None).await {
                match result.map_err(|error| self.server.translate_error(&error))? {
                    Value::Int(released) => has_released |= released == 1,
                    _ => return Err(self.server.unexpected_reply_error("a forced release")),
                }
            }
            if has_released {
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile; nothing was released, so inspect it and retry",
        ))
    }

    /// Closes the request connections, but not the subscription.
    fn close(&self) {
        match &self.route {
            Route::Single(manager) => manager.close(),
            Route::Cluster(cluster) => cluster.close(),
        }
    }

    /// Starts a script call with the lock's keys and the waiter's owner value. Returns the call and
    /// its cluster slot.
    fn build_call(&self, script: &Script, waiter: &LockRequest) -> (Cmd, u16) {
        let keys = self.prefix.keys(&waiter.name);
        let mut call = script.call(4);
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(keys.leases())
            .arg(owner_value::owner_value(waiter, self.client));
        (call, keys.slot)
    }

    /// Updates `highest_token` if `token` is higher. All names continue from that token, so this
    /// ignores a damaged one that would leave them no room to rise. A clock reaches half of the
    /// limit in the year 2112.
    fn observe_token(&self, token: u64) {
        if token < Token::LIMIT / 2 {
            self.highest_token.fetch_max(token, Ordering::Relaxed);
        }
    }

    /// Returns the WAIT settings for a grant with this ttl, or `None` if no replicas are required.
    /// WAIT times out long before the request, so fencelock can still undo an unacknowledged grant.
    fn replica_wait(&self, ttl: Duration) -> Option<ReplicaWait> {
        (self.replicas != Replicas::NONE).then(|| ReplicaWait {
            replicas: self.replicas,
            timeout_ms: whole_millis(
                PollSchedule::FAST.request_timeout(ttl, self.request_timeout) * 2 / 5,
            )
            .max(1),
        })
    }

    async fn run(&self, script: &Script, call: &Cmd, slot: u16) -> Result<Value> {
        Ok(self.run_with_replica_wait(script, call, slot, None).await?.0)
    }

    /// Runs one call, and waits for the replicas if `replica_wait` is set.
    async fn run_with_replica_wait(
        &self,
        script: &Script,
        call: &Cmd,
        slot: u16,
        replica_wait: Option<ReplicaWait>,
    ) -> Result<ScriptReply> {
        let runner = ScriptRunner { script, replica_wait };
        let reply = match &self.route {
            Route::Single(manager) => runner.run(manager, call, false).await,
            // Boxed, so that the futures for a single server stay small.
            Route::Cluster(cluster) => Box::pin(cluster.run(slot, runner, call)).await,
        };
        reply.map_err(|error| self.translate_write_error(&error))
    }

    fn translate_write_error(&self, error: &RequestError) -> Error {
        // A token shows that the server was once a primary. If it is a replica now, the cause is a
        // failover, not a wrong URL.
        if error.is_rejected_by_replica() && self.highest_token.load(Ordering::Relaxed) > 0 {
            self.server.primary_demoted_error()
        } else {
            self.server.translate_error(error)
        }
    }

    fn new_batch(&self, size: usize) -> Batch {
        Batch { calls: Pipeline::with_capacity(size), slots: Vec::new() }
    }

    fn add_to_batch(&self, batch: &mut Batch, call: Cmd, slot: u16) {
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
        replica_wait: Option<ReplicaWait>,
    ) -> Vec<Result<Value, RequestError>> {
        let runner = ScriptRunner { script, replica_wait };
        match &self.route {
            Route::Single(manager) => runner.run_all(manager, &batch.calls).await,
            Route::Cluster(cluster) => {
                Box::pin(cluster.run_all(&batch.slots, runner, &batch.calls)).await
            }
        }
    }
}

fn whole_millis(span: Duration) -> u64 {
    // The cast can't overflow, because validated durations are at most 24 h.
    span.as_millis() as u64
}
