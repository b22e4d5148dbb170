//! The ballot of one waiter: a state machine without I/O that counts votes and picks the next
//! requests.
//!
//! A vote counts only while the node can't give it to another waiter without a new request. That
//! request carries a `min_token` above the token of the vote. A late copy of an older request has a
//! lower `min_token`, so it can't give away a vote that counts.

use std::time::Duration;

use crate::protocol::timing::{PollSchedule, claim_window, deadline};
use crate::runtime::clock::Instant;

/// The shortest and the longest poll interval while a foreign client has the vote. Only the first
/// waiter in the queue polls this often.
const FOREIGN_POLL_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));
/// The delay after an error. Each further error doubles it, up to the poll interval.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
/// The minimum time that `try_acquire` waits for later waiters to give their votes back.
const MIN_TRY_WAIT: Duration = Duration::from_millis(50);

/// A request to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRequest {
    /// Asks for the node's vote, which counts only with a token of at least `min_token`.
    /// `is_queued` means that this waiter is in the node's queue.
    Vote { is_queued: bool, min_token: u64 },
    /// Asks the node to raise the token of its vote to this one.
    Raise(u64),
    /// Asks the node to drop this waiter's vote and queue entry. A vote with a token of at least
    /// `min_token` is newer than this request, and stays.
    Forget { min_token: u64 },
}

/// The reply of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeReply {
    Vote(u64),
    Queued(Queued),
    /// This waiter has no entry in the node's queue.
    Gone,
    /// The node gives no votes for now.
    OutOfService,
    /// The node raised the token of its vote.
    Raised,
    /// The node no longer votes for this waiter, or has forgotten it.
    Lost,
    /// The node did not reply, or it replied with an error.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    /// The time until the holder's vote expires, or `None` if it never expires.
    pub(super) remaining: Option<Duration>,
    /// The smallest token that a later vote can have.
    pub(super) min_token: u64,
    pub(super) is_first: bool,
    pub(super) is_foreign: bool,
    /// An earlier waiter has the vote or waits for it.
    pub(super) has_earlier_waiter: bool,
}

/// The outcome of a ballot so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallotState {
    /// The waiter holds the lock, with this token and until this instant.
    Won(u64, Instant),
    /// The waiter is queued: a majority of the nodes has replied.
    Queued,
    /// `try_acquire` didn't get the lock.
    Busy,
    /// Too few nodes have replied so far.
    Undecided,
    /// So many nodes are silent that a majority is out of reach.
    NoMajority,
}

/// One node's vote: its token, and the time until which the client may rely on it.
#[derive(Clone, Copy, Debug)]
struct Vote {
    token: u64,
    until: Instant,
}

/// The state of a ballot on one node: the node's vote, if any, and the requests to that node.
struct NodeVote {
    vote: Option<Vote>,
    /// Votes with a smaller token don't count.
    min_token: u64,
    /// The last "queued" reply, with the send time of its request.
    queued: Option<(Instant, Queued)>,
    /// The highest token that the node has pushed.
    pushed_token: u64,
    in_flight: Option<(NodeRequest, Instant)>,
    /// The time of the next request.
    next_request_at: Instant,
    /// No request is sent before this time, because the node failed or did not reply.
    backoff_until: Instant,
    backoff: Duration,
    foreign_poll_interval: Duration,
    /// The time of the last reply from the node while it was giving votes.
    last_reply_at: Option<Instant>,
    /// The node was asked for its vote, so it may have a vote or a queue entry to release.
    was_contacted: bool,
    /// A request that can queue this waiter has no reply, and may still arrive.
    may_arrive: bool,
}

/// The votes of all nodes for one waiter, from its first attempt to its release.
pub(super) struct Ballot {
    node_votes: Vec<NodeVote>,
    ttl: Duration,
    jitter: Duration,
    started_at: Instant,
    is_try: bool,
    /// The token of the lease, or `None` until the ballot is won.
    lease_token: Option<u64>,
}

