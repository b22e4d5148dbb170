//! One lock on 3 or 5 independent Redis servers (experimental).
//!
//! Each server has a queue and gives one *vote*. The waiter with the votes of a majority holds the
//! lock. Each owner id begins with a *ticket*: the time at which the waiter began to wait. So all
//! servers queue in the same order. A waiter that hasn't won yields its votes to any waiter with an
//! older ticket. This resolves a split vote in one more round trip. `PROTOCOL.md` lists all rules.
//!
//! `ballot/` has the rules for clients, and `lua/quorum_*.lua` the rules for servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};

use self::ballot::{Ballot, NodeReply, NodeRequest, Timing};
use self::ballot_task::BallotTask;
use self::clock::{QuorumClock, Sample};
use self::node::{Node, NodeListener};
use super::error::ServerName;
use super::keys::Prefix;
use super::topology::deployment::Deployment;
use super::topology::endpoint::Endpoint;
use super::transport::connector::Connector;
use super::transport::manager::ConnectionManager;
use super::transport::subscription::Subscription;
use super::{RedisInner, Route};
use crate::backend::{Backend, EventSink, ReplyFuture};
use crate::config::settings::Settings;
use crate::config::url::BackendUrl;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::LockInfo;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::protocol::messages::{
    AcquireMode, AcquireReply, LockRequest, ReleaseReply, RenewReply, Renewal,
};
use crate::protocol::owner::{ClientId, OwnerId};
use crate::protocol::timing::{PollSchedule, Validity};
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::task::spawn;
use crate::token::Token;

mod ballot;
mod ballot_task;
mod clock;
mod inspect;
mod node;
mod status;

