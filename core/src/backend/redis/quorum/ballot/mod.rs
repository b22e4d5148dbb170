//! The ballot of one waiter: a state machine without I/O that counts votes and picks the next
//! requests.
//!
//! To give up a vote, the client sends a request with a `min_token` above the vote's token. Only
//! such a request lets the node pass the vote on early. Delayed older requests have a lower
//! `min_token`, so they can't take away a vote that the client relies on.

use std::time::Duration;

use crate::protocol::timing::{PollSchedule, claim_window, deadline};
use crate::runtime::clock::Instant;

/// The minimum and maximum poll interval while a client other than fencelock holds the lock key.
/// Only the first waiter in the queue polls this often.
const FOREIGN_HOLDER_POLL_RANGE: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));
/// The retry delay after a first error. Each further error doubles it, up to the poll interval.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
/// The minimum time that `try_acquire` waits for votes that are held by waiters behind it in the
/// queue. Those waiters give their votes back unless they have won.
const MIN_TRY_ACQUIRE_WAIT: Duration = Duration::from_millis(50);

/// A request to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRequest {
    /// Asks for the node's vote, with a token of at least `min_token`. `is_queued` is true if the
    /// waiter is already in the node's queue.
    Vote { is_queued: bool, min_token: u64 },
    /// Asks the node to raise its vote's token to the given value.
    Raise(u64),
    /// Asks the node to drop this waiter's vote and queue entry. The node keeps a vote whose token
    /// is at least `min_token`, because it gave that vote after this request was built.
    Withdraw { min_token: u64 },
}

/// The reply of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeReply {
    Vote(u64),
    Queued(Queued),
    /// This waiter has no entry in the node's queue.
    Gone,
    /// The node is temporarily not voting, after a restart, data loss or a clock jump.
    OutOfService,
    /// The node increased its vote's token, as a `Raise` request asked it to.
    Raised,
    /// The node no longer votes for this waiter. If the request was a `Withdraw`, the waiter's
    /// queue entry is gone too.
    Lost,
    /// The node did not reply, or it replied with an error.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    /// The time until the holder's vote expires, or `None` if it never expires.
    pub(super) remaining: Option<Duration>,
    /// The smallest token that the node can use for any future vote.
    pub(super) min_token: u64,
    pub(super) is_first: bool,
    pub(super) is_foreign: bool,
    /// True if another waiter is ahead of this one, and either holds the node's vote or is queued
    /// for it.
    pub(super) has_earlier_waiter: bool,
}

/// The outcome of a ballot so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallotState {
    /// The waiter holds the lock, with this token and until this instant.
    Won(u64, Instant),
    /// A majority of the nodes has replied, but the waiter hasn't won yet and stays queued.
    Queued,
    /// `try_acquire` didn't get the lock.
    Busy,
    /// Too few nodes have replied so far.
    Undecided,
    /// Fewer than a majority of the nodes have replied within the last two poll intervals.
    NoMajority,
}

/// One node's vote: its token, and the time until which the client may rely on it.
#[derive(Clone, Copy, Debug)]
struct Vote {
    token: u64,
    until: Instant,
}

/// A ballot's state for one node: the node's vote, if any, and the request schedule.
struct NodeVoteState {
    vote: Option<Vote>,
    /// The lowest token that the client still accepts from this node. The client has given up all
    /// votes with lower tokens.
    min_token: u64,
    /// The last "queued" reply, with the send time of its request.
    queued: Option<(Instant, Queued)>,
    /// The highest token of any vote that the node has announced over pub/sub.
    pushed_token: u64,
    in_flight: Option<(NodeRequest, Instant)>,
    /// The time of the next request.
    next_request_at: Instant,
    /// No request is sent before this time, because the node failed or did not reply.
    backoff_until: Instant,
    backoff: Duration,
    foreign_poll_interval: Duration,
    /// The time of the node's last reply, not counting errors and "out of service".
    last_reply_at: Option<Instant>,
    /// True if the node was asked for its vote. It may then have a vote or a queue entry to
    /// release.
    was_contacted: bool,
    /// True if a vote request went unanswered. That request may still reach the node and enqueue
    /// the waiter.
    has_unanswered_request: bool,
}

