//! A ballot's state for one node.
//!
//! [`Standing`] is the waiter's state on the node. These events change it:
//!
//! | Event | From | To |
//! |---|---|---|
//! | reply `Vote`, `Queued`, `Taken` or `OutOfService` | all but `Revoked` | that standing |
//! | reply `Gone` or `Lost` | all but `Revoked` | `Unknown` |
//! | pushed vote, before the ballot is won | `Queued` | `Voted` |
//! | new vote request, failed `Raise` or rejected renewal | `Voted` | `Unknown` |
//! | forced release | all | `Revoked` for a lease, otherwise `Unknown` |
//!
//! [`Request`] runs from `Due` to `InFlight`. A reply makes it `Due` again, and an error starts a
//! `Backoff`. [`Leftover`] only grows, from `None` over `Entry` to `Unanswered`.

use std::time::Duration;

use super::{NodeReply, NodeRequest, Rank, Timing, VoteRequest};
use crate::protocol::messages::{AcquireMode, Queued};
use crate::protocol::owner::OwnerId;
use crate::protocol::timing::{claim_window, deadline};
use crate::protocol::waiter::Leftover;
use crate::runtime::clock::Instant;

/// The first and the longest poll interval behind a holder whose release sends no message.
const FAST_POLL_RANGE: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));
/// The delay before a try asks again for the vote of a later try.
const TRY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The retry delay after a first error. Each further error doubles it, up to the poll interval.
const MIN_BACKOFF: Duration = Duration::from_millis(20);

/// One node's vote: its token, and the time until which the client may rely on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vote {
    pub(super) token: u64,
    pub(super) until: Instant,
}

/// The waiter's state on a node, as far as the client knows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Standing {
    Unknown,
    /// The request that was sent at `sent` left the waiter in the queue, with this rank. Any later
    /// vote has at least `min_token`.
    Queued {
        sent: Instant,
        rank: Rank,
        min_token: u64,
    },
    /// A try found the vote taken; see [`NodeReply::Taken`].
    Taken {
        later_holder: Option<OwnerId>,
    },
    Voted(Vote),
    /// A forced release took the lease's vote. Asking for it again would undo that release.
    Revoked,
    /// The node gives no votes for now. `used_uptime` is the request's `use_uptime`.
    OutOfService {
        used_uptime: bool,
    },
}

/// The next or current request to a node. A node gets one request at a time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Due(Instant),
    /// `is_outdated` is true if the node has changed since, so that another request must follow.
    InFlight {
        request: NodeRequest,
        sent: Instant,
        is_outdated: bool,
    },
    /// Like `Due`, but no event brings the request forward.
    Backoff(Instant),
}

pub(super) struct NodeState {
    pub(super) standing: Standing,
    pub(super) request: Request,
    /// The data that the release must remove from this node.
    pub(super) leftover: Leftover,
    /// The lowest token that still counts. The client has given up all votes with lower tokens.
    pub(super) min_token: u64,
    /// The highest token of any vote that the node has announced over pub/sub, since the last
    /// vote request.
    pub(super) pushed_token: u64,
    /// The time of the node's last reply, not counting errors and "out of service".
    pub(super) last_reply_at: Option<Instant>,
    /// The number of requests that have failed in a row.
    failures: u32,
    fast_poll_interval: Duration,
}

impl NodeState {
    pub(super) fn new(now: Instant) -> Self {
        NodeState {
            standing: Standing::Unknown,
            request: Request::Due(now),
            leftover: Leftover::None,
            min_token: 0,
            pushed_token: 0,
            last_reply_at: None,
            failures: 0,
            fast_poll_interval: FAST_POLL_RANGE.0,
        }
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        if let Standing::Voted(vote) = self.standing { Some(vote) } else { None }
    }

    pub(super) fn valid_vote(&self, now: Instant) -> Option<Vote> {
        self.vote().filter(|vote| now < vote.until)
    }

    pub(super) fn in_flight(&self) -> Option<NodeRequest> {
        if let Request::InFlight { request, .. } = self.request { Some(request) } else { None }
    }

    pub(super) fn is_out_of_service(&self) -> bool {
        matches!(self.standing, Standing::OutOfService { .. })
    }

    /// Returns true if the node's last request got a reply, even if that was "out of service".
    pub(super) fn has_replied(&self) -> bool {
        self.failures == 0 && (self.last_reply_at.is_some() || self.is_out_of_service())
    }

    /// Returns true after two errors in a row. A single error may only show a stale connection.
    pub(super) fn has_failed(&self) -> bool {
        self.failures >= 2
    }

    /// Brings the next request forward to `at`, because the node's queue or vote may have changed.
    pub(super) fn poll_at(&mut self, at: Instant) {
        match &mut self.request {
            Request::Due(due) => *due = at.min(*due),
            Request::InFlight { is_outdated, .. } => *is_outdated = true,
            Request::Backoff(_) => {}
        }
    }

    /// Records a vote. Replies and pub/sub messages can arrive out of order, so this never lowers
    /// the token or the expiry.
    pub(super) fn record_vote(&mut self, token: u64, until: Instant) {
        let old = self.vote().unwrap_or(Vote { token, until });
        self.set_standing(Standing::Voted(Vote {
            token: old.token.max(token),
            until: old.until.max(until),
        }));
    }