/// The minimum time that a failed try waits for all servers to take their votes back.
const MIN_CLEANUP_WAIT: Duration = Duration::from_millis(50);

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
    /// The last run id that each server reported.
    run_ids: Mutex<Vec<Option<Vec<u8>>>>,
    events: Arc<dyn EventSink>,
    longest_ttl: Duration,
    request_timeout: Duration,
    tasks: Mutex<BTreeMap<OwnerId, Arc<BallotTask>>>,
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
        let deployment = Deployment::parse(target, settings)?;
        let name = ServerName::new(&deployment);
        let connector = Connector::new(&deployment, settings)?;
        let client = ClientId::random();
        let inner = Arc::new_cyclic(|quorum| {
            let new_node = |(node, address)| {
                let server = name.for_quorum_node(&address);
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
                run_ids: Mutex::new(vec![None; nodes.len()]),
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
        self.inner
            .clock
            .next_ticket(Instant::now())
            .map_or_else(OwnerId::random, OwnerId::with_ticket)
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
        for task in std::mem::take(&mut *self.inner.tasks()).into_values() {
            task.stop();
        }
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

    async fn acquire(
        self: &Arc<Self>,
        waiter: Arc<LockRequest>,
        mode: AcquireMode,
    ) -> Result<AcquireReply> {
        let (now, is_try) = (Instant::now(), mode == AcquireMode::Try);
        let existing = self.tasks().get(&waiter.owner).cloned();
        // An owner id from before the connect has no ticket. `Gone` makes the waiter start over.
        if existing.is_none() && !self.clock.is_ticket_of(waiter.owner.ticket(), now) {
            return Ok(AcquireReply::Gone);
        }
        let task = existing.unwrap_or_else(|| {
            let task = Arc::new(BallotTask::new(waiter.clone(), self.nodes.len(), is_try));
            self.tasks().insert(waiter.owner, task.clone());
            task
        });
        task.ensure_running(self);
        // Time out before the caller does, so that the error can name the servers that failed.
        let limit = if is_try { waiter.ttl } else { PollSchedule::FAST.poll_interval(waiter.ttl) };
        let limit = limit.min(self.request_timeout);
        let mut reply = task.wait_for_result(self, is_try, limit * 4 / 5).await;
        // After a long idle time, only these replies have corrected the quorum clock.
        if mode == AcquireMode::Enqueue
            && matches!(reply, Ok(AcquireReply::Queued(_)))
            && !self.clock.is_ticket_of(waiter.owner.ticket(), task.started_at)
        {
            reply = Ok(AcquireReply::Gone);
        }
        // After these replies, the caller drops the owner id and may not send a release.
        let has_ended = match &reply {
            Ok(reply) => matches!(reply, AcquireReply::Busy | AcquireReply::Gone),
            Err(error) => !error.is_transient(),
        };
        if has_ended {
            let mut releases = self.end_ballot(&waiter, None, false, None);
            if is_try {
                // The caller may exit next. Other modes must not wait here, because their caller
                // would retry with the same owner id after a timeout.
                let wait = now.until(Instant::now()).max(MIN_CLEANUP_WAIT).min(limit / 10);
                with_timeout(wait, releases.by_ref().count()).await;
            }
            finish_in_background(releases);
        }
        reply
    }

    /// Stops the waiter's ballot, and returns a release request for each node that needs one.
    fn end_ballot(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
        cooldown: Option<Duration>,
    ) -> FuturesUnordered<impl Future<Output = Result<bool>> + use<>> {
        let task = self.tasks().remove(&waiter.owner);
        let nodes_to_release = match task {
            Some(task) => task.stop(),
            // This is a retry: the first release call removed the ballot, and then failed to reach
            // a majority. Send the release to all nodes.
            None => (0..self.nodes.len()).map(|node| (node, tombstone)).collect(),
        };
        let release = |(node, tombstone): (usize, bool)| {
            let (quorum, waiter) = (self.clone(), waiter.clone());
            async move {
                let reply = quorum.nodes[node].release(&waiter, token, tombstone, cooldown).await;
                reply.inspect(|_| quorum.end_silence(node))
            }
        };
        nodes_to_release.into_iter().map(release).collect()
    }

    async fn release(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
        cooldown: Option<Duration>,
    ) -> Result<ReleaseReply> {
        let mut releases = self.end_ballot(waiter, token, tombstone, cooldown);
        let mut pending = self.nodes.len();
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
                "fewer than {} servers of {} confirmed the renewal",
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
        if results.iter().any(Result::is_ok) {
            self.end_silence(node);
        }
        let to_reply = |(lease, result): (&Renewal, Result<bool>)| {
            let has_vote = result.ok()?;
            let renewed =
                |ballot: &mut Ballot, now| ballot.on_renewal(node, has_vote, sent, lease.ttl, now);
            let until = self.update_ballot(Some(lease.waiter.owner), renewed).flatten();
            Some((has_vote, until))
        };
        leases.iter().zip(results).map(to_reply).collect()
    }

    /// Sends a ballot's request to one node, and tracks if the node is silent or unreachable.
    async fn send(
        self: &Arc<Self>,
        index: usize,
        waiter: &LockRequest,
        request: NodeRequest,
    ) -> Result<NodeReply> {
        let (node, sent) = (&self.nodes[index], Instant::now());
        let mut in_flight = std::pin::pin!(async {
            match request {
                NodeRequest::Raise(token) => node.raise(waiter, token).await,
                NodeRequest::Vote(request) => {
                    let vote = node.request_vote(waiter, request, self.longest_ttl).await?;
                    let clock = Sample::new(vote.time, sent, Instant::now());
                    self.record_server(index, &vote.run_id, clock).map(|()| vote.reply)
                }
            }
        });
        let limit = waiter.ttl.min(self.request_timeout);
        let silence_limit = Timing::new(waiter.ttl, waiter.owner).silence_limit();
        let mut reply = with_timeout(silence_limit, in_flight.as_mut()).await;
        if reply.is_none() {
            node.set_silent(true);
            reply = with_timeout(limit.saturating_sub(silence_limit), in_flight).await;
        }
        if reply.is_some() {
            self.end_silence(index);
        }
        let reply = reply.unwrap_or_else(|| Err(node.no_reply_error()));
        node.log_reachability(&reply);
        reply
    }

    /// Lets all ballots use a node again after any reply. The node's one vote request per poll
    /// interval isn't enough, because that request ends with its ballot.
    fn end_silence(self: &Arc<Self>, index: usize) {
        if self.nodes[index].set_silent(false) {
            self.update_all_ballots(|ballot, now| ballot.poll_node_now(index, now));
        }
    }

    /// Records a server's run id and clock. Fails if another address leads to the same server,
    /// which would then have two votes.
    fn record_server(&self, index: usize, run_id: &[u8], clock: Sample) -> Result<()> {
        let mut run_ids = self.run_ids.lock().unwrap_or_else(PoisonError::into_inner);
        run_ids[index] = None;
        if let Some(twin) = run_ids.iter().position(|other| other.as_deref() == Some(run_id)) {
            return Err(Error::invalid(format!(
                "{} and {} are the same server; a quorum needs separate servers",
                self.nodes[twin].redis.server, self.nodes[index].redis.server
            )));
        }
        run_ids[index] = Some(run_id.to_vec());
        self.clock.record(index, clock);
        Ok(())
    }

    fn may_send(&self, node: usize, waiter: &LockRequest, now: Instant) -> bool {
        self.nodes[node].may_send(now, PollSchedule::FAST.poll_interval(waiter.ttl))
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
    fn no_majority_error<'a>(&self, errors: impl IntoIterator<Item = &'a Error>) -> Error {
        let mut texts = Vec::new();
        for error in errors {
            if error.kind() != ErrorKind::Unavailable {
                return Error::new(error.kind(), error.to_string());
            }
            texts.push(error.to_string());
        }
        if texts.is_empty() {
            texts.push("no reply".to_owned());
        }
        Error::unavailable(format!(
            "fewer than {} servers of {} give votes: {}",
            self.majority(),
            self.name,
            texts.join("; ")
        ))
    }

    fn tasks(&self) -> MutexGuard<'_, BTreeMap<OwnerId, Arc<BallotTask>>> {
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

/// Lets the remaining requests finish in a background task, and discards their replies.
fn finish_in_background<T: Send + 'static>(
    mut requests: impl Stream<Item = T> + Send + Unpin + 'static,
) {
    spawn(async move { while requests.next().await.is_some() {} });
}