impl Ballot {
    pub(super) fn new(
        nodes: usize,
        ttl: Duration,
        jitter: Duration,
        is_try: bool,
        now: Instant,
    ) -> Self {
        let node_vote = || NodeVote {
            vote: None,
            min_token: 0,
            queued: None,
            pushed_token: 0,
            in_flight: None,
            next_request_at: now,
            backoff_until: now,
            backoff: MIN_BACKOFF,
            foreign_poll_interval: FOREIGN_POLL_INTERVALS.0,
            last_reply_at: None,
            was_contacted: false,
            may_arrive: false,
        };
        let node_votes = (0..nodes).map(|_| node_vote()).collect();
        Ballot { node_votes, ttl, jitter, started_at: now, is_try, lease_token: None }
    }

    fn majority(&self) -> usize {
        self.node_votes.len() / 2 + 1
    }

    fn poll_interval(&self) -> Duration {
        PollSchedule::FAST.poll_interval(self.ttl)
    }

    /// Returns the requests that are due now. A node gets one request at a time, and only if
    /// `may_send` allows it.
    pub(super) fn due_requests(
        &mut self,
        now: Instant,
        mut may_send: impl FnMut(usize) -> bool,
    ) -> Vec<(usize, NodeRequest)> {
        let (lease_token, poll_interval) = (self.lease_token, self.poll_interval());
        let lacks_majority = lease_token.is_none() && self.lacks_majority(now);
        let highest = self.token_to_raise_to(now);
        let mut requests = Vec::new();
        for (node, node_vote) in self.node_votes.iter_mut().enumerate() {
            if node_vote.in_flight.is_some() || now < node_vote.backoff_until {
                continue;
            }
            let vote = node_vote.vote_at(now);
            let raise = highest.filter(|token| vote.is_some_and(|vote| vote.token < *token));
            let is_kept = vote.is_some() && lease_token.is_some();
            if raise.is_none() && (is_kept || now < node_vote.next_request_at) {
                continue;
            }
            if !may_send(node) {
                node_vote.next_request_at = now.plus(poll_interval);
                continue;
            }
            let request = match raise {
                Some(token) => NodeRequest::Raise(token),
                None if lacks_majority
                    && (node_vote.vote.is_some() || node_vote.queued.is_some()) =>
                {
                    node_vote.request_forget()
                }
                None => node_vote.request_vote(lease_token),
            };
            node_vote.in_flight = Some((request, now));
            node_vote.next_request_at = now.plus(poll_interval);
            requests.push((node, request));
        }
        requests
    }

    /// Returns the next time at which a request may become due, or the [`BallotState`] may change.
    pub(super) fn next_wakeup(&self, now: Instant) -> Instant {
        let mut wakeup = Instant::NEVER;
        for node_vote in self.node_votes.iter().filter(|node_vote| node_vote.in_flight.is_none()) {
            let due_at = match node_vote.vote_at(now) {
                Some(vote) if self.lease_token.is_some() => vote.until,
                _ => node_vote.next_request_at,
            };
            wakeup = wakeup.min(due_at.max(node_vote.backoff_until));
        }
        if self.is_try && self.lease_token.is_none() {
            wakeup = wakeup.min(self.try_deadline());
        }
        wakeup.max(now.plus(Duration::from_micros(100)))
    }

    /// Returns true if all nodes vote for this lease. Then no request is needed until a vote
    /// expires.
    pub(super) fn is_complete(&self, now: Instant) -> bool {
        self.lease_token.is_some()
            && self
                .node_votes
                .iter()
                .all(|node_vote| node_vote.in_flight.is_none() && node_vote.vote_at(now).is_some())
    }

