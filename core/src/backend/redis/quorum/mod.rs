//! One lock on 3 or 5 independent Redis servers (experimental).
//!
//! Each server has a queue and gives one *vote*. The waiter with the votes of a majority holds the
//! lock. Each owner id begins with a *ticket*: the time at which the waiter began to wait. So all
//! servers queue in the same order. A waiter that hasn't won yields its votes to any waiter with an
//! older ticket. This resolves a split vote in one more round trip.
//!
//! `ballot/` has the rules for clients, and `lua/quorum_*.lua` the rules for servers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};

use self::ballot::{Ballot, NodeReply, NodeRequest};
use self::ballot_task::BallotTask;
use self::clock::QuorumClock;
use self::node::{Node, NodeListener, ServiceState};
use super::error::ServerName;
use super::keys::Prefix;
use super::topology::deployment::Deployment;
use super::topology::endpoint::Endpoint;
use super::transport::connector::Connector;
use super::transport::manager::ConnectionManager;
use super::transport::subscription::Subscription;
use super::transport::tls::Tls;
use super::{RedisInner, Route};
use crate::backend::{Backend, EventSink, ReplyFuture};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, Queued, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::protocol::timing::{PollSchedule, Validity};
use crate::runtime::clock::{Instant, with_timeout};
use crate::token::Token;

mod ballot;
mod ballot_task;
mod clock;
mod inspect;
mod node;

/// The time that a client may take to put all servers of a new quorum in service.
const INITIALIZATION_WINDOW: Duration = Duration::from_secs(5);

/// A quorum of Redis servers.
pub(crate) struct Quorum {
    inner: Arc<QuorumInner>,
}

/// The servers of a [`Quorum`], and this client's ballots.
struct QuorumInner {
    nodes: Vec<Node>,
    /// The name of the quorum in error messages.
    name: ServerName,
    clock: QuorumClock,
    events: Arc<dyn EventSink>,
    longest_ttl: Duration,
    request_timeout: Duration,
    tasks: Mutex<HashMap<OwnerId, Arc<BallotTask>>>,
}

impl Quorum {
    /// Validates the settings, connects, and reads each server's service state.
    pub(crate) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let quorum = Self::new(target, settings, events)?;
        // Time out before the caller does, so that the error can name the servers that failed.
        quorum.inner.handshake(settings.connect_timeout * 4 / 5).await?;
        Ok(quorum)
    }

    /// Validates the settings and creates the backend without connecting.
    pub(crate) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let prefix = Prefix::new(&settings.prefix)?;
        let deployment = Deployment::parse(target)?;
        let tls = Tls::from_deployment_if_enabled(&deployment, &settings.tls)?;
        let name = ServerName::new(&deployment);
        let connector = Connector::new(deployment.settings.clone(), tls, settings.connect_timeout);
        let client = ClientId::random();
        let inner = Arc::new_cyclic(|quorum| {
            let new_node = |(node, address)| {
                let server = ServerName::for_quorum_node(&address);
                let endpoint = Endpoint::Fixed(address);
                let listener = Arc::new(NodeListener { quorum: quorum.clone(), node });
                let subscription = Subscription::new(
                    endpoint.clone(),
                    connector.clone(),
                    server.clone(),
                    prefix.channel(client),
                    listener,
                );
                Node::new(RedisInner {
                    server,
                    prefix: prefix.clone(),
                    channel_prefix: prefix.channel_prefix(),
                    client,
                    route: Route::Single(ConnectionManager::new(endpoint, connector.clone())),
                    subscription,
                    replicas: 0,
                    request_timeout: settings.request_timeout,
                    highest_token: Default::default(),
                })
            };
            let nodes: Vec<_> =
                deployment.addresses.into_iter().enumerate().map(new_node).collect();
            QuorumInner {
                name,
                clock: QuorumClock::new(nodes.len()),
                nodes,
                events,
                longest_ttl: settings.longest_ttl,
                request_timeout: settings.request_timeout,
                tasks: Mutex::default(),
            }
        });
        Ok(Quorum { inner })
    }
}

