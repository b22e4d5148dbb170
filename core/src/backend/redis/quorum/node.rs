//! One server of a quorum: the requests to it, and the messages from it.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};

use super::QuorumInner;
use super::ballot::{NodeReply, Rank, VoteRequest};
use super::clock::Micros;
use crate::backend::redis::owner_value::owner_value;
use crate::backend::redis::replies::{bytes, newer_layout_error, parse_pttl, parse_unsigned};
use crate::backend::redis::scripts::{self, Script};
use crate::backend::redis::{RedisInner, whole_millis};
use crate::error::{Error, Result};
use crate::protocol::messages::{AcquireMode, LockRequest, Queued, Renewal};
use crate::protocol::owner::OwnerId;
use crate::runtime::clock::Instant;
use crate::token::Token;

pub(super) struct Node {
    pub(super) redis: RedisInner,
    /// True if a request is overdue. The server then gets only one request per poll interval until
    /// it replies.
    is_silent: AtomicBool,
    /// True if the last request failed or got no reply.
    is_unreachable: AtomicBool,
    /// The time of the last request that was let through while `is_silent` was set, in [`Instant`]
    /// nanoseconds.
    last_retry_at: AtomicU64,
}

/// The reply of `quorum_acquire.lua`.
pub(super) struct VoteReply {
    pub(super) reply: NodeReply,
    pub(super) time: Micros,
    pub(super) run_id: Vec<u8>,
}

impl Node {
    pub(super) fn new(redis: RedisInner) -> Self {
        Node {
            redis,
            is_silent: AtomicBool::new(false),
            is_unreachable: AtomicBool::new(false),
            last_retry_at: AtomicU64::new(0),
        }
    }

    /// Returns true if a request may be sent now. An unresponsive server gets only one request per
    /// `retry_interval`. Otherwise, requests would pile up on a frozen server, and all run when it
    /// resumes.
    pub(super) fn may_send(&self, now: Instant, retry_interval: Duration) -> bool {
        if !self.is_silent.load(Ordering::Acquire) {
            return true;
        }
        let last_retry_at = self.last_retry_at.load(Ordering::Acquire);
        let is_due = Instant::from_nanos(last_retry_at).plus(retry_interval) <= now;
        let (old, new) = (last_retry_at, now.as_nanos());
        is_due
            && self
                .last_retry_at
                .compare_exchange(old, new, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
    }

    /// Sets `is_silent`, and returns its previous value.
    pub(super) fn set_silent(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Ordering::AcqRel)
    }

    /// Logs a message when the server becomes unreachable or recovers.
    pub(super) fn log_reachability(&self, reply: &Result<NodeReply>) {
        match reply {
            Err(error) if !self.is_unreachable.swap(true, Ordering::AcqRel) => {
                tracing::warn!(%error, "a server of the quorum is unreachable");
            }
            Ok(_) if self.is_unreachable.swap(false, Ordering::AcqRel) => {
                tracing::info!(server = %self.redis.server, "a server of the quorum is reachable again");
            }
            _ => {}
        }
    }

    /// Returns the error for a server that is out of service.
    pub(super) fn out_of_service_error(&self) -> Error {
        self.redis.server.unavailable("gives no votes for longest_ttl after a restart or lost data")
    }

    pub(super) fn no_reply_error(&self) -> Error {
        self.redis.server.unavailable("does not reply")
    }

    /// Asks the server for its vote.
    pub(super) async fn request_vote(
        &self,
        waiter: &LockRequest,
        request: VoteRequest,
        longest_ttl: Duration,
    ) -> Result<VoteReply> {
        let mode = match request.mode {
            AcquireMode::Enqueue => "enqueue",
            AcquireMode::Poll => "poll",
            AcquireMode::Try => "try",
        };
        let rank = match request.rank {
            Rank::First => "first",
            Rank::Ticket => "ticket",
            Rank::Last => "last",
        };
        let mut call = self.build_call(&scripts::quorum::ACQUIRE, waiter);
        call.arg(&self.redis.channel_prefix).arg(whole_millis(waiter.ttl));
        call.arg(mode).arg(request.min_token).arg(rank);
        call.arg(whole_millis(longest_ttl)).arg(u8::from(request.use_uptime));
        let reply = self.redis.run(&scripts::quorum::ACQUIRE, &call, 0).await?;
        parse_vote_reply(&reply)
            .unwrap_or_else(|| Err(self.redis.server.unexpected_reply_error("an acquire")))
    }

    /// Raises the token of the server's vote, and renews that vote.
    pub(super) async fn raise(&self, waiter: &LockRequest, token: u64) -> Result<NodeReply> {
        let call = self.build_renew_call(waiter, waiter.ttl, token);
        let reply = self.redis.run(&scripts::quorum::RENEW, &call, 0).await?;
        Ok(if self.parse_renew_reply(&reply)? { NodeReply::Raised } else { NodeReply::Lost })
    }

