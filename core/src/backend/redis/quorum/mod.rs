//! One lock on 3 or 5 independent Redis servers (experimental).
//!
//! Each server has a queue and gives one *vote*. The waiter with the votes of a majority holds
//! the lock. Each owner id begins with a *ticket*: the time at which the waiter began to wait.
//! So all servers queue in the same order. A waiter that hasn't won gives its votes back to an
//! earlier one. So split votes end after one more round trip.
//!
//! `place.rs` has the rules for clients, and `lua/quorum_*.lua` the rules for servers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};

use self::ballot::{Answer, Ask, Place};
use self::ballot_task::Contest;
use self::clock::Clock;
use self::node::{Ear, Node, Service};
use super::error::Server;
use super::keys::Prefix;
use super::topology::deployment::Deployment;
use super::topology::endpoint::Endpoint;
use super::transport::dialer::Dialer;
use super::transport::manager::Link;
use super::transport::subscription::Subscription;
use super::transport::tls::Tls;
use super::{Route, Shared};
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

/// The age below which a mark is new: another client is setting up the same new deployment.
const YOUNG: Duration = Duration::from_secs(5);

/// A quorum of Redis servers.
pub(crate) struct Quorum {
    nodes: Arc<Nodes>,
}

/// The servers, and this client's places on them.
struct Nodes {
    nodes: Vec<Node>,
    /// The name of the quorum in error messages.
    name: Server,
    clock: Clock,
    events: Arc<dyn EventSink>,
    longest_ttl: Duration,
    request_timeout: Duration,
    contests: Mutex<HashMap<OwnerId, Arc<Contest>>>,
}

impl Quorum {
    /// Checks the settings, then asks all servers for their service state.
    pub(crate) async fn connect(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let quorum = Self::new(target, settings, events)?;
        // This is less than the connect timeout, so that the error can name the servers.
        quorum.nodes.handshake(settings.connect_timeout * 4 / 5).await?;
        Ok(quorum)
    }

    /// Checks the settings without any I/O.
    pub(crate) fn new(
        target: &BackendUrl,
        settings: &Settings,
        events: Arc<dyn EventSink>,
    ) -> Result<Self> {
        let prefix = Prefix::new(&settings.prefix)?;
        let deployment = Deployment::parse(target)?;
        let tls = Tls::of(&deployment, &settings.tls)?;
        let name = Server::new(&deployment);
        let dialer = Dialer::new(deployment.settings.clone(), tls, settings.connect_timeout);
        let client = ClientId::random();
        let nodes = Arc::new_cyclic(|nodes| {
            let server = |(node, address)| {
                let server = Server::of_quorum(&address);
                let endpoint = Endpoint::Fixed(address);
                let ear = Arc::new(Ear { nodes: nodes.clone(), node });
                let subscription = Subscription::new(
                    endpoint.clone(),
                    dialer.clone(),
                    server.clone(),
                    prefix.channel(client),
                    ear,
                );
                Node::new(Shared {
                    server,
                    prefix: prefix.clone(),
                    channels: prefix.channels(),
                    client,
                    route: Route::One(Link::new(endpoint, dialer.clone())),
                    subscription,
                    replicas: 0,
                    request_timeout: settings.request_timeout,
                    highest_token: Default::default(),
                })
            };
            let nodes: Vec<_> = deployment.addresses.into_iter().enumerate().map(server).collect();
            Nodes {
                name,
                clock: Clock::new(nodes.len()),
                nodes,
                events,
                longest_ttl: settings.longest_ttl,
                request_timeout: settings.request_timeout,
                contests: Mutex::default(),
            }
        });
        Ok(Quorum { nodes })
    }
}

impl Backend for Quorum {
    /// Creates an owner id that begins with the ticket, so that all servers see the same order.
    fn new_owner_id(&self) -> OwnerId {
        self.nodes.clock.at(Instant::now()).map_or_else(OwnerId::random, OwnerId::with_ticket)
    }

    fn acquire(&self, waiter: &Arc<LockRequest>, mode: AcquireMode) -> ReplyFuture<AcquireReply> {
        let (nodes, waiter) = (self.nodes.clone(), waiter.clone());
        Box::pin(async move { nodes.acquire(waiter, mode).await })
    }

    fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
    ) -> ReplyFuture<ReleaseReply> {
        let (nodes, waiter) = (self.nodes.clone(), waiter.clone());
        Box::pin(async move { nodes.release(&waiter, token, tombstone, None).await })
    }

    fn release_after(
        &self,
        waiter: &Arc<LockRequest>,
        token: Token,
        tombstone: bool,
        left: Duration,
    ) -> ReplyFuture<ReleaseReply> {
        let (nodes, waiter) = (self.nodes.clone(), waiter.clone());
        Box::pin(async move { nodes.release(&waiter, Some(token), tombstone, Some(left)).await })
    }

    fn renew(&self, leases: Vec<Renewal>) -> ReplyFuture<Vec<Result<RenewReply>>> {
        let nodes = self.nodes.clone();
        Box::pin(async move { Ok(nodes.renew(leases.into()).await) })
    }

    fn inspect(&self, name: &Name) -> ReplyFuture<LockInfo> {
        let (nodes, name) = (self.nodes.clone(), name.clone());
        Box::pin(async move { nodes.inspect(&name).await })
    }

    fn list(&self) -> ReplyFuture<Vec<LockInfo>> {
        let nodes = self.nodes.clone();
        Box::pin(async move { nodes.list().await })
    }

    fn force_release(&self, name: &Name) -> ReplyFuture<bool> {
        let (nodes, name) = (self.nodes.clone(), name.clone());
        Box::pin(async move { nodes.force_release(&name).await })
    }

    fn guarantees(&self) -> ReplyFuture<Vec<Guarantee>> {
        let nodes = self.nodes.clone();
        Box::pin(async move { nodes.guarantees().await })
    }

    fn eviction_risk(&self) -> ReplyFuture<Option<Guarantee>> {
        let nodes = self.nodes.clone();
        Box::pin(async move { nodes.eviction_risk().await })
    }

    fn close(&self) -> ReplyFuture<()> {
        for node in &self.nodes.nodes {
            node.server.subscription.end();
            node.server.end();
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Nodes {
    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Returns the number of servers that may fail.
    fn minority(&self) -> usize {
        self.nodes.len() - self.majority()
    }

    async fn handshake(&self, limit: Duration) -> Result<()> {
        let end = Instant::now().plus(limit);
        let greetings = self.nodes.iter().enumerate().map(|(number, node)| async move {
            node.server.handshake().await?;
            let sent = Instant::now();
            let (service, time) = node.mark("look", self.longest_ttl).await?;
            self.clock.says(number, time, sent, Instant::now());
            Ok::<_, Error>(service)
        });
        let mut greetings: FuturesUnordered<_> = greetings
            .enumerate()
            .map(|(node, greeting)| async move { (node, greeting.await) })
            .collect();
        let mut services = vec![None; self.nodes.len()];
        let mut errors = vec![None; self.nodes.len()];
        loop {
            match with_timeout(Instant::now().until(end), greetings.next()).await {
                Some(Some((node, Ok(service)))) => services[node] = Some(service),
                Some(Some((node, Err(error)))) => {
                    errors[node] = Some((error.kind(), error.to_string()));
                }
                Some(None) | None => break,
            }
            // A silent server matters only for a new deployment.
            let known = services.iter().flatten();
            if known.clone().count() >= self.majority() && known.clone().any(is_in_service) {
                break;
            }
        }
        let known: Vec<_> = services.iter().flatten().collect();
        if known.len() < self.majority() {
            return Err(self.out_of_reach(&errors));
        }
        if self.clock.agreeing().len() < self.majority() {
            return Err(Error::unavailable(format!(
                "the clocks of {} are more than 1 s apart; votes end by them",
                self.name
            )));
        }
        if known.len() == self.nodes.len()
            && known.iter().all(|service| **service == Service::Never)
        {
            join_all(self.nodes.iter().map(|node| node.mark("in", self.longest_ttl))).await;
        } else if known.iter().any(|service| **service == Service::Never)
            && known.iter().any(|service| matches!(service, Service::Since(age) if *age < YOUNG))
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
        let limit = self.request_limit(&waiter);
        let known = self.contests().get(&owner).cloned();
        let contest = match known {
            Some(contest) => contest,
            None => {
                // An owner id from before the first answer has a ticket that is far from the
                // servers' time.
                let now = Instant::now();
                let ahead = self.clock.at(now).map(|time| owner.ticket().abs_diff(time));
                if ahead.is_none_or(|ahead| u128::from(ahead) > clock::TOLERANCE.as_micros()) {
                    return Ok(AcquireReply::Gone);
                }
                let jitter = owner.jitter(PollSchedule::FAST.poll_interval(waiter.ttl) / 10);
                let (nodes, is_try) = (self.nodes.len(), mode == AcquireMode::Try);
                let place = Place::new(nodes, waiter.ttl, jitter, is_try, now);
                let contest = Arc::new(Contest::new(waiter.clone(), place, nodes));
                self.contests().insert(owner, contest.clone());
                contest
            }
        };
        contest.ensure_driven(self);
        // This is less than the limit of the request, so that the error can name the servers.
        let look = contest.look(self, limit * 4 / 5).await;
        if matches!(look, Ok(AcquireReply::Busy)) {
            // A failed try leaves no place behind. An entry on a silent server expires by itself.
            let _ = self.release(&waiter, None, false, None).await;
        }
        look
    }

    async fn release(
        self: &Arc<Self>,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        tombstone: bool,
        rest: Option<Duration>,
    ) -> Result<ReleaseReply> {
        let contest = self.contests().remove(&waiter.owner);
        let traces = match contest {
            Some(contest) => contest.end(),
            // An earlier release removed the contest, but got no answer from a majority.
            None => (0..self.nodes.len()).map(|node| (node, tombstone)).collect(),
        };
        let mut open = self.nodes.len();
        let releases = traces.into_iter().map(|(node, may_arrive)| {
            let (nodes, waiter) = (self.clone(), waiter.clone());
            async move { nodes.nodes[node].release(&waiter, token, may_arrive, rest).await }
        });
        let mut releases: FuturesUnordered<_> = releases.collect();
        let (mut answers, mut released, mut trouble) = (0, 0, None);
        while let Some(answer) = releases.next().await {
            match answer {
                Ok(is_released) => {
                    open -= 1;
                    answers += 1;
                    released += usize::from(is_released);
                }
                Err(error) => trouble = Some(error),
            }
            if answers >= self.majority() {
                finish(releases);
                let is_released = released + open >= self.majority();
                return Ok(if is_released { ReleaseReply::Released } else { ReleaseReply::Lost });
            }
        }
        match trouble {
            // No majority ever knew this waiter.
            None => Ok(ReleaseReply::Lost),
            Some(error) => Err(error),
        }
    }

    async fn renew(self: &Arc<Self>, leases: Arc<[Renewal]>) -> Vec<Result<RenewReply>> {
        let renewals = (0..self.nodes.len()).map(|node| {
            let (nodes, leases) = (self.clone(), leases.clone());
            async move { nodes.renew_at(node, &leases).await }
        });
        let mut renewals: FuturesUnordered<_> = renewals.collect();
        let mut votes = vec![Votes::default(); leases.len()];
        let (mut answers, mut end) = (0, Instant::NEVER);
        while let Some(Some(results)) =
            with_timeout(Instant::now().until(end), renewals.next()).await
        {
            for (votes, result) in votes.iter_mut().zip(results) {
                votes.add(result);
            }
            let is_clear =
                |votes: &Votes| votes.ours >= self.majority() || votes.others > self.minority();
            if votes.iter().all(is_clear) {
                break;
            }
            answers += 1;
            if answers == self.majority() {
                // One lease may need the vote of a silent server. The other leases must not wait
                // for it.
                end = Instant::now().plus(self.request_timeout / 4);
            }
        }
        finish(renewals);
        let judge = |votes: Votes| match votes.until {
            Some(until) if votes.ours >= self.majority() => {
                Ok(RenewReply::Renewed(Validity::Until(until)))
            }
            _ if votes.others > self.minority() => Ok(RenewReply::Lost),
            _ => Err(Error::unavailable(format!(
                "fewer than {} servers of {} answered",
                self.majority(),
                self.name
            ))),
        };
        votes.into_iter().map(judge).collect()
    }

    /// Renews the votes of one node. Returns for each lease the node's vote, and the time until
    /// which a majority votes for the lease.
    async fn renew_at(
        self: &Arc<Self>,
        node: usize,
        leases: &[Renewal],
    ) -> Vec<Option<(bool, Option<Instant>)>> {
        let sent = Instant::now();
        let results = self.nodes[node].renew(leases).await;
        let received = Instant::now();
        let judge = |(lease, result): (&Renewal, Result<(bool, clock::Micros)>)| {
            let (is_ours, time) = result.ok()?;
            let is_ours = is_ours && self.clock.says(node, time, sent, received);
            let renewed =
                |place: &mut Place, now| place.renewed(node, is_ours, sent, lease.ttl, now);
            let until = self.of(Some(lease.waiter.owner), renewed).flatten();
            Some((is_ours, until))
        };
        leases.iter().zip(results).map(judge).collect()
    }

    /// Asks one node on behalf of a place, and logs if the node goes away or comes back.
    async fn ask(
        self: &Arc<Self>,
        number: usize,
        waiter: &LockRequest,
        ask: Ask,
    ) -> Result<Answer> {
        let answer = self.answer(number, waiter, ask).await;
        self.nodes[number].note(&answer);
        answer
    }

    /// Asks one node. If the time in its answer is too far ahead, the answer gives no vote.
    async fn answer(
        self: &Arc<Self>,
        number: usize,
        waiter: &LockRequest,
        ask: Ask,
    ) -> Result<Answer> {
        let (node, limit) = (&self.nodes[number], waiter.ttl.min(self.request_timeout));
        let sent = Instant::now();
        let mut request = std::pin::pin!(node.ask(waiter, ask, self.longest_ttl));
        let patience = PollSchedule::FAST.poll_interval(waiter.ttl) / 4;
        let mut answer = with_timeout(patience, request.as_mut()).await;
        if answer.is_none() {
            node.is_silent(true);
            answer = with_timeout(limit.saturating_sub(patience), request).await;
        }
        let Some(answer) = answer else {
            return Err(node.server.server.unavailable("does not answer"));
        };
        if node.is_silent(false) {
            self.each_place(|place, now| place.changed(number, now));
        }
        let (answer, time) = answer?;
        if time.is_none_or(|time| self.clock.says(number, time, sent, Instant::now())) {
            return Ok(answer);
        }
        tracing::warn!(
            server = %node.server.server,
            "its clock is ahead of the others; it gives no votes for a while"
        );
        node.mark("out", self.longest_ttl).await?;
        Ok(Answer::Out)
    }

    fn may_ask(&self, node: usize, waiter: &LockRequest, now: Instant) -> bool {
        self.nodes[node].may_be_asked(now, PollSchedule::FAST.poll_interval(waiter.ttl))
    }

    fn request_limit(&self, waiter: &LockRequest) -> Duration {
        PollSchedule::FAST.request_limit(waiter.ttl, self.request_timeout)
    }

    /// Subscribes to the messages of the servers. A server sends one when it gives a vote or wants
    /// it back.
    fn listen(&self) {
        self.nodes.iter().for_each(|node| node.server.subscription.start());
    }

    /// Returns the state of a queued waiter. An event tells the core about each change, so the
    /// core rarely looks by itself.
    fn told_by_us(&self) -> Queued {
        Queued { remaining: None, min_token: u64::MAX, first: false, foreign: false }
    }

    /// Changes the place of this owner, if there is one.
    fn of<T>(
        self: &Arc<Self>,
        owner: Option<OwnerId>,
        change: impl FnOnce(&mut Place, Instant) -> T,
    ) -> Option<T> {
        let contest = self.contests().get(&owner?).cloned()?;
        let output = contest.change(self, change);
        contest.ensure_driven(self);
        Some(output)
    }

    fn each_place(self: &Arc<Self>, change: impl Fn(&mut Place, Instant)) {
        let owners: Vec<_> = self.contests().keys().copied().collect();
        for owner in owners {
            self.of(Some(owner), &change);
        }
    }

    /// Returns the error that explains the missing majority.
    fn out_of_reach(&self, errors: &[Option<(ErrorKind, String)>]) -> Error {
        let refusals = errors.iter().flatten();
        if let Some(refusal) = refusals.clone().find(|(kind, _)| *kind != ErrorKind::Unavailable) {
            return ballot_task::again(refusal);
        }
        let mut texts: Vec<&str> = refusals.map(|(_, text)| text.as_str()).collect();
        if texts.is_empty() {
            texts.push("no answer");
        }
        Error::unavailable(format!(
            "fewer than {} servers of {} give votes: {}",
            self.majority(),
            self.name,
            texts.join("; ")
        ))
    }

    fn contests(&self) -> MutexGuard<'_, HashMap<OwnerId, Arc<Contest>>> {
        self.contests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answers of the nodes to the renewal of one lease.
#[derive(Clone, Copy, Default)]
struct Votes {
    ours: usize,
    others: usize,
    until: Option<Instant>,
}

impl Votes {
    fn add(&mut self, result: Option<(bool, Option<Instant>)>) {
        match result {
            Some((true, until @ Some(_))) => {
                self.ours += 1;
                self.until = self.until.max(until);
            }
            Some((false, _)) => self.others += 1,
            // A vote that extends nothing must not end the wait for the other nodes.
            Some((true, None)) | None => {}
        }
    }
}

fn is_in_service(service: &Service) -> bool {
    matches!(service, Service::Since(age) if *age >= YOUNG)
}

/// Completes requests in the background if their answers are no longer needed.
fn finish<T: Send + 'static>(mut requests: impl Stream<Item = T> + Send + Unpin + 'static) {
    tokio::spawn(async move { while requests.next().await.is_some() {} });
}