    /// Processes the reply to the last request.
    pub(super) fn on_reply(&mut self, node: usize, reply: NodeReply, now: Instant) {
        let (poll_interval, jitter, ttl) = (self.poll_interval(), self.jitter, self.ttl);
        let node_vote = &mut self.node_votes[node];
        let Some((request, sent)) = node_vote.in_flight.take() else { return };
        if !matches!(reply, NodeReply::Failed | NodeReply::OutOfService) {
            node_vote.last_reply_at = Some(now);
            node_vote.backoff = MIN_BACKOFF;
        }
        match reply {
            NodeReply::Vote(token) => {
                node_vote.may_arrive = false;
                node_vote.queued = None;
                node_vote.count_vote(token, deadline(sent, ttl));
            }
            NodeReply::Queued(queued) => {
                node_vote.may_arrive = false;
                node_vote.queued = Some((sent, queued));
                // A vote that the node pushed in the meantime counts, unless this reply is newer.
                node_vote.vote = node_vote.vote.filter(|vote| vote.token >= queued.min_token);
                node_vote.next_request_at =
                    now.plus(node_vote.poll_delay(queued, poll_interval, jitter));
                node_vote.claim_pushed_vote(ttl, now);
            }
            NodeReply::Gone => {
                node_vote.queued = None;
                node_vote.next_request_at = now;
                node_vote.backoff_until = now.plus(node_vote.back_off(poll_interval));
            }
            NodeReply::Raised => {
                if let (Some(vote), NodeRequest::Raise(token)) = (&mut node_vote.vote, request) {
                    vote.token = vote.token.max(token);
                    vote.until = vote.until.max(deadline(sent, ttl));
                }
            }
            NodeReply::Lost => {
                node_vote.give_up_vote();
                node_vote.queued = None;
                node_vote.next_request_at = if matches!(request, NodeRequest::Forget { .. }) {
                    now.plus(poll_interval)
                } else {
                    now
                };
            }
            NodeReply::OutOfService => {
                node_vote.vote = None;
                node_vote.queued = None;
                node_vote.next_request_at = now.plus(poll_interval);
            }
            NodeReply::Failed => {
                node_vote.may_arrive |= matches!(request, NodeRequest::Vote { .. });
                if self.lease_token.is_none() && matches!(request, NodeRequest::Raise(_)) {
                    // The node may or may not have raised the token. Only a new vote settles that.
                    node_vote.give_up_vote();
                }
                node_vote.next_request_at = now;
                node_vote.backoff_until = now.plus(node_vote.back_off(poll_interval));
            }
        }
        self.try_to_win(now);
    }

    /// Processes a vote that the node pushed.
    pub(super) fn on_push(&mut self, node: usize, token: u64, now: Instant) {
        let ttl = self.ttl;
        let node_vote = &mut self.node_votes[node];
        node_vote.pushed_token = node_vote.pushed_token.max(token);
        node_vote.claim_pushed_vote(ttl, now);
        self.try_to_win(now);
    }

    /// Makes a request to this node due now, because an earlier waiter may be queued there. A
    /// ballot that has won still keeps its votes.
    pub(super) fn on_changed(&mut self, node: usize, now: Instant) {
        self.node_votes[node].next_request_at = now;
    }

    /// Removes a vote after a forced release. A lease doesn't ask for that vote again, because the
    /// forced release could then never end it.
    pub(super) fn on_revoked(&mut self, node: usize, now: Instant) {
        let node_vote = &mut self.node_votes[node];
        node_vote.vote = None;
        node_vote.next_request_at = if self.lease_token.is_some() { Instant::NEVER } else { now };
    }

    /// Records that the vote of a lease was renewed or lost. Returns the time until which the lease
    /// lasts, or `None` if the renewed vote doesn't count.
    pub(super) fn on_renewal(
        &mut self,
        node: usize,
        has_vote: bool,
        sent: Instant,
        ttl: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let lease_token = self.lease_token?;
        let node_vote = &mut self.node_votes[node];
        // A late request can still take away a vote below `min_token`. A renewal that was sent
        // before the node's last reply may have renewed such a vote.
        let may_be_old = node_vote.last_reply_at > Some(sent) && lease_token < node_vote.min_token;
        // A renewal never adds a vote, because a snapshot may have brought that vote back.
        if has_vote && (may_be_old || node_vote.vote.is_none()) {
            node_vote.next_request_at = now;
            return None;
        }
        if has_vote {
            node_vote.count_vote(lease_token, deadline(sent, ttl));
        } else {
            node_vote.vote = None;
            node_vote.next_request_at = now;
        }
        self.majority_until(lease_token)
    }