    /// Gives back the server's vote, or removes the queue entry. Returns true if the lease still
    /// had the vote.
    pub(super) async fn release(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        tombstone: bool,
        cooldown: Option<Duration>,
    ) -> Result<bool> {
        let mut call = self.build_call(&scripts::quorum::RELEASE, waiter);
        call.arg(&self.redis.channel_prefix)
            .arg(token.map_or(0, Token::get))
            .arg(u8::from(tombstone));
        if let Some(cooldown) = cooldown {
            call.arg(whole_millis(cooldown).max(1));
        }
        match self.redis.run(&scripts::quorum::RELEASE, &call, 0).await? {
            Value::Int(released) => Ok(released == 1),
            _ => Err(self.redis.server.unexpected_reply_error("a release")),
        }
    }

    /// Renews the server's votes for these leases. Each result is true if the vote still exists.
    pub(super) async fn renew(&self, leases: &[Renewal]) -> Vec<Result<bool>> {
        let mut batch = self.redis.new_batch(leases.len());
        for Renewal { waiter, token, ttl } in leases {
            let call = self.build_renew_call(waiter, *ttl, token.get());
            self.redis.add_to_batch(&mut batch, call, 0);
        }
        let replies = self.redis.run_all(&scripts::quorum::RENEW, &batch, None).await;
        let renewed = |reply: std::result::Result<Value, _>| match reply {
            Ok(reply) => self.parse_renew_reply(&reply),
            Err(error) => Err(self.redis.server.translate_error(&error)),
        };
        replies.into_iter().map(renewed).collect()
    }

    fn build_call(&self, script: &Script, waiter: &LockRequest) -> Cmd {
        let keys = self.redis.prefix.keys(&waiter.name);
        let mut call = script.call(4);
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(self.redis.prefix.quorum_status_key())
            .arg(owner_value(waiter, self.redis.client));
        call
    }

    fn build_renew_call(&self, waiter: &LockRequest, ttl: Duration, token: u64) -> Cmd {
        let mut call = self.build_call(&scripts::quorum::RENEW, waiter);
        call.arg(whole_millis(ttl)).arg(token);
        call
    }

    fn parse_renew_reply(&self, reply: &Value) -> Result<bool> {
        match reply {
            Value::Int(renewed @ (0 | 1)) => Ok(*renewed == 1),
            _ => Err(self.redis.server.unexpected_reply_error("a renewal")),
        }
    }
}

/// Parses the reply of `quorum_acquire.lua`. Returns `None` if it is malformed.
fn parse_vote_reply(reply: &Value) -> Option<Result<VoteReply>> {
    let Value::Array(fields) = reply else { return None };
    let [kind, time, run_id, fields @ ..] = fields.as_slice() else { return None };
    let reply = match (bytes(kind)?, fields) {
        (b"granted", [token]) => NodeReply::Vote(parse_unsigned(token)?),
        (b"queued", [remaining, min_token, first, foreign]) => NodeReply::Queued(Queued {
            remaining: parse_pttl(remaining)?,
            min_token: parse_unsigned(min_token)?,
            first: parse_unsigned(first)? == 1,
            foreign: parse_unsigned(foreign)? == 1,
        }),
        (b"taken", [holder]) => NodeReply::Taken {
            later_holder: std::str::from_utf8(bytes(holder)?).ok()?.parse().ok(),
        },
        (b"out", []) => NodeReply::OutOfService,
        (b"gone", []) => NodeReply::Gone,
        (b"newer", []) => return Some(Err(newer_layout_error())),
        _ => return None,
    };
    Some(Ok(VoteReply { reply, time: parse_unsigned(time)?, run_id: bytes(run_id)?.to_vec() }))
}

/// Listens to the messages of one server.
pub(super) struct NodeListener {
    pub(super) quorum: Weak<QuorumInner>,
    pub(super) node: usize,
}

impl crate::backend::EventSink for NodeListener {
    fn on_notifications_missed(&self) {
        if let Some(quorum) = self.quorum.upgrade() {
            quorum.update_all_ballots(|ballot, now| ballot.poll_node_now(self.node, now));
        }
    }

    fn on_lock_changed(&self, owner: OwnerId) {
        let Some(quorum) = self.quorum.upgrade() else { return };
        quorum.update_ballot(Some(owner), |ballot, now| ballot.poll_node_now(self.node, now));
    }

    fn on_revoked(&self, owner: OwnerId) {
        let Some(quorum) = self.quorum.upgrade() else { return };
        quorum.update_ballot(Some(owner), |ballot, now| ballot.on_revoked(self.node, now));
    }

    fn on_granted(&self, _: OwnerId, _: u64) {}

    fn on_lease_extended(&self, _: OwnerId, _: crate::protocol::instant::Instant) {}

    fn is_waiting(&self, _: OwnerId) -> bool {
        false
    }
}
