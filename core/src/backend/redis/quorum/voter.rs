//! The requests to one server of a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{FromRedisValue, from_redis_value};

use super::backlog::{Backlog, Cleanup};
use crate::backend::redis::error::ServerName;
use crate::backend::redis::node::send::Outcome;
use crate::backend::redis::owner_value::LockValue;
use crate::backend::redis::router::Router;
use crate::backend::redis::script::replies::newer_layout_error;
use crate::backend::redis::script::{Call, Script, quorum as scripts, whole_millis};
use crate::error::{Error, Result};
use crate::mutex::Mutex;
use crate::name::Name;
use crate::protocol::messages::{LockRequest, Renewal};
use crate::runtime::clock::{Instant, with_timeout};
use crate::token::Token;

/// The last run id of each server, and that server's name.
type RunIds = Mutex<Vec<Option<(String, ServerName)>>>;

pub(super) struct Voter {
    pub(super) index: usize,
    /// Leads to this server alone.
    pub(super) router: Router,
    pub(super) longest_ttl_ms: u64,
    pub(super) run_ids: Arc<RunIds>,
    pub(super) backlog: Mutex<Backlog>,
    pub(super) is_unreachable: AtomicBool,
    /// The time that the last vote took, or 0 if it failed.
    pub(super) latency_ms: AtomicU64,
}

/// The reply to a request for a vote.
#[derive(PartialEq, Eq)]
pub(super) enum Vote {
    Granted(Token),
    Refused {
        /// The start of the holder's value. It is empty if the vote is kept free for other callers.
        holder: Vec<u8>,
        /// The time since the server last gave its vote.
        age: Duration,
    },
    /// The owner id has ended.
    Gone,
}

impl Vote {
    pub(super) fn holder(&self) -> Option<&[u8]> {
        if let Vote::Refused { holder, .. } = self { Some(holder) } else { None }
    }
}

/// The state of a lease's vote on one server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VoteState {
    Kept,
    /// The vote was missing, and this renewal took it.
    Gained,
    Missing,
    /// The vote is missing, but the server may have forgotten it.
    OutOfService,
    /// This lease, or a later one, has been released.
    Released,
    Revoked,
}

impl Voter {
    /// Asks the server for its vote; `script/lua/quorum/vote.lua` lists the modes.
    pub(super) async fn vote(&self, waiter: &LockRequest, round: u64, mode: &str) -> Result<Vote> {
        let call = self.owner_call(&scripts::VOTE, waiter).arg(whole_millis(waiter.ttl));
        let call = call.arg(self.longest_ttl_ms).arg(round).arg(mode);
        let start = Instant::now();
        let reply = self.run(&call).await;
        let latency_ms = if reply.is_ok() { whole_millis(start.until(Instant::now())) } else { 0 };
        self.latency_ms.store(latency_ms, Ordering::Relaxed);
        self.log_reachability(reply.as_ref().err());
        let (result, run_id, number, holder): (String, String, u64, Vec<u8>) = reply?;
        self.check_identity(&run_id)?;
        match (result.as_str(), Token::new(number)) {
            ("granted", Some(token)) => Ok(Vote::Granted(token)),
            ("taken", _) if LockValue::parse(&holder) == LockValue::Newer => {
                Err(newer_layout_error())
            }
            ("taken" | "wanted", _) => {
                Ok(Vote::Refused { holder, age: Duration::from_micros(number) })
            }
            ("gone", _) => Ok(Vote::Gone),
            ("out", _) => Err(self.out_of_service_error()),
            _ => Err(self.unexpected_reply_error()),
        }
    }