    /// Returns true if a lease has lost so many votes that another waiter may get a majority.
    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.lease_token.is_some() && self.votes(now).count() < self.majority()
    }

    pub(super) fn state(&self, now: Instant) -> BallotState {
        if let Some(token) = self.lease_token {
            return BallotState::Won(token, self.majority_until(token).unwrap_or_default());
        }
        let replies =
            self.node_votes.iter().filter(|node_vote| node_vote.last_reply_at.is_some()).count();
        if self.is_try {
            // One node may not know yet that the lock is free.
            let has_earlier_waiter = |node_vote: &&NodeVote| {
                node_vote.queued.is_some_and(|(_, queued)| queued.has_earlier_waiter)
            };
            let blocked = self.node_votes.iter().filter(has_earlier_waiter).count();
            if self.node_votes.len() - blocked < self.majority() || now >= self.try_deadline() {
                return BallotState::Busy;
            }
            return BallotState::Undecided;
        }
        match replies >= self.majority() {
            _ if self.lacks_majority(now) => BallotState::NoMajority,
            true => BallotState::Queued,
            false => BallotState::Undecided,
        }
    }

    /// Returns how long `try_acquire` waits for later waiters to give their votes back. After a
    /// majority has queued the waiter, it waits for one more round trip.
    fn try_deadline(&self) -> Instant {
        let queued = self.node_votes.iter().filter(|node_vote| node_vote.queued.is_some());
        let mut replies: Vec<_> = queued.filter_map(|node_vote| node_vote.last_reply_at).collect();
        replies.sort_unstable();
        replies.get(self.majority() - 1).map_or(Instant::NEVER, |last_reply_at| {
            last_reply_at.plus(self.started_at.until(*last_reply_at).max(MIN_TRY_WAIT))
        })
    }

    /// Returns the nodes that may have a vote or a queue entry of this waiter. The flag is true if
    /// a request may still arrive at the node, which then needs a tombstone.
    pub(super) fn nodes_to_release(&self) -> Vec<(usize, bool)> {
        let entry = |(node, node_vote): (usize, &NodeVote)| {
            let is_in_flight = matches!(node_vote.in_flight, Some((NodeRequest::Vote { .. }, _)));
            node_vote.was_contacted.then_some((node, node_vote.may_arrive || is_in_flight))
        };
        self.node_votes.iter().enumerate().filter_map(entry).collect()
    }

    /// Returns the nodes that haven't replied for two poll intervals.
    pub(super) fn silent_nodes(&self, now: Instant) -> Vec<usize> {
        let silence_limit = self.poll_interval() * 2;
        let is_silent = |node_vote: &NodeVote| {
            node_vote.last_reply_at.unwrap_or(self.started_at).plus(silence_limit) <= now
        };
        (0..self.node_votes.len()).filter(|&node| is_silent(&self.node_votes[node])).collect()
    }

    fn lacks_majority(&self, now: Instant) -> bool {
        self.node_votes.len() - self.silent_nodes(now).len() < self.majority()
    }

    fn votes(&self, now: Instant) -> impl Iterator<Item = Vote> {
        self.node_votes.iter().filter_map(move |node_vote| node_vote.vote_at(now))
    }

    /// Sets the token of the lease if the votes are enough to win.
    ///
    /// The token must be above the tokens of all earlier leases. A majority knows each of those
    /// tokens. So at least `votes + majority - nodes` of the current votes are above them. A
    /// majority must also know the new token. A vote that is being raised doesn't count, because
    /// the node may already have the higher token. `inspect` would then show another token than the
    /// lease has.
    fn try_to_win(&mut self, now: Instant) {
        let is_raised =
            |node_vote: &&NodeVote| matches!(node_vote.in_flight, Some((NodeRequest::Raise(_), _)));
        let settled = self.node_votes.iter().filter(|node_vote| !is_raised(node_vote));
        let (tokens, majority) = (highest_first(settled, now), self.majority());
        if self.lease_token.is_none() && tokens.len() >= majority {
            let above_all = tokens[tokens.len() + majority - self.node_votes.len() - 1];
            if above_all == tokens[majority - 1] {
                self.lease_token = Some(above_all);
            }
        }
    }

    /// Returns the token to which lower votes must be raised. This is necessary if the votes of a
    /// majority have different tokens.
    fn token_to_raise_to(&self, now: Instant) -> Option<u64> {
        let tokens = highest_first(self.node_votes.iter(), now);
        (self.lease_token.is_none() && tokens.len() >= self.majority()).then(|| tokens[0])
    }

    /// Returns the time until which a majority votes for a lease with this token.
    fn majority_until(&self, token: u64) -> Option<Instant> {
        let votes = self.node_votes.iter().filter_map(|node_vote| node_vote.vote);
        let mut expiries: Vec<_> =
            votes.filter(|vote| vote.token >= token).map(|vote| vote.until).collect();
        expiries.sort_unstable_by(|a, b| b.cmp(a));
        expiries.get(self.majority() - 1).copied()
    }
}