/// The votes of all nodes for one waiter, from its first attempt to its release.
pub(super) struct Ballot {
    node_votes: Vec<NodeVoteState>,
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
        let node_vote = || NodeVoteState {
            vote: None,
            min_token: 0,
            queued: None,
            pushed_token: 0,
            in_flight: None,
            next_request_at: now,
            backoff_until: now,
            backoff: MIN_BACKOFF,
            foreign_poll_interval: FOREIGN_HOLDER_POLL_RANGE.0,
            last_reply_at: None,
            was_contacted: false,
            has_unanswered_request: false,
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
        let is_majority_unreachable = lease_token.is_none() && self.is_majority_unreachable(now);
        let highest = self.target_token_for_raise(now);
        let mut requests = Vec::new();
        for (node, node_vote) in self.node_votes.iter_mut().enumerate() {
            if node_vote.in_flight.is_some() || now < node_vote.backoff_until {
                continue;
            }
            let vote = node_vote.valid_vote(now);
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
                None if is_majority_unreachable
                    && (node_vote.vote.is_some() || node_vote.queued.is_some()) =>
                {
                    node_vote.build_withdraw_request()
                }
                None => node_vote.build_vote_request(lease_token),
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
            let due_at = match node_vote.valid_vote(now) {
                Some(vote) if self.lease_token.is_some() => vote.until,
                _ => node_vote.next_request_at,
            };
            wakeup = wakeup.min(due_at.max(node_vote.backoff_until));
        }
        if self.is_try && self.lease_token.is_none() {
            wakeup = wakeup.min(self.try_acquire_deadline());
        }
        wakeup.max(now.plus(Duration::from_micros(100)))
    }

    /// Returns true if the ballot is won and every node has given its vote. No request is then
    /// needed until a vote expires.
    pub(super) fn has_all_votes(&self, now: Instant) -> bool {
        self.lease_token.is_some()
            && self.node_votes.iter().all(|node_vote| {
                node_vote.in_flight.is_none() && node_vote.valid_vote(now).is_some()
            })
    }

