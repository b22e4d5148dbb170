//! One server of a quorum: the requests to it, and the messages from it.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};

use super::Nodes;
use super::ballot::{Answer, Ask, Queued};
use super::clock::Micros;
use crate::backend::redis::owner_value::owner_value;
use crate::backend::redis::replies::{bytes, newer_layout, remaining_time, unsigned};
use crate::backend::redis::scripts::{Script, vote};
use crate::backend::redis::transport::subscription::{Listener, owner};
use crate::backend::redis::{Shared, millis};
use crate::error::{Error, Result};
use crate::protocol::messages::{LockRequest, Renewal};
use crate::runtime::clock::Instant;
use crate::token::Token;

pub(super) struct Node {
    pub(super) server: Shared,
    /// The server let a request wait for too long.
    is_silent: AtomicBool,
    /// The last request failed or got no answer.
    is_away: AtomicBool,
    /// The time of the last request to the silent server, in nanoseconds of [`Instant`].
    probed: AtomicU64,
}

/// The service state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Since(Duration),
    /// The server has lost its data, or it is new.
    Never,
    Out,
}

impl Node {
    pub(super) fn new(server: Shared) -> Self {
        Node {
            server,
            is_silent: AtomicBool::new(false),
            is_away: AtomicBool::new(false),
            probed: AtomicU64::new(0),
        }
    }

