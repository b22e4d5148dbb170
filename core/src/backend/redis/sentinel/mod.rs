//! Redis Sentinel: finds the sentinels of a service, and its primary.
//!
//! After a failover, the old primary accepts writes until Sentinel demotes it, about ten seconds
//! later. So a reply only counts if the sentinels have confirmed its server since
//! `PRIMARY_CACHE_TTL` before the request. fencelock queries them instead of subscribing to
//! `+switch-master`, because a client can miss that message without noticing.
//!
//! A client also connects to the announced sentinels that aren't `s_down`. Each gets a vote once it
//! has replied with its announced id, and only a majority takes that vote away.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redis::ConnectionAddr;
use tokio::sync::Notify;

use self::member::Member;
use self::view::{Views, distinct};
use crate::backend::EventSink;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::fallback::Fallback;
use crate::backend::redis::link::connector::Connector;
use crate::diagnostics::ADVICE;
use crate::diagnostics::stats::Protection;
use crate::mutex::Mutex;
use crate::protocol::replicas::Opinion;
use crate::runtime::clock::Instant;
use crate::runtime::engine::Engine;

mod member;
mod primary;
mod view;

/// The timeout for one sentinel's reply. For a lease, that wait counts as an outage.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for confirming that an open connection still leads to the primary. It is shorter
/// than `REPLY_TIMEOUT`, so that an exiting process still has time to release its locks.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a confirmation of the primary stays valid, measured from the start of the query.
pub(crate) const PRIMARY_CACHE_TTL: Duration = Duration::from_millis(100);
/// The most sentinels that a client connects to in addition to those of its URL.
const MAX_DISCOVERED: usize = 16;

/// The advice for an operator whose sentinel rejects a command.
pub(crate) const REMEDY: &str = "give the sentinels' user +sentinel|master +sentinel|myid +sentinel|sentinels +sentinel|replicas";

/// The sentinels that monitor one service.
pub(crate) struct Sentinels {
    service: Arc<str>,
    connector: Connector,
    /// The number of addresses in the URL.
    listed: usize,
    state: Mutex<State>,
    /// Signals a query that has named a primary. tokio's `watch` would wake its receivers in an
    /// order that no seed decides.
    named: Notify,
    fallback: Fallback,
}

#[derive(Default)]
struct State {
    /// The sentinels of the URL, and then the discovered ones.
    members: Vec<Arc<Member>>,
    /// The most sentinels that had replied at once, since the last majority. Only a majority lowers
    /// this number, or a sentinel that is cut off would soon be its own majority.
    most_heard: usize,
    /// The primary's address from the last successful query.
    last_primary: Option<ConnectionAddr>,
    /// The time of the last query that has named another primary than the one before.
    replaced_at: Option<Instant>,
    /// The start and the end of the last query that waits for all sentinels.
    full_round: Option<(Instant, Shared<BoxFuture<'static, ()>>)>,
    is_closed: bool,
}

impl State {
    fn voters(&mut self) -> usize {
        let (voters, heard) = count(&self.members);
        self.most_heard = self.most_heard.max(heard);
        self.most_heard.max(voters)
    }
}

/// Returns the number of different sentinels with a vote, and of those that have ever replied.
fn count(members: &[Arc<Member>]) -> (usize, usize) {
    let views = Vec::from_iter(members.iter().filter_map(|member| member.view()));
    let heard = distinct(&views).len();
    (members.iter().filter(|member| member.has_vote()).count() + heard - views.len(), heard)
}

impl Sentinels {
    pub(crate) fn new(
        service: &str,
        addresses: Vec<ConnectionAddr>,
        connector: Connector,
        events: Arc<dyn EventSink>,
    ) -> Self {
        let fallback = Fallback::new("SENTINEL", Protection::Failover, events);
        let (service, listed) = (Arc::from(service), addresses.len());
        let members = addresses.into_iter().map(|it| Member::new(&service, it, None, &connector));
        let state = Mutex::new(State { members: members.collect(), ..State::default() });
        Sentinels { service, connector, listed, state, named: Notify::new(), fallback }
    }