    /// Processes a node's reply to the request that was in flight.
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
                node_vote.has_unanswered_request = false;
                node_vote.queued = None;
                node_vote.record_vote(token, deadline(sent, ttl));
            }
            NodeReply::Queued(queued) => {
                node_vote.has_unanswered_request = false;
                node_vote.queued = Some((sent, queued));
                // The node may have announced a vote over pub/sub while this request was in flight.
                // Keep that vote, unless its token shows that it predates this reply.
                node_vote.vote = node_vote.vote.filter(|vote| vote.token >= queued.min_token);
                node_vote.next_request_at =
                    now.plus(node_vote.poll_delay(queued, poll_interval, jitter));
                node_vote.claim_pushed_vote(ttl, now);
            }
            NodeReply::Gone => {
                node_vote.queued = None;
                node_vote.next_request_at = now;
                node_vote.backoff_until = now.plus(node_vote.next_backoff(poll_interval));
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
                node_vote.next_request_at = if matches!(request, NodeRequest::Withdraw { .. }) {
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
                node_vote.has_unanswered_request |= matches!(request, NodeRequest::Vote { .. });
                if self.lease_token.is_none() && matches!(request, NodeRequest::Raise(_)) {
                    // The `Raise` failed, so the vote's token on the node is unknown. Give the vote
                    // up and ask for a new one.
                    node_vote.give_up_vote();
                }
                node_vote.next_request_at = now;
                node_vote.backoff_until = now.plus(node_vote.next_backoff(poll_interval));
            }
        }
        self.try_to_win(now);
    }

    /// Processes a vote that the node announced over pub/sub.
    pub(super) fn on_vote_pushed(&mut self, node: usize, token: u64, now: Instant) {
        let ttl = self.ttl;
        let node_vote = &mut self.node_votes[node];
        node_vote.pushed_token = node_vote.pushed_token.max(token);
        node_vote.claim_pushed_vote(ttl, now);
        self.try_to_win(now);
    }

    /// Schedules an immediate request to this node, because its queue or its vote may have changed.
    /// A ballot that has already won keeps its votes.
    pub(super) fn poll_node_now(&mut self, node: usize, now: Instant) {
        self.node_votes[node].next_request_at = now;
    }

    /// Drops a vote that a forced release has revoked. If the ballot is already won, the vote is
    /// never requested again, because that would undo the forced release.
    pub(super) fn on_revoked(&mut self, node: usize, now: Instant) {
        let node_vote = &mut self.node_votes[node];
        node_vote.vote = None;
        node_vote.next_request_at = if self.lease_token.is_some() { Instant::NEVER } else { now };
    }

    /// Records one node's reply to a renewal. Returns the lease's deadline, or `None` if the reply
    /// is ignored or the lease lacks a majority.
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
        // If this renewal was sent before the node's last reply, it may have renewed an old vote,
        // with a token below `min_token`. Such a vote is unreliable, because a delayed request can
        // still make the node pass it on.
        let may_be_old = node_vote.last_reply_at > Some(sent) && lease_token < node_vote.min_token;
        // Ignore the renewal of a vote that the client no longer counts. The node may have restored
        // that vote from an old snapshot.
        if has_vote && (may_be_old || node_vote.vote.is_none()) {
            node_vote.next_request_at = now;
            return None;
        }
        if has_vote {
            node_vote.record_vote(lease_token, deadline(sent, ttl));
        } else {
            node_vote.vote = None;
            node_vote.next_request_at = now;
        }
        self.majority_expires_at(lease_token)
    }

    /// Returns true if the ballot was won, but no longer has valid votes from a majority.
    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.lease_token.is_some() && self.valid_votes(now).count() < self.majority()
    }

    pub(super) fn state(&self, now: Instant) -> BallotState {
        if let Some(token) = self.lease_token {
            return BallotState::Won(token, self.majority_expires_at(token).unwrap_or_default());
        }
        let replies =
            self.node_votes.iter().filter(|node_vote| node_vote.last_reply_at.is_some()).count();
        if self.is_try {
            // One "queued" reply doesn't prove that the lock is held, because that node may not
            // have seen the last release yet. Report `Busy` only at the deadline, or if other
            // waiters are ahead on so many nodes that a majority is impossible.
            let has_earlier_waiter = |node_vote: &&NodeVoteState| {
                node_vote.queued.is_some_and(|(_, queued)| queued.has_earlier_waiter)
            };
            let blocked = self.node_votes.iter().filter(has_earlier_waiter).count();
            if self.node_votes.len() - blocked < self.majority()
                || now >= self.try_acquire_deadline()
            {
                return BallotState::Busy;
            }
            return BallotState::Undecided;
        }
        match replies >= self.majority() {
            _ if self.is_majority_unreachable(now) => BallotState::NoMajority,
            true => BallotState::Queued,
            false => BallotState::Undecided,
        }
    }

    /// Returns the time at which `try_acquire` stops waiting for votes. Once a majority has queued
    /// the waiter, it waits for one more round trip or `MIN_TRY_ACQUIRE_WAIT`, whichever is longer.
    fn try_acquire_deadline(&self) -> Instant {
        let queued = self.node_votes.iter().filter(|node_vote| node_vote.queued.is_some());
        let mut replies: Vec<_> = queued.filter_map(|node_vote| node_vote.last_reply_at).collect();
        replies.sort_unstable();
        replies.get(self.majority() - 1).map_or(Instant::NEVER, |last_reply_at| {
            last_reply_at.plus(self.started_at.until(*last_reply_at).max(MIN_TRY_ACQUIRE_WAIT))
        })
    }

    /// Returns the nodes that may have a vote or a queue entry of this waiter. Each node's flag is
    /// true if a vote request may still be on its way. The release must then leave a tombstone, so
    /// that the node rejects that request.
    pub(super) fn nodes_to_release(&self) -> Vec<(usize, bool)> {
        let entry = |(node, node_vote): (usize, &NodeVoteState)| {
            let is_in_flight = matches!(node_vote.in_flight, Some((NodeRequest::Vote { .. }, _)));
            node_vote
                .was_contacted
                .then_some((node, node_vote.has_unanswered_request || is_in_flight))
        };
        self.node_votes.iter().enumerate().filter_map(entry).collect()
    }

    /// Returns the nodes that haven't replied for two poll intervals.
    pub(super) fn silent_nodes(&self, now: Instant) -> Vec<usize> {
        let silence_limit = self.poll_interval() * 2;
        let is_silent = |node_vote: &NodeVoteState| {
            node_vote.last_reply_at.unwrap_or(self.started_at).plus(silence_limit) <= now
        };
        (0..self.node_votes.len()).filter(|&node| is_silent(&self.node_votes[node])).collect()
    }

    fn is_majority_unreachable(&self, now: Instant) -> bool {
        self.node_votes.len() - self.silent_nodes(now).len() < self.majority()
    }

    fn valid_votes(&self, now: Instant) -> impl Iterator<Item = Vote> {
        self.node_votes.iter().filter_map(move |node_vote| node_vote.valid_vote(now))
    }

    /// Declares the ballot won, by setting `lease_token`, if a majority of the votes agrees on a
    /// safe token.
    ///
    /// A token is safe if it exceeds the tokens of all previous leases. Each previous token is
    /// stored on a majority of the nodes. So at least `n = votes + majority - nodes` of the current
    /// voters know it, and voted with a higher token. The `n` highest tokens are therefore safe.
    /// The chosen token must also be stored on a majority, for the sake of the next lease. Votes
    /// with a `Raise` in flight are excluded, because their nodes may already store a higher token.
    /// `inspect` would then report the wrong token.
    fn try_to_win(&mut self, now: Instant) {
        let is_raised = |node_vote: &&NodeVoteState| {
            matches!(node_vote.in_flight, Some((NodeRequest::Raise(_), _)))
        };
        let settled = self.node_votes.iter().filter(|node_vote| !is_raised(node_vote));
        let (tokens, majority) = (vote_tokens_highest_first(settled, now), self.majority());
        if self.lease_token.is_none() && tokens.len() >= majority {
            let above_all = tokens[tokens.len() + majority - self.node_votes.len() - 1];
            if above_all == tokens[majority - 1] {
                self.lease_token = Some(above_all);
            }
        }
    }

    /// Returns the highest token among the votes, if a majority has voted but the ballot isn't won.
    /// Votes with lower tokens must be raised to it.
    fn target_token_for_raise(&self, now: Instant) -> Option<u64> {
        let tokens = vote_tokens_highest_first(self.node_votes.iter(), now);
        (self.lease_token.is_none() && tokens.len() >= self.majority()).then(|| tokens[0])
    }

    /// Returns the time at which a lease with this token loses its majority, as its votes expire.
    fn majority_expires_at(&self, token: u64) -> Option<Instant> {
        let votes = self.node_votes.iter().filter_map(|node_vote| node_vote.vote);
        let mut expiries: Vec<_> =
            votes.filter(|vote| vote.token >= token).map(|vote| vote.until).collect();
        expiries.sort_unstable_by(|a, b| b.cmp(a));
        expiries.get(self.majority() - 1).copied()
    }
}