    /// Returns true if the server may get a request. A silent server gets only one per `pause`,
    /// because a frozen server would later work through all of them.
    pub(super) fn may_be_asked(&self, now: Instant, pause: Duration) -> bool {
        if !self.is_silent.load(Ordering::Acquire) {
            return true;
        }
        let probed = self.probed.load(Ordering::Acquire);
        let is_due = Instant::from_nanos(probed).plus(pause) <= now;
        let (old, new) = (probed, now.as_nanos());
        is_due
            && self.probed.compare_exchange(old, new, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Notes if the server is silent. Returns true if it was silent before.
    pub(super) fn is_silent(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Ordering::AcqRel)
    }

    /// Logs that the server is away, or that it is back.
    pub(super) fn note(&self, answer: &Result<Answer>) {
        match answer {
            Err(error) if !self.is_away.swap(true, Ordering::AcqRel) => {
                tracing::warn!(%error, "a server of the quorum is away");
            }
            Ok(_) if self.is_away.swap(false, Ordering::AcqRel) => {
                tracing::info!(server = %self.server.server, "a server of the quorum is back");
            }
            _ => {}
        }
    }

    /// Returns the error for a server that is out of service.
    pub(super) fn out_of_service(&self) -> Error {
        self.server.server.unavailable(
            "gives no votes for longest_ttl after a restart, lost data or a clock jump",
        )
    }

    /// Sends one request of a place. Returns the answer and the server's time.
    pub(super) async fn ask(
        &self,
        waiter: &LockRequest,
        ask: Ask,
        longest_ttl: Duration,
    ) -> Result<(Answer, Option<Micros>)> {
        match ask {
            Ask::Vote { is_known, floor } => {
                let mut call = self.call(&vote::CONTEND, waiter);
                call.arg(&self.server.channels).arg(millis(waiter.ttl));
                call.arg(if is_known { "again" } else { "intro" });
                call.arg(floor).arg(millis(longest_ttl));
                let reply = self.server.run(&vote::CONTEND, &call, 0).await?;
                let (answer, time) =
                    contended(&reply).ok_or_else(|| self.server.server.unexpected("a look"))?;
                Ok((answer.ok_or_else(newer_layout)?, Some(time)))
            }
            Ask::Raise(token) => {
                let call = self.renewal(waiter, waiter.ttl, token);
                let reply = self.server.run(&vote::RENEW, &call, 0).await?;
                let (is_ours, time) = self.renewed(&reply)?;
                Ok((if is_ours { Answer::Raised } else { Answer::Lost }, Some(time)))
            }
            Ask::Forget { floor } => {
                let mut call = self.call(&vote::RELEASE, waiter);
                call.arg(&self.server.channels).arg(0).arg(0).arg(0).arg(floor);
                self.server.run(&vote::RELEASE, &call, 0).await?;
                Ok((Answer::Lost, None))
            }
        }
    }

    /// Gives back the server's vote, or the place in its queue. Returns true if the lease still had
    /// the vote.
    pub(super) async fn release(
        &self,
        waiter: &LockRequest,
        token: Option<Token>,
        tombstone: bool,
        rest: Option<Duration>,
    ) -> Result<bool> {
        let mut call = self.call(&vote::RELEASE, waiter);
        call.arg(&self.server.channels).arg(token.map_or(0, Token::get)).arg(u8::from(tombstone));
        if let Some(rest) = rest {
            call.arg(millis(rest).max(1));
        }
        match self.server.run(&vote::RELEASE, &call, 0).await? {
            Value::Int(released) => Ok(released == 1),
            _ => Err(self.server.server.unexpected("a release")),
        }
    }

    /// Renews the server's votes for these leases.
    pub(super) async fn renew(&self, leases: &[Renewal]) -> Vec<Result<(bool, Micros)>> {
        let mut batch = self.server.batch(leases.len());
        for Renewal { waiter, token, ttl } in leases {
            let call = self.renewal(waiter, *ttl, token.get());
            self.server.add(&mut batch, call, 0);
        }
        let replies = self.server.run_all(&vote::RENEW, &batch, None).await;
        let renewed = |reply: std::result::Result<Value, _>| match reply {
            Ok(reply) => self.renewed(&reply),
            Err(fault) => Err(self.server.server.explain(&fault)),
        };
        replies.into_iter().map(renewed).collect()
    }

    /// Returns the service state of the server. `quorum_status.lua` lists the values of `what`.
    pub(super) async fn mark(&self, what: &str, out: Duration) -> Result<(Service, Micros)> {
        let mut call = vote::MARK.call(1);
        call.arg(self.server.prefix.mark()).arg(what).arg(millis(out));
        let reply = self.server.run(&vote::MARK, &call, 0).await?;
        let service = |reply: &Value| match reply {
            Value::Int(-2) => Some(Service::Out),
            Value::Int(-1) => Some(Service::Never),
            other => Some(Service::Since(Duration::from_millis(unsigned(other)?))),
        };
        let known = match &reply {
            Value::Array(fields) => match fields.as_slice() {
                [mark, time] => service(mark).zip(unsigned(time)),
                _ => None,
            },
            _ => None,
        };
        known.ok_or_else(|| self.server.server.unexpected("the handshake"))
    }

    fn call(&self, script: &Script, waiter: &LockRequest) -> Cmd {
        let keys = self.server.prefix.keys(&waiter.name);
        let mut call = script.call(4);
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(self.server.prefix.mark())
            .arg(owner_value(waiter, self.server.client));
        call
    }

    fn renewal(&self, waiter: &LockRequest, ttl: Duration, token: u64) -> Cmd {
        let keys = self.server.prefix.keys(&waiter.name);
        let mut call = vote::RENEW.call(2);
        call.arg(&keys.lock).arg(keys.record()).arg(owner_value(waiter, self.server.client));
        call.arg(millis(ttl)).arg(format!("{token:016}"));
        call
    }

    fn renewed(&self, reply: &Value) -> Result<(bool, Micros)> {
        let known = match reply {
            Value::Array(fields) => match fields.as_slice() {
                [Value::Int(ours @ (0 | 1)), time] => unsigned(time).map(|time| (*ours == 1, time)),
                _ => None,
            },
            _ => None,
        };
        known.ok_or_else(|| self.server.server.unexpected("a renewal"))
    }
}

/// Parses the answer of `quorum_acquire.lua`. The inner `None` means that a newer layout holds the
/// lock.
fn contended(reply: &Value) -> Option<(Option<Answer>, Micros)> {
    let Value::Array(fields) = reply else { return None };
    let [what, time, fields @ ..] = fields.as_slice() else { return None };
    let answer = match (bytes(what)?, fields) {
        (b"granted", [token]) => Answer::Vote(unsigned(token)?),
        (b"queued", [remaining, floor, first, foreign, late]) => Answer::Queued(Queued {
            remaining: remaining_time(remaining)?,
            floor: unsigned(floor)?,
            is_first: unsigned(first)? == 1,
            is_foreign: unsigned(foreign)? == 1,
            is_late: unsigned(late)? == 1,
        }),
        (b"cold", [_]) => Answer::Out,
        (b"gone", []) => Answer::Gone,
        (b"newer", []) => return Some((None, unsigned(time)?)),
        _ => return None,
    };
    Some((Some(answer), unsigned(time)?))
}

/// Listens to the messages of one server.
pub(super) struct Ear {
    pub(super) nodes: Weak<Nodes>,
    pub(super) node: usize,
}

impl Listener for Ear {
    fn subscribed(&self) {
        if let Some(nodes) = self.nodes.upgrade() {
            nodes.each_place(|place, now| place.changed(self.node, now));
        }
    }

    fn heard(&self, message: &[u8]) {
        let Some(nodes) = self.nodes.upgrade() else { return };
        if let Some(value) = message.strip_prefix(b"look ") {
            nodes.of(owner(value), |place, now| place.changed(self.node, now));
        } else if let Some(value) = message.strip_prefix(b"lost ") {
            nodes.of(owner(value), |place, now| place.revoked(self.node, now));
        } else if let Some((value, token, time)) = pushed(message)
            && nodes.clock.trusts(time, Instant::now())
        {
            nodes.of(owner(value), |place, now| place.pushed(self.node, token, now));
        }
    }
}

/// Parses `<owner value> <token> <server microseconds>`.
fn pushed(message: &[u8]) -> Option<(&[u8], u64, Micros)> {
    let last = |message: &[u8]| -> Option<(usize, u64)> {
        let space = message.iter().rposition(|&b| b == b' ')?;
        Some((space, std::str::from_utf8(&message[space + 1..]).ok()?.parse().ok()?))
    };
    let (end, time) = last(message)?;
    let (end, token) = last(&message[..end])?;
    Some((&message[..end], token, time))
}