    /// Returns the primary's address, as reported by a majority of the sentinels. Without a
    /// majority, all sentinels that reply in time must agree. Conflicting replies are then an
    /// error, because any of them may come from a partitioned sentinel that still reports the old
    /// primary.
    pub(crate) async fn primary(&self) -> Result<ConnectionAddr, RequestError> {
        self.primary_within(REPLY_TIMEOUT).await
    }

    /// Works like [`primary`](Self::primary), with this timeout for each sentinel.
    async fn primary_within(&self, limit: Duration) -> Result<ConnectionAddr, RequestError> {
        self.vote(limit, |_| true).await
    }

    /// Works like [`primary`](Self::primary), but doesn't wait for sentinels that have just failed.
    async fn confirm_primary(&self) -> Result<ConnectionAddr, RequestError> {
        self.vote(CONFIRMATION_TIMEOUT, |member| !member.has_just_failed()).await
    }

    /// Waits for the replies of all sentinels to a query that began at `since` or later, and not only
    /// for a majority. Concurrent callers share that query.
    pub(crate) async fn hear_all(&self, since: Instant) {
        let Ok(engine) = Engine::current() else { return };
        let round = {
            let State { members, full_round, .. } = &mut *self.state.lock();
            full_round.take_if(|(began, _)| *began < since);
            let begin = || {
                let replies = members.iter().filter_map(|member| {
                    let is_awaited = !member.has_just_failed();
                    let reply =
                        member.clone().spawn_query(engine, self.limit(CONFIRMATION_TIMEOUT));
                    is_awaited.then_some(reply)
                });
                (Instant::now(), join_all(replies).map(drop).boxed().shared())
            };
            full_round.get_or_insert_with(begin).1.clone()
        };
        round.await;
    }

    /// Returns the sentinels' opinion of `primary` for a request that began at `started`, and the
    /// reason if they are replacing it. This sends no query itself.
    pub(crate) fn opinion(
        &self,
        primary: &ConnectionAddr,
        started: Instant,
    ) -> (Opinion, Option<String>) {
        let mut state = self.state.lock();
        let all = state.members.iter().filter_map(|member| member.view()).collect();
        let (listed, voters) = (count(&state.members[..self.listed]).0, state.voters());
        Views { all, listed, voters }.opinion(primary, started)
    }

    /// Returns true if a sentinel has rejected a command that shows a failover or the other members.
    pub(crate) fn lacks_commands(&self) -> bool {
        self.fallback.is_active()
    }

    /// Returns the `down-after-milliseconds` of each sentinel with a vote, if it has ever told it.
    pub(crate) async fn down_after(&self) -> Vec<Option<Duration>> {
        self.hear_all(Instant::now()).await;
        let members = self.state.lock().members.clone();
        members.iter().filter(|it| it.has_vote()).map(|it| it.view()?.down_after).collect()
    }

    /// Returns true if the last query has named another primary.
    pub(crate) fn has_replaced(&self, primary: &ConnectionAddr) -> bool {
        self.state.lock().last_primary.as_ref() != Some(primary)
    }

    /// Waits until a query to the sentinels returns an address other than `primary`. This sends no
    /// query itself.
    pub(crate) async fn wait_until_replaced(&self, primary: &ConnectionAddr) {
        while let named = self.named.notified()
            && !self.has_replaced(primary)
        {
            named.await;
        }
    }

    pub(crate) fn has_named_primary(&self) -> bool {
        self.state.lock().last_primary.is_some()
    }

    /// Closes the connections permanently.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.members.iter().for_each(|member| member.link.close());
    }