/// Returns the tokens of the votes, highest first.
fn vote_tokens_highest_first<'a>(
    node_votes: impl Iterator<Item = &'a NodeVoteState>,
    now: Instant,
) -> Vec<u64> {
    let votes = node_votes.filter_map(|node_vote| node_vote.valid_vote(now));
    let mut tokens: Vec<_> = votes.map(|vote| vote.token).collect();
    tokens.sort_unstable_by(|a, b| b.cmp(a));
    tokens
}

impl NodeVoteState {
    fn valid_vote(&self, now: Instant) -> Option<Vote> {
        self.vote.filter(|vote| now < vote.until)
    }

    /// Records a vote. Replies and pub/sub messages can arrive out of order, so this never lowers
    /// the token or the expiry.
    fn record_vote(&mut self, token: u64, until: Instant) {
        let vote = self.vote.get_or_insert(Vote { token, until });
        vote.token = vote.token.max(token);
        vote.until = vote.until.max(until);
    }

    /// Gives up the vote, and raises `min_token` so that a late message can't restore it.
    fn give_up_vote(&mut self) {
        if let Some(vote) = self.vote.take() {
            self.min_token = vote.token + 1;
        }
    }

    fn build_vote_request(&mut self, lease_token: Option<u64>) -> NodeRequest {
        if lease_token.is_some() {
            // The lease's deadline may rely on this vote, so the node must keep it. Clear it only
            // locally. Otherwise, `give_up_vote` would raise `min_token`, which lets the node pass
            // the vote on.
            self.vote = None;
        }
        self.give_up_vote();
        self.was_contacted = true;
        self.min_token = self.min_token.max(lease_token.unwrap_or_default());
        NodeRequest::Vote { is_queued: self.queued.is_some(), min_token: self.min_token }
    }

    fn build_withdraw_request(&mut self) -> NodeRequest {
        // Stop counting the vote before the request is sent, because the node may immediately give
        // the vote to another waiter.
        self.give_up_vote();
        if let Some((_, queued)) = self.queued.take() {
            self.min_token = self.min_token.max(queued.min_token);
        }
        NodeRequest::Withdraw { min_token: self.min_token }
    }

    /// Accepts a vote that was announced over pub/sub, if the node gave it after its last "queued"
    /// reply. The exact time of the vote is unknown. To be safe, its claim window starts when the
    /// request for that reply was sent.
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
        self.record_vote(self.pushed_token, until);
    }

    fn poll_delay(
        &mut self,
        queued: Queued,
        poll_interval: Duration,
        jitter: Duration,
    ) -> Duration {
        if queued.is_first && queued.is_foreign {
            let poll = self.foreign_poll_interval;
            self.foreign_poll_interval = (poll * 2).min(FOREIGN_HOLDER_POLL_RANGE.1);
            return poll.min(poll_interval);
        }
        match queued.remaining {
            Some(left) if queued.is_first && left < poll_interval => {
                left + Duration::from_millis(1)
            }
            _ => poll_interval + jitter,
        }
    }

    fn next_backoff(&mut self, poll_interval: Duration) -> Duration {
        let delay = self.backoff;
        self.backoff = (delay * 2).min(poll_interval.max(MIN_BACKOFF));
        delay
    }
}

#[cfg(test)]
mod tests;
