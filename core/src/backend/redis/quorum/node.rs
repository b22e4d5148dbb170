//! One server of a quorum: the requests to it, and the messages from it.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};

use super::QuorumInner;
use super::ballot::{NodeReply, NodeRequest, Queued};
use super::clock::Micros;
use crate::backend::redis::owner_value::owner_value;
use crate::backend::redis::replies::{bytes, newer_layout_error, parse_pttl, parse_unsigned};
use crate::backend::redis::scripts::{self, Script};
use crate::backend::redis::transport::subscription::{Listener, parse_owner_id};
use crate::backend::redis::{RedisInner, whole_millis};
use crate::error::{Error, Result};
use crate::protocol::messages::{LockRequest, Renewal};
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

/// A quorum server's service state. Only a server that is in service may vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceState {
    InServiceFor(Duration),
    /// The server has lost its data, or it is new.
    Uninitialized,
    OutOfService,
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
        self.redis.server.unavailable(
            "gives no votes for longest_ttl after a restart, lost data or a clock jump",
        )
    }

    /// Sends one request of a ballot. Returns the reply and the server's time.
    pub(super) async fn send(
        &self,
        waiter: &LockRequest,
        request: NodeRequest,
        longest_ttl: Duration,
    ) -> Result<(NodeReply, Option<Micros>)> {
        match request {
            NodeRequest::Vote { is_queued, min_token } => {
                let mut call = self.build_call(&scripts::quorum::ACQUIRE, waiter);
                call.arg(&self.redis.channel_prefix).arg(whole_millis(waiter.ttl));
                call.arg(if is_queued { "poll" } else { "enqueue" });
                call.arg(min_token).arg(whole_millis(longest_ttl));
                let reply = self.redis.run(&scripts::quorum::ACQUIRE, &call, 0).await?;
                let (reply, time) = parse_vote_reply(&reply)
                    .ok_or_else(|| self.redis.server.unexpected_reply_error("an acquire"))?;
                Ok((reply.ok_or_else(newer_layout_error)?, Some(time)))
            }
            NodeRequest::Raise(token) => {
                let call = self.build_renew_call(waiter, waiter.ttl, token);
                let reply = self.redis.run(&scripts::quorum::RENEW, &call, 0).await?;
                let (has_vote, time) = self.parse_renew_reply(&reply)?;
                Ok((if has_vote { NodeReply::Raised } else { NodeReply::Lost }, Some(time)))
            }
            NodeRequest::Withdraw { min_token } => {
                let mut call = self.build_call(&scripts::quorum::RELEASE, waiter);
                call.arg(&self.redis.channel_prefix).arg(0).arg(0).arg(0).arg(min_token);
                self.redis.run(&scripts::quorum::RELEASE, &call, 0).await?;
                Ok((NodeReply::Lost, None))
            }
        }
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

    /// Renews the server's votes for these leases.
    pub(super) async fn renew(&self, leases: &[Renewal]) -> Vec<Result<(bool, Micros)>> {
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

    /// Runs `quorum_status.lua`; see that script for the values of `action`. Returns the resulting
    /// service state and the server's time.
    pub(super) async fn run_status_script(
        &self,
        action: &str,
        out_for: Duration,
    ) -> Result<(ServiceState, Micros)> {
        let mut call = scripts::quorum::STATUS.call(1);
        call.arg(self.redis.prefix.quorum_status_key()).arg(action).arg(whole_millis(out_for));
        let reply = self.redis.run(&scripts::quorum::STATUS, &call, 0).await?;
        let service = |reply: &Value| match reply {
            Value::Int(-2) => Some(ServiceState::OutOfService),
            Value::Int(-1) => Some(ServiceState::Uninitialized),
            other => {
                Some(ServiceState::InServiceFor(Duration::from_millis(parse_unsigned(other)?)))
            }
        };
        let parsed = match &reply {
            Value::Array(fields) => match fields.as_slice() {
                [status, time] => service(status).zip(parse_unsigned(time)),
                _ => None,
            },
            _ => None,
        };
        parsed.ok_or_else(|| self.redis.server.unexpected_reply_error("the handshake"))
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
        let keys = self.redis.prefix.keys(&waiter.name);
        let mut call = scripts::quorum::RENEW.call(2);
        call.arg(&keys.lock).arg(keys.record()).arg(owner_value(waiter, self.redis.client));
        call.arg(whole_millis(ttl)).arg(format!("{token:016}"));
        call
    }

    fn parse_renew_reply(&self, reply: &Value) -> Result<(bool, Micros)> {
        let parsed = match reply {
            Value::Array(fields) => match fields.as_slice() {
                [Value::Int(renewed @ (0 | 1)), time] => {
                    parse_unsigned(time).map(|time| (*renewed == 1, time))
                }
                _ => None,
            },
            _ => None,
        };
        parsed.ok_or_else(|| self.redis.server.unexpected_reply_error("a renewal"))
    }
}

/// Parses the reply of `quorum_acquire.lua`. The inner `None` means that a newer fencelock version
/// holds the lock.
fn parse_vote_reply(reply: &Value) -> Option<(Option<NodeReply>, Micros)> {
    let Value::Array(fields) = reply else { return None };
    let [kind, time, fields @ ..] = fields.as_slice() else { return None };
    let reply = match (bytes(kind)?, fields) {
        (b"granted", [token]) => NodeReply::Vote(parse_unsigned(token)?),
        (b"queued", [remaining, min_token, first, foreign, earlier]) => NodeReply::Queued(Queued {
            remaining: parse_pttl(remaining)?,
            min_token: parse_unsigned(min_token)?,
            is_first: parse_unsigned(first)? == 1,
            is_foreign: parse_unsigned(foreign)? == 1,
            has_earlier_waiter: parse_unsigned(earlier)? == 1,
        }),
        (b"out", [_]) => NodeReply::OutOfService,
        (b"gone", []) => NodeReply::Gone,
        (b"newer", []) => return Some((None, parse_unsigned(time)?)),
        _ => return None,
    };
    Some((Some(reply), parse_unsigned(time)?))
}

/// Listens to the messages of one server.
pub(super) struct NodeListener {
    pub(super) quorum: Weak<QuorumInner>,
    pub(super) node: usize,
}

impl Listener for NodeListener {
    fn on_subscribed(&self) {
        if let Some(quorum) = self.quorum.upgrade() {
            quorum.update_all_ballots(|ballot, now| ballot.poll_node_now(self.node, now));
        }
    }

    fn on_message(&self, message: &[u8]) {
        let Some(quorum) = self.quorum.upgrade() else { return };
        if let Some(value) = message.strip_prefix(b"poll ") {
            quorum.update_ballot(parse_owner_id(value), |ballot, now| {
                ballot.poll_node_now(self.node, now)
            });
        } else if let Some(value) = message.strip_prefix(b"lost ") {
            quorum.update_ballot(parse_owner_id(value), |ballot, now| {
                ballot.on_revoked(self.node, now)
            });
        } else if let Some((value, token, time)) = parse_vote_message(message)
            && quorum.clock.is_timestamp_plausible(time, Instant::now())
        {
            quorum.update_ballot(parse_owner_id(value), |ballot, now| {
                ballot.on_vote_pushed(self.node, token, now)
            });
        }
    }
}

/// Parses `<owner value> <token> <server microseconds>`.
fn parse_vote_message(message: &[u8]) -> Option<(&[u8], u64, Micros)> {
    let last = |message: &[u8]| -> Option<(usize, u64)> {
        let space = message.iter().rposition(|&b| b == b' ')?;
        Some((space, std::str::from_utf8(&message[space + 1..]).ok()?.parse().ok()?))
    };
    let (end, time) = last(message)?;
    let (end, token) = last(&message[..end])?;
    Some((&message[..end], token, time))
}