    async fn vote(
        &self,
        limit: Duration,
        waits_for: fn(&Member) -> bool,
    ) -> Result<ConnectionAddr, RequestError> {
        let engine = Engine::current().map_err(|_| RequestError::RuntimeShutDown)?;
        let (members, limit) = (self.state.lock().members.clone(), self.limit(limit));
        let (mut replies, mut awaited) = (FuturesUnordered::new(), 0);
        for member in members.into_iter().filter(|it| it.has_vote() || !it.has_just_failed()) {
            let (is_awaited, is_listed) = (waits_for(&member), member.announced_id.is_none());
            awaited += usize::from(is_awaited);
            replies
                .push(member.spawn_query(engine, limit).map(move |it| (is_awaited, is_listed, it)));
        }
        let (mut votes, mut last_error, mut has_timed_out) = (Vec::new(), None, false);
        while awaited > 0
            && let Some((is_awaited, is_listed, reply)) = replies.next().await
        {
            awaited -= usize::from(is_awaited);
            match reply {
                Some(Ok(view)) => {
                    let (primary, voters) = (view.primary.clone(), self.state.lock().voters());
                    votes.push(view);
                    if distinct(votes.iter().filter(|it| it.primary == primary)).len() * 2 > voters
                    {
                        return Ok(self.accept(primary, true));
                    }
                }
                // An announced sentinel may have another login, which is no fault of the URL.
                Some(Err(error)) if is_listed => last_error = Some(error),
                None if is_listed => has_timed_out = true,
                _ => {}
            }
        }
        match view::settle(&votes) {
            Ok(Some(primary)) => Ok(self.accept(primary, false)),
            Err(text) => Err(RequestError::SentinelsDisagree(text.into())),
            Ok(None) => Err(match last_error {
                Some(error @ (RequestError::Certificate(_) | RequestError::Sentinel { .. })) => {
                    error
                }
                Some(error) if !has_timed_out || !error.is_outage() => {
                    RequestError::no_primary(&format!("none can be reached ({})", error.text()))
                }
                _ => RequestError::TimedOut(limit),
            }),
        }
    }

    /// Records the outcome of a vote.
    fn accept(&self, primary: ConnectionAddr, has_majority: bool) -> ConnectionAddr {
        let mut state = self.state.lock();
        if !state.is_closed {
            self.discover(&mut state.members, &primary, has_majority);
        }
        if has_majority {
            state.most_heard = 0;
        }
        if state.last_primary.replace(primary.clone()).is_some_and(|old| old != primary) {
            state.replaced_at = Some(Instant::now());
        }
        let mut views =
            state.members.iter().filter(|it| !it.has_failed()).filter_map(|it| it.view());
        let lacks_commands = views.any(|view| !view.has_state() || view.peers.is_none());
        drop(state);
        if !lacks_commands {
            self.fallback.end();
        } else if self.fallback.begin() {
            tracing::warn!(
                target: ADVICE,
                "a sentinel rejects a command, so locks can pause without a failover, or miss one; {REMEDY}"
            );
        }
        self.named.notify_waiters();
        primary
    }

    /// Makes the discovered members follow the lists of the sentinels that name `primary`.
    ///
    /// Without a majority, a silent member may only be cut off, so it stays unless it has moved.
    /// No sentinel may vote twice, so one without an id prevents the discovery.
    fn discover(
        &self,
        members: &mut Vec<Arc<Member>>,
        primary: &ConnectionAddr,
        has_majority: bool,
    ) {
        let (now, listed) = (Instant::now(), members[..self.listed].to_vec());
        let is_listed = |id: &str, address: &_| listed.iter().any(|it| it.may_be(id, address));
        let recent = |member: &Arc<Member>| member.view().filter(|view| view.is_recent(now));
        let views = Vec::from_iter(members.iter().filter_map(recent));
        let agreeing = views.iter().filter(|view| view.primary == *primary);
        let peers = agreeing.flat_map(|view| view.peers.as_deref().unwrap_or_default());
        let peers =
            Vec::from_iter(peers.filter(|it| it.is_live && !is_listed(&it.id, &it.address)));
        members.retain(|member| {
            let Some(id) = &member.announced_id else { return true };
            let is_announced = peers.iter().any(|it| it.id == *id && it.address == member.address);
            let may_return =
                member.has_vote() && !has_majority && peers.iter().all(|it| it.id != *id);
            is_announced
                || (recent(member).is_some() || may_return) && !is_listed(id, &member.address)
        });
        for peer in peers {
            let is_member = members.iter().any(|it| it.announced_id.as_ref() == Some(&peer.id));
            if !is_member && members.len() < self.listed + MAX_DISCOVERED {
                let (address, id) = (peer.address.clone(), Some(peer.id.clone()));
                members.push(Member::new(&self.service, address, id, &self.connector));
            }
        }
    }

    fn limit(&self, limit: Duration) -> Duration {
        limit.min(self.connector.timeout() / 2)
    }
}