impl Backend for Quorum {
    /// Creates an owner id that begins with the current quorum time (the ticket), so that all
    /// servers queue the waiters in the same order.
    fn new_owner_id(&self) -> OwnerId {
        self.inner.clock.time_at(Instant::now()).map_or_else(OwnerId::random, OwnerId::with_ticket)
    }

    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let (quorum, waiter) = (self.inner.clone(), waiter.clone());
        Box::pin(async move { quorum.acquire(waiter, mode).await })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        let (quorum, waiter) = (self.inner.clone(), waiter.clone());
        Box::pin(async move { quorum.release(&waiter, token, tombstone, None).await })
    }

    fn release_with_cooldown(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        tombstone: bool,
        cooldown: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let (quorum, waiter) = (self.inner.clone(), waiter.clone());
        Box::pin(
            async move { quorum.release(&waiter, Some(token), tombstone, Some(cooldown)).await },
        )
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let quorum = self.inner.clone();
        Box::pin(async move { Ok(quorum.renew(leases.into()).await) })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let (quorum, name) = (self.inner.clone(), name.clone());
        Box::pin(async move { quorum.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let quorum = self.inner.clone();
        Box::pin(async move { quorum.list().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let (quorum, name) = (self.inner.clone(), name.clone());
        Box::pin(async move { quorum.force_release(&name).await })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let quorum = self.inner.clone();
        Box::pin(async move { quorum.guarantees().await })
    }

    fn eviction_risk(&self) -> ReplyFuture<Option<Guarantee>> {
        let quorum = self.inner.clone();
        Box::pin(async move { quorum.eviction_risk().await })
    }

    fn close(&self) -> ReplyFuture<()> {
        for node in &self.inner.nodes {
            node.redis.subscription.close();
            node.redis.close();
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

impl QuorumInner {
    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Returns the number of servers that can fail while a majority remains.
    fn max_failed_nodes(&self) -> usize {
        self.nodes.len() - self.majority()
    }

    async fn handshake(&self, limit: Duration) -> Result<()> {
        let deadline = Instant::now().plus(limit);
        let checks = self.nodes.iter().enumerate().map(|(index, node)| async move {
            node.redis.handshake().await?;
            let sent = Instant::now();
            let (state, time) = node.run_status_script("read", self.longest_ttl).await?;
            self.clock.record_server_time(index, time, sent, Instant::now());
            Ok::<_, Error>(state)
        });
        let mut checks: FuturesUnordered<_> =
            checks.enumerate().map(|(node, check)| async move { (node, check.await) }).collect();
        let mut states = vec![None; self.nodes.len()];
        let mut errors = vec![None; self.nodes.len()];
        loop {
            match with_timeout(Instant::now().until(deadline), checks.next()).await {
                Some(Some((node, Ok(state)))) => states[node] = Some(state),
                Some(Some((node, Err(error)))) => {
                    errors[node] = Some((error.kind(), error.to_string()));
                }
                Some(None) | None => break,
            }
            // Initializing a new quorum needs a reply from every server. If the quorum is already
            // initialized, a majority is enough.
            let replied = states.iter().flatten();
            if replied.clone().count() >= self.majority()
                && replied.clone().any(is_past_initialization)
            {
                break;
            }
        }
        let replied: Vec<_> = states.iter().flatten().collect();
        if replied.len() < self.majority() {
            return Err(self.no_majority_error(&errors));
        }
        if self.clock.nodes_in_sync().len() < self.majority() {
            return Err(Error::unavailable(format!(
                "the clocks of {} are more than 1 s apart; votes expire by these clocks",
                self.name
            )));
        }
        if replied.len() == self.nodes.len()
            && replied.iter().all(|state| **state == ServiceState::Uninitialized)
        {
            let requests = self.nodes.iter().map(|node| node.run_status_script("in", self.longest_ttl));
join_all(requests).await;
        } else if replied.iter().any(|state| **state == ServiceState::Uninitialized)
            && replied.iter().any(|state| {
                matches!(state, ServiceState::InServiceFor(age) if *age < INITIALIZATION_WINDOW)
            })
        {
            // Another client is putting the servers in service right now.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    async fn acquire(
        self: &Arc<Self>,
        waiter: Arc<LockRequest>,
        mode: AcquireMode,
    ) -> Result<AcquireReply> {
        let owner = waiter.owner;
        let limit = self.waiter_request_timeout(&waiter);
        let existing = self.tasks().get(&owner).cloned();
        let task = match existing {
            Some(task) => task,
            None => {
                // An owner id that was created before the quorum clock was known has no valid
                // ticket (the timestamp that orders the queue). `Gone` makes the waiter start over
                // with a new owner id.
                let now = Instant::now();
                let skew = self.clock.time_at(now).map(|time| owner.ticket().abs_diff(time));
                if skew.is_none_or(|skew| u128::from(skew) > clock::MAX_CLOCK_SKEW.as_micros()) {
                    return Ok(AcquireReply::Gone);
                }
                let jitter = owner.jitter(PollSchedule::FAST.poll_interval(waiter.ttl) / 10);
                let (nodes, is_try) = (self.nodes.len(), mode == AcquireMode::Try);
                let ballot = Ballot::new(nodes, waiter.ttl, jitter, is_try, now);
                let task = Arc::new(BallotTask::new(waiter.clone(), ballot, nodes));
                self.tasks().insert(owner, task.clone());
                task
            }
        };
        task.ensure_running(self);
        // Time out before the caller does, so that the error can name the servers that failed.
        let reply = task.wait_for_result(self, limit * 4 / 5).await;
        if matches!(reply, Ok(AcquireReply::Busy)) {
            // Removes the queue entries of the failed `try_acquire`. An entry on a silent server
            // expires by itself.
            let _ = self.release(&waiter, None, false, None).await;
        }
        reply
    }

    async fn release(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
        cooldown: Option<Duration>,
    ) -> Result<ReleaseReply> {
        let task = self.tasks().remove(&waiter.owner);
        let nodes_to_release = match task {
            Some(task) => task.stop(),
            // This is a retry: the first release call removed the ballot, and then failed to reach
            // a majority. Send the release to all nodes.
            None => (0..self.nodes.len()).map(|node| (node, tombstone)).collect(),
        };
        let mut pending = self.nodes.len();
        let releases = nodes_to_release.into_iter().map(|(node, has_unanswered_request)| {
            let (quorum, waiter) = (self.clone(), waiter.clone());
            async move {
                quorum.nodes[node].release(&waiter, token, has_unanswered_request, cooldown).await
            }
        });
        let mut releases: FuturesUnordered<_> = releases.collect();
        let (mut replies, mut released, mut last_error) = (0, 0, None);
        while let Some(reply) = releases.next().await {
            match reply {
                Ok(is_released) => {
                    pending -= 1;
                    replies += 1;
                    released += usize::from(is_released);
                }
                Err(error) => last_error = Some(error),
            }
            if replies >= self.majority() {
                finish_in_background(releases);
                let is_released = released + pending >= self.majority();
                return Ok(if is_released { ReleaseReply::Released } else { ReleaseReply::Lost });
            }
        }
        match last_error {
            // The waiter contacted fewer than a majority of the nodes, so it can't hold the lock.
            None => Ok(ReleaseReply::Lost),
            Some(error) => Err(error),
        }
    }

    async fn renew(self: &Arc<Self>, leases: Arc<[Renewal]>) -> Vec<Result<RenewReply>> {
        let renewals = (0..self.nodes.len()).map(|node| {
            let (quorum, leases) = (self.clone(), leases.clone());
            async move { quorum.renew_on_node(node, &leases).await }
        });
        let mut renewals: FuturesUnordered<_> = renewals.collect();
        let mut votes = vec![RenewalTally::default(); leases.len()];
        let (mut replies, mut deadline) = (0, Instant::NEVER);
        while let Some(Some(results)) =
            with_timeout(Instant::now().until(deadline), renewals.next()).await
        {
            for (votes, result) in votes.iter_mut().zip(results) {
                votes.add(result);
            }
            let is_decided = |votes: &RenewalTally| {
                votes.renewed >= self.majority() || votes.lost > self.max_failed_nodes()
            };
            if votes.iter().all(is_decided) {
                break;
            }
            replies += 1;
            if replies == self.majority() {
                // A majority has replied, but some renewals still need the remaining servers, which
                // may be down. Limit the wait, so that it doesn't delay the results for the other
                // leases.
                deadline = Instant::now().plus(self.request_timeout / 4);
            }
        }
        finish_in_background(renewals);
        let to_reply = |votes: RenewalTally| match votes.until {
            Some(until) if votes.renewed >= self.majority() => {
                Ok(RenewReply::Renewed(Validity::Until(until)))
            }
            _ if votes.lost > self.max_failed_nodes() => Ok(RenewReply::Lost),
            _ => Err(Error::unavailable(format!(
                "fewer than {} servers of {} replied",
                self.majority(),
                self.name
            ))),
        };
        votes.into_iter().map(to_reply).collect()
    }

    /// Renews the leases on one node. Each result says if the node still votes for the lease, and
    /// gives the lease's new deadline. A failed request yields `None`.
    async fn renew_on_node(
        self: &Arc<Self>,
        node: usize,
        leases: &[Renewal],
    ) -> Vec<Option<(bool, Option<Instant>)>> {
        let sent = Instant::now();
        let results = self.nodes[node].renew(leases).await;
        let received = Instant::now();
        let to_reply = |(lease, result): (&Renewal, Result<(bool, clock::Micros)>)| {
            let (has_vote, time) = result.ok()?;
            let has_vote = has_vote && self.clock.record_server_time(node, time, sent, received);
            let renewed =
                |ballot: &mut Ballot, now| ballot.on_renewal(node, has_vote, sent, lease.ttl, now);
            let until = self.update_ballot(Some(lease.waiter.owner), renewed).flatten();
            Some((has_vote, until))
        };
        leases.iter().zip(results).map(to_reply).collect()
    }

    /// Sends a ballot's request to one node, and logs if the node becomes unreachable or recovers.
    async fn send(
        self: &Arc<Self>,
        index: usize,
        waiter: &LockRequest,
        request: NodeRequest,
    ) -> Result<NodeReply> {
        let reply = self.send_with_timeout(index, waiter, request).await;
        self.nodes[index].log_reachability(&reply);
        reply
    }

    /// Sends a request to one node. Takes the node out of service if the reply shows that its clock
    /// is more than `MAX_CLOCK_SKEW` ahead.
    async fn send_with_timeout(
        self: &Arc<Self>,
        index: usize,
        waiter: &LockRequest,
        request: NodeRequest,
    ) -> Result<NodeReply> {
        let (node, limit) = (&self.nodes[index], waiter.ttl.min(self.request_timeout));
        let sent = Instant::now();
        let mut in_flight = std::pin::pin!(node.send(waiter, request, self.longest_ttl));
        let silence_limit = PollSchedule::FAST.poll_interval(waiter.ttl) / 4;
        let mut reply = with_timeout(silence_limit, in_flight.as_mut()).await;
        if reply.is_none() {
            node.set_silent(true);
            reply = with_timeout(limit.saturating_sub(silence_limit), in_flight).await;
        }
        let Some(reply) = reply else {
            return Err(node.redis.server.unavailable("does not reply"));
        };
        if node.set_silent(false) {
            self.update_all_ballots(|ballot, now| ballot.poll_node_now(index, now));
        }
        let (reply, time) = reply?;
        if time.is_none_or(|time| self.clock.record_server_time(index, time, sent, Instant::now()))
        {
            return Ok(reply);
        }
        tracing::warn!(
            server = %node.redis.server,
            "its clock is ahead of the others; it gives no votes for a while"
        );
        node.run_status_script("out", self.longest_ttl).await?;
        Ok(NodeReply::OutOfService)
    }

    fn may_send(&self, node: usize, waiter: &LockRequest, now: Instant) -> bool {
        self.nodes[node].may_send(now, PollSchedule::FAST.poll_interval(waiter.ttl))
    }

    fn waiter_request_timeout(&self, waiter: &LockRequest) -> Duration {
        PollSchedule::FAST.request_timeout(waiter.ttl, self.request_timeout)
    }

    /// Subscribes to this client's channel on every server. A server publishes there when it grants
    /// a vote or wants one back.
    fn subscribe(&self) {
        self.nodes.iter().for_each(|node| node.redis.subscription.start());
    }

    /// Returns the reply for a queued waiter. The ballot's task polls the nodes and reports each
    /// change as an event, so the waiter itself rarely polls.
    fn queued_reply(&self) -> Queued {
        Queued { remaining: None, min_token: u64::MAX, first: false, foreign: false }
    }

    /// Applies `change` to the ballot of the waiter with this owner id, if that ballot exists.
    fn update_ballot<T>(
        self: &Arc<Self>,
        owner: Option<OwnerId>,
        change: impl FnOnce(&mut Ballot, Instant) -> T,
    ) -> Option<T> {
        let task = self.tasks().get(&owner?).cloned()?;
        let output = task.update(self, change);
        task.ensure_running(self);
        Some(output)
    }

    fn update_all_ballots(self: &Arc<Self>, change: impl Fn(&mut Ballot, Instant)) {
        let owners: Vec<_> = self.tasks().keys().copied().collect();
        for owner in owners {
            self.update_ballot(Some(owner), &change);
        }
    }

    /// Builds the error for a request that didn't reach a majority, from the errors of the nodes.
    fn no_majority_error(&self, errors: &[Option<(ErrorKind, String)>]) -> Error {
        let failures = errors.iter().flatten();
        if let Some(failure) = failures.clone().find(|(kind, _)| *kind != ErrorKind::Unavailable) {
            return ballot_task::rebuild_error(failure);
        }
        let mut texts: Vec<&str> = failures.map(|(_, text)| text.as_str()).collect();
        if texts.is_empty() {
            texts.push("no reply");
        }
        Error::unavailable(format!(
            "fewer than {} servers of {} give votes: {}",
            self.majority(),
            self.name,
            texts.join("; ")
        ))
    }

    fn tasks(&self) -> MutexGuard<'_, HashMap<OwnerId, Arc<BallotTask>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The nodes' replies to one lease's renewal, counted by outcome.
#[derive(Clone, Copy, Default)]
struct RenewalTally {
    renewed: usize,
    lost: usize,
    until: Option<Instant>,
}

impl RenewalTally {
    fn add(&mut self, result: Option<(bool, Option<Instant>)>) {
        match result {
            Some((true, until @ Some(_))) => {
                self.renewed += 1;
                self.until = self.until.max(until);
            }
            Some((false, _)) => self.lost += 1,
            // The request failed, or the renewed vote didn't extend the lease. The outcome then
            // depends on the other nodes.
            Some((true, None)) | None => {}
        }
    }
}

/// Returns true if the server has been in service for at least `INITIALIZATION_WINDOW`.
fn is_past_initialization(state: &ServiceState) -> bool {
    matches!(state, ServiceState::InServiceFor(age) if *age >= INITIALIZATION_WINDOW)
}

/// Lets the remaining requests finish in a background task, and discards their replies.
fn finish_in_background<T: Send + 'static>(
    mut requests: impl Stream<Item = T> + Send + Unpin + 'static,
) {
    tokio::spawn(async move { while requests.next().await.is_some() {} });
}
