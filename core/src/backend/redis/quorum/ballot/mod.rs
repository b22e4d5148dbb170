//! The ballot of one waiter: a state machine without I/O that counts votes and picks the next
//! requests.
//!
//! To give up a vote, the client sends a request with a `min_token` above the vote's token. Only
//! such a request lets the node pass the vote on early. Delayed older requests have a lower
//! `min_token`, so they can't take away a vote that the client relies on.

use std::time::Duration;

use self::node_state::{NodeState, Request, Standing};
use crate::protocol::messages::{AcquireMode, Queued};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::{PollSchedule, deadline};
use crate::protocol::waiter::Leftover;
use crate::runtime::clock::Instant;

mod node_state;

/// The delay before a lease asks for a missing vote. A lease that ends sooner saves that request.
const MISSING_VOTE_DELAY: Duration = Duration::from_millis(20);

/// A request to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRequest {
    Vote(VoteRequest),
    /// Asks the node to raise its vote's token to the given value.
    Raise(u64),
}

/// Asks for a node's vote, with a token of at least `min_token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VoteRequest {
    pub(super) mode: AcquireMode,
    pub(super) min_token: u64,
    pub(super) rank: Rank,
    /// True if a node that is out of service may count its wait from the start of its process.
    pub(super) use_uptime: bool,
}

/// A waiter's position in a node's queue. A vote that is given up goes to the first waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The waiter has the lease, and needs all votes to survive the loss of a node.
    First,
    /// The ticket decides.
    Ticket,
    /// The waiter can't reach a majority, so any other waiter can use its votes better.
    Last,
}

/// The reply of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeReply {
    Vote(u64),
    Queued(Queued),
    /// Another waiter has the vote, and a try doesn't queue. `later_holder` is that waiter, if it
    /// is a try with a later ticket.
    Taken {
        later_holder: Option<OwnerId>,
    },
    /// This waiter has no entry in the node's queue.
    Gone,
    /// The node is temporarily not voting, after a restart or a loss of data.
    OutOfService,
    /// The node increased its vote's token, as a `Raise` request asked it to.
    Raised,
    /// A `Raise` request found that the node no longer votes for this waiter.
    Lost,
    /// The node did not reply, or it replied with an error.
    Failed,
}

/// The outcome of a ballot so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallotState {
    /// The waiter holds the lock, with this token and until this instant.
    Won(u64, Instant),
    /// A majority of the nodes has replied, but other waiters have too many votes. A try stays in
    /// this state only while those waiters may still give their votes back.
    Contended,
    /// The try didn't get the lock.
    Busy,
    /// Too few nodes have replied so far.
    Undecided,
    /// Too many nodes have failed, are out of service, or have been silent for two poll intervals.
    NoMajority,
}

/// The durations that a waiter's ttl determines.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub(super) ttl: Duration,
    pub(super) jitter: Duration,
}

impl Timing {
    pub(super) fn new(ttl: Duration, owner: OwnerId) -> Self {
        Timing { ttl, jitter: owner.jitter(PollSchedule::FAST.poll_interval(ttl) / 10) }
    }

    pub(super) fn poll_interval(self) -> Duration {
        PollSchedule::FAST.poll_interval(self.ttl)
    }

    /// Returns the time after which a node without a reply counts as silent.
    pub(super) fn silence_limit(self) -> Duration {
        self.ttl.min(Duration::from_secs(2)) / 4
    }
}

/// The stage of a ballot. It changes once, to `Holding`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The waiter never queues, and keeps its votes until it wins or ends.
    Trying,
    /// The waiter gives up its votes with each poll, so that an earlier waiter can get them.
    Waiting,
    /// The waiter has a lease with this token. It keeps its votes, and asks for the missing ones.
    Holding(u64),
}

/// The votes of all nodes for one waiter, from its first attempt to its release.
pub(super) struct Ballot {
    nodes: Vec<NodeState>,
    timing: Timing,
    started_at: Instant,
    stage: Stage,
}

impl Ballot {
    pub(super) fn new(nodes: usize, timing: Timing, is_try: bool, now: Instant) -> Self {
        let nodes = (0..nodes).map(|_| NodeState::new(now)).collect();
        let stage = if is_try { Stage::Trying } else { Stage::Waiting };
        Ballot { nodes, timing, started_at: now, stage }
    }