    /// Renews votes, and raises their tokens; `script/lua/quorum/renew.lua` lists the modes.
    pub(super) async fn renew(&self, leases: &[Renewal], mode: &str) -> Vec<Result<VoteState>> {
        let call = |Renewal { waiter, token, ttl, .. }: &Renewal| {
            let call = self.owner_call(&scripts::RENEW, waiter).arg(whole_millis(*ttl));
            call.arg(token.get()).arg(self.longest_ttl_ms).arg(mode)
        };
        let calls = Vec::from_iter(leases.iter().map(call));
        let replies = self.router.run_all(&calls).await;
        let parse = |reply: Outcome| {
            let reply =
                reply.map_err(|error| self.router.context.server.translate_error(&error))?;
            let (state, run_id): (String, String) =
                from_redis_value(reply.value).map_err(|_| self.unexpected_reply_error())?;
            self.check_identity(&run_id)?;
            self.parse_state(&state)
        };
        replies.into_iter().map(parse).collect()
    }

    /// Gives the vote back. Also returns true if it is another client's turn.
    pub(super) async fn release(
        self: Arc<Self>,
        waiter: Arc<LockRequest>,
        token: Option<Token>,
        cooldown: Duration,
        tombstone: bool,
    ) -> Result<(VoteState, bool)> {
        let call = self.owner_call(&scripts::RELEASE, &waiter).arg(token.map_or(0, Token::get));
        let call = call.arg(whole_millis(cooldown)).arg(tombstone);
        let cleanup = Cleanup { owner: waiter.owner, round: u64::MAX, call };
        let (state, is_wanted): (String, bool) = self.clean_up(cleanup).await?;
        Ok((self.parse_state(&state)?, is_wanted))
    }

    /// Starts a script call with the keys of a name.
    pub(super) fn call(&self, script: &'static Script, name: &Name) -> Call {
        let prefix = &self.router.context.prefix;
        let keys = prefix.keys(name);
        let (queue, record) = (keys.queue(), keys.record());
        script.call([keys.lock, queue, record, prefix.quorum_status_key()])
    }

    pub(super) fn owner_call(&self, script: &'static Script, waiter: &LockRequest) -> Call {
        self.call(script, &waiter.name).arg(self.router.context.owner_value(waiter))
    }

    pub(super) async fn run<T: FromRedisValue>(&self, call: &Call) -> Result<T> {
        let reply = with_timeout(self.router.context.request_timeout, self.router.run(call)).await;
        let reply = reply.ok_or_else(|| self.no_reply_error())??;
        from_redis_value(reply).map_err(|_| self.unexpected_reply_error())
    }

    /// Fails if another address leads to the same server, which would then have two votes.
    pub(super) fn check_identity(&self, run_id: &str) -> Result<()> {
        let mut run_ids = self.run_ids.lock();
        run_ids[self.index] = None;
        if let Some((_, twin)) = run_ids.iter().flatten().find(|(other, _)| other == run_id) {
            return Err(Error::invalid(format!(
                "{twin} and {} are the same server; a quorum needs separate servers",
                self.router.context.server
            )));
        }
        run_ids[self.index] = Some((run_id.to_owned(), self.router.context.server.clone()));
        Ok(())
    }

    fn parse_state(&self, state: &str) -> Result<VoteState> {
        match state {
            "kept" => Ok(VoteState::Kept),
            "gained" => Ok(VoteState::Gained),
            "missing" => Ok(VoteState::Missing),
            "out" => Ok(VoteState::OutOfService),
            "released" => Ok(VoteState::Released),
            "revoked" => Ok(VoteState::Revoked),
            _ => Err(self.unexpected_reply_error()),
        }
    }

    fn log_reachability(&self, error: Option<&Error>) {
        match (error, self.is_unreachable.swap(error.is_some(), Ordering::AcqRel)) {
            (Some(error), false) => tracing::warn!(%error, "a server of the quorum is unreachable"),
            (None, true) => {
                tracing::info!(server = %self.router.context.server, "a server of the quorum is reachable again");
            }
            _ => {}
        }
    }

    pub(super) fn out_of_service_error(&self) -> Error {
        let text = "doesn't vote until longest_ttl has passed after a restart or data loss";
        self.router.context.server.unavailable(text).mark_recovering()
    }

    pub(super) fn no_reply_error(&self) -> Error {
        self.router.context.server.unavailable("does not reply")
    }

    fn unexpected_reply_error(&self) -> Error {
        self.router.context.server.unexpected_reply_error("a script of the quorum")
    }
}