/// Returns the tokens of the votes, highest first.
fn highest_first<'a>(node_votes: impl Iterator<Item = &'a NodeVote>, now: Instant) -> Vec<u64> {
    let votes = node_votes.filter_map(|node_vote| node_vote.vote_at(now));
    let mut tokens: Vec<_> = votes.map(|vote| vote.token).collect();
    tokens.sort_unstable_by(|a, b| b.cmp(a));
    tokens
}

impl NodeVote {
    fn vote_at(&self, now: Instant) -> Option<Vote> {
        self.vote.filter(|vote| now < vote.until)
    }

    /// Counts a vote. Replies and pushes come in any order, so its token and its end only rise.
    fn count_vote(&mut self, token: u64, until: Instant) {
        let vote = self.vote.get_or_insert(Vote { token, until });
        vote.token = vote.token.max(token);
        vote.until = vote.until.max(until);
    }

    /// Gives up the vote. From now on, only a vote with a higher token counts at this node.
    fn give_up_vote(&mut self) {
        if let Some(vote) = self.vote.take() {
            self.min_token = vote.token + 1;
        }
    }

    fn request_vote(&mut self, lease_token: Option<u64>) -> NodeRequest {
        if lease_token.is_some() {
            // A lease never gives a vote back, because its deadline may rely on that vote.
            self.vote = None;
        }
        self.give_up_vote();
        self.was_contacted = true;
        self.min_token = self.min_token.max(lease_token.unwrap_or_default());
        NodeRequest::Vote { is_queued: self.queued.is_some(), min_token: self.min_token }
    }

    fn request_forget(&mut self) -> NodeRequest {
        // From now on, another waiter may get this vote.
        self.give_up_vote();
        if let Some((_, queued)) = self.queued.take() {
            self.min_token = self.min_token.max(queued.min_token);
        }
        NodeRequest::Forget { min_token: self.min_token }
    }

    /// Counts a pushed vote if it is newer than the node's last "queued" reply. The vote's claim
    /// window counts from the send time of that reply's request.
    fn claim_pushed_vote(&mut self, ttl: Duration, now: Instant) {
        let Some((sent, queued)) = self.queued else { return };
        if self.pushed_token < queued.min_token.max(self.min_token) {
            return;
        }
        let window = claim_window(ttl);
        let until = deadline(sent, window);
        if now.until(until) < window / 3 {
            self.next_request_at = now;
            return;
        }
        self.queued = None;
        self.count_vote(self.pushed_token, until);
    }

    fn poll_delay(
        &mut self,
        queued: Queued,
        poll_interval: Duration,
        jitter: Duration,
    ) -> Duration {
        if queued.is_first && queued.is_foreign {
            let poll = self.foreign_poll_interval;
            self.foreign_poll_interval = (poll * 2).min(FOREIGN_POLL_INTERVALS.1);
            return poll.min(poll_interval);
        }
        match queued.remaining {
            Some(left) if queued.is_first && left < poll_interval => {
                left + Duration::from_millis(1)
            }
            _ => poll_interval + jitter,
        }
    }

    fn back_off(&mut self, poll_interval: Duration) -> Duration {
        let delay = self.backoff;
        self.backoff = (delay * 2).min(poll_interval.max(MIN_BACKOFF));
        delay
    }
}

#[cfg(test)]
mod tests;