    /// Returns the requests that are due now, for the nodes that `may_send` allows.
    pub(super) fn due_requests(
        &mut self,
        now: Instant,
        mut may_send: impl FnMut(usize) -> bool,
    ) -> Vec<(usize, NodeRequest)> {
        let (stage, rank, use_uptime) = (self.stage, self.rank(now), self.should_use_uptime());
        let highest = self.target_token_for_raise(now);
        let mut requests = Vec::new();
        for index in 0..self.nodes.len() {
            if now < self.next_request_at(index, now) {
                continue;
            }
            let node = &mut self.nodes[index];
            if !may_send(index) {
                node.request = Request::Due(now.plus(self.timing.poll_interval()));
                continue;
            }
            let request = match (node.valid_vote(now), highest) {
                (Some(vote), Some(token)) if vote.token < token => NodeRequest::Raise(token),
                _ => {
                    if let Stage::Holding(token) = stage {
                        // The lease's deadline may rely on this vote, so the node must keep it.
                        node.take_vote();
                        node.min_token = node.min_token.max(token);
                    }
                    node.give_up_vote();
                    // The reply covers all earlier pushes. After lost data, tokens may start lower.
                    node.pushed_token = 0;
                    let mode = match node.standing {
                        _ if stage == Stage::Trying => AcquireMode::Try,
                        Standing::Queued { .. } => AcquireMode::Poll,
                        _ => AcquireMode::Enqueue,
                    };
                    let min_token = node.min_token;
                    NodeRequest::Vote(VoteRequest { mode, min_token, rank, use_uptime })
                }
            };
            node.request = Request::InFlight { request, sent: now, is_outdated: false };
            requests.push((index, request));
        }
        requests
    }

    /// Returns the time of a node's next request, unless an event changes it.
    fn next_request_at(&self, index: usize, now: Instant) -> Instant {
        let node = &self.nodes[index];
        let due = match node.request {
            Request::InFlight { .. } => return Instant::NEVER,
            Request::Due(due) | Request::Backoff(due) => due,
        };
        match (self.stage, node.standing) {
            (_, Standing::Revoked) => Instant::NEVER,
            (stage, Standing::Voted(vote)) => match self.target_token_for_raise(now) {
                Some(target) if vote.token < target => due,
                // A poll gives the vote up, so a waiter with a majority first finishes its raise.
                None if stage == Stage::Waiting => due,
                _ => vote.until.max(due),
            },
            _ => due,
        }
    }

    /// Returns the next time at which a request may become due, or the [`BallotState`] may change.
    pub(super) fn next_wakeup(&self, now: Instant) -> Instant {
        let requests = (0..self.nodes.len()).map(|index| self.next_request_at(index, now));
        let silence = Some(self.started_at.plus(self.timing.silence_limit()));
        let wakeup = requests.chain(silence.filter(|at| now < *at)).min();
        wakeup.unwrap_or(Instant::NEVER).max(now.plus(Duration::from_micros(100)))
    }