    /// Stops counting the vote, and returns it.
    pub(super) fn take_vote(&mut self) -> Option<Vote> {
        self.vote().inspect(|_| self.standing = Standing::Unknown)
    }

    /// Gives up the vote. The next request then lets the node pass it on.
    pub(super) fn give_up_vote(&mut self) {
        if let Some(vote) = self.take_vote() {
            self.min_token = vote.token.saturating_add(1);
        }
    }

    fn set_standing(&mut self, standing: Standing) {
        if !matches!(self.standing, Standing::Revoked) {
            self.standing = standing;
        }
    }

    /// Processes the reply to the request in flight.
    pub(super) fn on_reply(&mut self, reply: NodeReply, timing: Timing, now: Instant) {
        let Request::InFlight { request, sent, is_outdated } = self.request else { return };
        let vote_request = match request {
            NodeRequest::Vote(request) => Some(request),
            NodeRequest::Raise(_) => None,
        };
        let mut due = sent.plus(timing.poll_interval());
        match reply {
            NodeReply::Vote(token) => self.record_vote(token, deadline(sent, timing.ttl)),
            NodeReply::Raised => {
                if let (Some(_), NodeRequest::Raise(token)) = (self.vote(), request) {
                    self.record_vote(token, deadline(sent, timing.ttl));
                }
                // The raise may have taken the place of a poll that an earlier waiter asked for.
                due = now;
            }
            NodeReply::Queued(queued @ Queued { min_token, .. }) => {
                // The node may have pushed a vote while this request was in flight. Keep that vote,
                // unless its token shows that it predates this reply.
                if self.vote().is_none_or(|vote| vote.token < min_token) {
                    let rank = vote_request.map_or(Rank::Ticket, |request| request.rank);
                    self.set_standing(Standing::Queued { sent, rank, min_token });
                }
                due = now.plus(self.poll_delay(queued, timing));
            }
            NodeReply::Taken { later_holder } => {
                self.set_standing(Standing::Taken { later_holder });
                // A try that still waits for a slow node asks again, because an earlier try may
                // have given up. Otherwise each try could block the next one, without end.
                let slow = timing.silence_limit() / 4;
                due = now.plus(if later_holder.is_some() { TRY_POLL_INTERVAL } else { slow });
            }
            NodeReply::Gone | NodeReply::Lost => {
                self.set_standing(Standing::Unknown);
                due = now.plus(MIN_BACKOFF);
            }
            NodeReply::OutOfService => {
                let used_uptime = vote_request.is_some_and(|request| request.use_uptime);
                self.set_standing(Standing::OutOfService { used_uptime });
            }
            NodeReply::Failed => {
                self.leftover = self.leftover_if_unanswered();
                let backoff = MIN_BACKOFF * (1 << self.failures.min(10));
                self.request = Request::Backoff(now.plus(backoff.min(timing.poll_interval())));
                self.failures = self.failures.saturating_add(1);
                return;
            }
        }
        if matches!(reply, NodeReply::Vote(_) | NodeReply::Queued(_))
            && self.leftover == Leftover::None
        {
            self.leftover = Leftover::Entry;
        }
        if reply != NodeReply::OutOfService {
            self.last_reply_at = Some(now);
        }
        self.failures = 0;
        self.request = Request::Due(if is_outdated { now } else { due });
    }

    /// Returns the leftover if the request in flight never gets a reply. Only a poll can't create
    /// a vote or a queue entry when it arrives late.
    pub(super) fn leftover_if_unanswered(&self) -> Leftover {
        match self.in_flight() {
            Some(NodeRequest::Vote(VoteRequest { mode, .. })) if mode != AcquireMode::Poll => {
                Leftover::Unanswered
            }
            _ => self.leftover,
        }
    }

    /// Returns the send time of the last "queued" request, if the node has pushed a vote since.
    pub(super) fn pushed_after(&self) -> Option<Instant> {
        let Standing::Queued { sent, min_token, .. } = self.standing else { return None };
        (self.pushed_token >= min_token).then_some(sent)
    }

    /// Accepts a pushed vote, or polls if little of it is left. The exact time of the vote is
    /// unknown, so its claim window counts from the request that came before it.
    pub(super) fn claim_pushed_vote(&mut self, ttl: Duration, now: Instant) {
        let Some(sent) = self.pushed_after() else { return };
        let window = claim_window(ttl);
        let until = deadline(sent, window);
        if self.pushed_token >= self.min_token && now.until(until) >= window / 3 {
            self.record_vote(self.pushed_token, until);
        } else if self.in_flight().is_none() {
            self.poll_at(now);
        }
    }

    fn poll_delay(&mut self, queued: Queued, timing: Timing) -> Duration {
        let interval = timing.poll_interval();
        match queued.remaining {
            _ if queued.first && queued.foreign => self.next_fast_poll().min(interval),
            Some(left) if queued.first && left < interval + timing.jitter => {
                left + Duration::from_millis(1)
            }
            _ => interval + timing.jitter,
        }
    }

    fn next_fast_poll(&mut self) -> Duration {
        let delay = self.fast_poll_interval;
        self.fast_poll_interval = (delay * 2).min(FAST_POLL_RANGE.1);
        delay
    }
}