    /// Returns true if the lease has all votes or is lost. No request is then needed.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        let votes = self.count(|node| node.valid_vote(now).is_some());
        self.lease_token().is_some() && votes == self.nodes.len() || self.is_lost(now)
    }

    /// Returns true if the ballot was won, but no longer has valid votes from a majority.
    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.lease_token().is_some()
            && self.count(|node| node.valid_vote(now).is_some()) < self.majority()
    }

    /// Processes a node's reply to the request that was in flight.
    pub(super) fn on_reply(&mut self, index: usize, reply: NodeReply, now: Instant) {
        let is_lease = self.lease_token().is_some();
        let node = &mut self.nodes[index];
        let is_raise = matches!(node.in_flight(), Some(NodeRequest::Raise(_)));
        if reply == NodeReply::Failed && is_raise && !is_lease {
            // The vote's token on the node is now unknown, so ask for a new vote.
            node.give_up_vote();
        }
        node.on_reply(reply, self.timing, now);
        self.advance(now);
    }

    /// Processes a vote that the node announced over pub/sub.
    pub(super) fn on_vote_pushed(&mut self, index: usize, token: u64, now: Instant) {
        let node = &mut self.nodes[index];
        node.pushed_token = node.pushed_token.max(token);
        self.advance(now);
    }

    /// Schedules an immediate request to this node, because its queue or its vote may have changed.
    pub(super) fn poll_node_now(&mut self, index: usize, now: Instant) {
        self.nodes[index].poll_at(now);
    }

    /// Drops a vote that a forced release has revoked.
    pub(super) fn on_revoked(&mut self, index: usize, now: Instant) {
        let is_lease = self.lease_token().is_some();
        self.nodes[index].standing = if is_lease { Standing::Revoked } else { Standing::Unknown };
        self.nodes[index].poll_at(now);
    }

    /// Records one node's reply to a renewal. Returns the lease's deadline, or `None` if the reply
    /// is ignored or the lease lacks a majority.
    pub(super) fn on_renewal(
        &mut self,
        index: usize,
        has_vote: bool,
        sent: Instant,
        ttl: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let lease_token = self.lease_token()?;
        let node = &mut self.nodes[index];
        // If this renewal was sent before the node's last reply, it may have renewed an old vote,
        // with a token below `min_token`. Such a vote is unreliable, because a delayed request can
        // still make the node pass it on.
        let may_be_old = node.last_reply_at >= Some(sent) && lease_token < node.min_token;
        // Ignore the renewal of a vote that the client no longer counts. The node may have restored
        // that vote from an old snapshot.
        if has_vote && (may_be_old || node.vote().is_none()) {
            node.poll_at(now);
            return None;
        }
        if has_vote {
            node.record_vote(lease_token, deadline(sent, ttl));
        } else {
            node.take_vote();
            node.poll_at(now);
        }
        self.majority_expires_at(lease_token)
    }

    pub(super) fn state(&self, now: Instant) -> BallotState {
        if let Some(token) = self.lease_token() {
            return BallotState::Won(token, self.majority_expires_at(token).unwrap_or_default());
        }
        let replies = self.count(|node| node.last_reply_at.is_some());
        let is_taken = self.count(|node| matches!(node.standing, Standing::Taken { .. })) > 0;
        match self.stage {
            _ if self.is_cut_off(now) => BallotState::NoMajority,
            Stage::Waiting if replies >= self.majority() => BallotState::Contended,
            _ if self.has_too_many_failures() => BallotState::NoMajority,
            Stage::Trying if replies >= self.majority() && is_taken => {
                if self.has_try_lost(now) {
                    BallotState::Busy
                } else {
                    BallotState::Contended
                }
            }
            _ => BallotState::Undecided,
        }
    }

    /// Returns the nodes that may have a vote or a queue entry of this waiter. Each node's flag is
    /// true if a vote request may still be on its way. The release must then leave a tombstone, so
    /// that the node rejects that request.
    ///
    /// A lease's release needs the replies of a majority, also if one of its voters has failed. So
    /// it also goes to the nodes that turned its try away.
    pub(super) fn nodes_to_release(&self) -> Vec<(usize, bool)> {
        let is_lease = self.lease_token().is_some();
        let to_release = |(index, node): (usize, &NodeState)| {
            let leftover = node.leftover_if_unanswered();
            let is_spare = is_lease && matches!(node.standing, Standing::Taken { .. });
            let needs_tombstone = leftover == Leftover::Unanswered;
            (leftover != Leftover::None || is_spare).then_some((index, needs_tombstone))
        };
        self.nodes.iter().enumerate().filter_map(to_release).collect()
    }

    /// Returns true if the node's first reply, or the reply to its current request, is overdue.
    pub(super) fn is_silent(&self, index: usize, now: Instant) -> bool {
        let node = &self.nodes[index];
        let since = match node.request {
            _ if !node.has_replied() => self.started_at,
            Request::InFlight { sent, .. } => sent,
            Request::Due(_) | Request::Backoff(_) => return false,
        };
        since.plus(self.timing.silence_limit()) <= now
    }

    /// Returns true if a majority replies, but some of those nodes are out of service.
    pub(super) fn is_recovering(&self) -> bool {
        self.count(NodeState::has_replied) >= self.majority()
            && self.count(NodeState::is_out_of_service) > 0
    }

    /// Draws the conclusions from an event: counts pushed votes, tries to win, and brings requests
    /// forward.
    fn advance(&mut self, now: Instant) {
        // A pushed vote lasts only for a claim window. A lease asks for it instead, and so gets a
        // full ttl.
        if self.stage == Stage::Waiting {
            self.nodes.iter_mut().for_each(|node| node.claim_pushed_vote(self.timing.ttl, now));
        }
        self.try_to_win(now);
        let (rank, use_uptime) = (self.rank(now), self.should_use_uptime());
        let highest = self.target_token_for_raise(now);
        for node in self.nodes.iter_mut().filter(|node| node.in_flight().is_none()) {
            match node.standing {
                Standing::Voted(vote) if Some(vote.token) < highest => node.poll_at(now),
                Standing::OutOfService { used_uptime: false } if use_uptime => node.poll_at(now),
                Standing::Queued { rank: old, .. }
                    if rank < old || node.pushed_after().is_some() =>
                {
                    node.poll_at(now.plus(MISSING_VOTE_DELAY));
                }
                _ => {}
            }
        }
    }

    /// Declares the ballot won if a majority of the votes agrees on a safe token.
    ///
    /// A token is safe if it exceeds the tokens of all previous leases. Each previous token is
    /// stored on a majority of the nodes. So at least `n = votes + majority - nodes` of the current
    /// voters know it, and voted with a higher token. The `n` highest tokens are therefore safe.
    /// The chosen token must also be stored on a majority, for the sake of the next lease. Votes
    /// with a `Raise` in flight are excluded, because their nodes may already store a higher token.
    /// `inspect` would then report the wrong token.
    fn try_to_win(&mut self, now: Instant) {
        let is_raised = |node: &&NodeState| matches!(node.in_flight(), Some(NodeRequest::Raise(_)));
        let settled = self.nodes.iter().filter(|node| !is_raised(node));
        let (tokens, majority) = (vote_tokens_highest_first(settled, now), self.majority());
        if self.lease_token().is_none() && tokens.len() >= majority {
            let above_all = tokens[tokens.len() + majority - self.nodes.len() - 1];
            if above_all == tokens[majority - 1] {
                self.stage = Stage::Holding(above_all);
            }
        }
    }

    /// Returns true if one later waiter has a majority, or if earlier waiters leave this try none.
    ///
    /// Of several tries on a free lock, exactly one wins. The earliest one gives up only if another
    /// has a majority. That one doesn't give up, because too few nodes remain to block it.
    fn has_try_lost(&self, now: Instant) -> bool {
        let holder = |node: &NodeState| match node.standing {
            Standing::Taken { later_holder } => Some(later_holder),
            _ => None,
        };
        let has_majority =
            |other| self.count(|node| holder(node) == Some(other)) >= self.majority();
        let is_blocked = |(index, node): &(usize, &NodeState)| {
            let is_away = node.has_failed() || self.is_silent(*index, now);
            // A request in flight may get the vote, and an earlier try may count on that.
            let is_refused = holder(node) == Some(None) || node.is_out_of_service();
            is_refused && node.in_flight().is_none() || is_away
        };
        let blocked = self.nodes.iter().enumerate().filter(is_blocked).count();
        self.nodes.iter().filter_map(holder).any(has_majority)
            || self.count(|node| holder(node) == Some(None)) > 0 && !self.leaves_majority(blocked)
    }

    /// Returns true if all nodes reply, and fewer than a majority of them are in service.
    fn should_use_uptime(&self) -> bool {
        self.nodes.iter().all(NodeState::has_replied)
            && !self.leaves_majority(self.count(NodeState::is_out_of_service))
    }

    /// Returns true if the nodes that failed or are out of service leave no majority. While no node
    /// has failed, a request with `use_uptime` may still end a node's wait.
    fn has_too_many_failures(&self) -> bool {
        let may_return = |node: &NodeState| {
            matches!(node.standing, Standing::OutOfService { used_uptime: false })
        };
        !self.leaves_majority(self.count(|node| node.has_failed() || node.is_out_of_service()))
            && (self.count(NodeState::has_failed) > 0 || self.count(may_return) == 0)
    }

    /// Returns true if no majority has given a useful reply within two poll intervals.
    fn is_cut_off(&self, now: Instant) -> bool {
        let limit = self.timing.poll_interval() * 2;
        let is_away =
            |node: &NodeState| node.last_reply_at.unwrap_or(self.started_at).plus(limit) <= now;
        self.stage == Stage::Waiting && !self.leaves_majority(self.count(is_away))
    }

    fn rank(&self, now: Instant) -> Rank {
        match self.stage {
            Stage::Holding(_) => Rank::First,
            _ if self.is_cut_off(now) => Rank::Last,
            _ => Rank::Ticket,
        }
    }

    /// Returns the highest token among the votes, if a majority has voted but the ballot isn't won.
    /// Votes with lower tokens must be raised to it.
    fn target_token_for_raise(&self, now: Instant) -> Option<u64> {
        let tokens = vote_tokens_highest_first(self.nodes.iter(), now);
        (self.lease_token().is_none() && tokens.len() >= self.majority()).then(|| tokens[0])
    }

    /// Returns the time at which a lease with this token loses its majority, as its votes expire.
    fn majority_expires_at(&self, token: u64) -> Option<Instant> {
        let votes = self.nodes.iter().filter_map(NodeState::vote);
        let mut expiries: Vec<_> =
            votes.filter(|vote| vote.token >= token).map(|vote| vote.until).collect();
        expiries.sort_unstable_by(|a, b| b.cmp(a));
        expiries.get(self.majority() - 1).copied()
    }

    fn lease_token(&self) -> Option<u64> {
        if let Stage::Holding(token) = self.stage { Some(token) } else { None }
    }

    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// Returns true if a majority remains without this many nodes.
    fn leaves_majority(&self, missing: usize) -> bool {
        self.nodes.len() - missing >= self.majority()
    }

    fn count(&self, matches: impl Fn(&NodeState) -> bool) -> usize {
        self.nodes.iter().filter(|node| matches(node)).count()
    }
}

/// Returns the tokens of the votes, highest first.
fn vote_tokens_highest_first<'a>(
    nodes: impl Iterator<Item = &'a NodeState>,
    now: Instant,
) -> Vec<u64> {
    let votes = nodes.filter_map(|node| node.valid_vote(now));
    let mut tokens: Vec<_> = votes.map(|vote| vote.token).collect();
    tokens.sort_unstable_by(|a, b| b.cmp(a));
    tokens
}

#[cfg(test)]
mod tests;
