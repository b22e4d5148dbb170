//! The requests for a client's own leases: acquire, transfer, release, renew and restore.

use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redis::Value;

use super::RedisInner;
use super::error::RequestError;
use super::keys::Keys;
use super::node::send::{Delivery, Outcome, Reply};
use super::script::replies::{self, AcquireScriptReply, parse_acquire_reply};
use super::script::{self, Call, Script, whole_millis};
use crate::diagnostics::ADVICE;
use crate::diagnostics::describe::HumanDuration;
use crate::error::{Error, Result};
use crate::protocol::messages::{
    AcquireMode, AcquireReply, FollowerGrants, LockRequest, Predecessor, Release, ReleaseReply,
    RenewReply, Renewal,
};
use crate::protocol::replicas::{DOUBT, Risk};
use crate::protocol::runs::Run;
use crate::protocol::timing::{INITIAL_BACKOFF, Validity};
use crate::runtime::clock::{Instant, sleep, with_timeout};
use crate::runtime::task::spawn;
use crate::token::Token;

impl RedisInner {
    pub(super) async fn acquire(
        &self,
        waiter: &LockRequest,
        mode: AcquireMode,
        followers: &[Arc<LockRequest>],
    ) -> Result<(AcquireReply, FollowerGrants)> {
        let call = self.acquire_call(waiter, mode, None);
        let previous = once(waiter).chain(followers.iter().map(|it| &**it));
        let follow =
            |(it, previous): (&Arc<_>, _)| self.acquire_call(it, AcquireMode::Try, Some(previous));
        let calls = Vec::from_iter(followers.iter().zip(previous).map(follow));
        let sent = Instant::now();
        let count_pause = |error: &Error| self.count_pause(sent, error);
        let reply = self.ask_for_grant(&call, &calls, waiter).await;
        let (verdict, reply) = reply.inspect_err(count_pause)?;
        // A follower that the server has rejected ends the run, and then reports its own error.
        let tokens = reply.followers.iter().map_while(|it| parse_acquire_reply(it)?.token());
        let grant = |(token, follower): (Token, &Arc<LockRequest>)| {
            self.context.observe_token(token.get());
            follower.history.confirm(reply.run);
            (token, Validity::FullTtl)
        };
        let grants = tokens.zip(followers).map(grant).collect();
        Ok((self.judge_acquire(verdict, reply.run, mode).inspect_err(count_pause)?, grants))
    }

    /// Counts the time from a request until its retry as paused, if the server has made or would make
    /// a grant that doesn't count yet.
    fn count_pause(&self, sent: Instant, error: &Error) {
        if error.pause().is_some() || error.was_request_applied() && error.is_transient() {
            let retry = Instant::now().plus(error.pause().unwrap_or_default());
            self.context.events.on_pause(sent, retry);
        }
    }

    /// Builds a call of the acquire script. A follower's call names the `previous` request.
    fn acquire_call(
        &self,
        waiter: &LockRequest,
        mode: AcquireMode,
        previous: Option<&LockRequest>,
    ) -> Call {
        let keys = previous.map(|previous| self.context.prefix.keys(&previous.name));
        let key = keys.map(|keys| if waiter.limit > 1 { keys.leases() } else { keys.lock });
        let mode = match mode {
            AcquireMode::Enqueue => "enqueue",
            AcquireMode::Poll => "poll",
            AcquireMode::Try => "try",
        };
        self.call(&script::ACQUIRE, waiter, key)
            .arg(whole_millis(waiter.ttl))
            .arg(mode)
            .arg(format!("{:016}", self.context.highest_token.load(Ordering::Relaxed)))
            .arg((waiter.limit > 1).then_some(waiter.limit))
            .arg(previous.map(|previous| previous.owner.to_string()))
    }

    fn judge_acquire(
        &self,
        reply: AcquireScriptReply,
        run: Run,
        mode: AcquireMode,
    ) -> Result<AcquireReply> {
        match reply {
            AcquireScriptReply::Reply(reply) => {
                if reply == AcquireReply::Gone {
                    self.subscription.check_if_silent();
                }
                Ok(reply)
            }
            AcquireScriptReply::Queued(queued, last_token) => {
                self.context.observe_token(last_token);
                self.subscription.start(mode);
                Ok(AcquireReply::Queued(queued))
            }
            AcquireScriptReply::AlreadyGranted(token) => {
                if mode == AcquireMode::Poll {
                    self.subscription.check_if_silent();
                }
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            AcquireScriptReply::Later => {
                static HAS_WARNED: AtomicBool = AtomicBool::new(false);
                let text = format!(
                    "has just started or failed over, so its holders go first for {} (option restart_grace)",
                    HumanDuration(self.context.runs.grace)
                );
                let error = self.context.server.unavailable(&text);
                if !HAS_WARNED.swap(true, Ordering::Relaxed) {
                    tracing::warn!(target: ADVICE, "waiting for a grace period: {error}");
                }
                Err(error.mark_pause(run.grace_left(Instant::now())))
            }
            AcquireScriptReply::NewerLayout => Err(replies::newer_layout_error()),
        }
    }

    pub(super) async fn transfer(
        &self,
        from: Predecessor,
        to: &LockRequest,
    ) -> Result<AcquireReply> {
        let call = self.call(&script::TRANSFER, to, None).arg(whole_millis(to.ttl));
        let call = call
            .arg(from.owner.to_string())
            .arg(from.token.get())
            .arg(u8::from(from.needs_tombstone));
        match self.ask_for_grant(&call, &[], to).await?.0 {
            AcquireScriptReply::AlreadyGranted(token) => {
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            AcquireScriptReply::Reply(AcquireReply::Busy) => Ok(AcquireReply::Busy),
            _ => Err(self.context.server.unexpected_reply_error("a transfer")),
        }
    }

    /// Runs a script that can grant the lock. Fails if the grant doesn't count yet.
    async fn ask_for_grant(
        &self,
        call: &Call,
        followers: &[Call],
        waiter: &LockRequest,
    ) -> Result<(AcquireScriptReply, Reply)> {
        let delivery = Delivery { followers, ..self.with_proof(call.script, Some(waiter)) };
        let reply = self.router.send(call, delivery).await?;
        let verdict = parse_acquire_reply(&reply.value)
            .ok_or_else(|| self.context.server.unexpected_reply_error("an acquire"))?;
        let Some(token) = verdict.token() else { return Ok((verdict, reply)) };
        if let Err(cause) = &reply.acknowledged {
            let error = self.context.server.translate_error(cause).mark_request_applied();
            match cause {
                RequestError::NoReplicaCommand(..) => self.context.replicas.give_up(error)?,
                // The sentinels will soon stand in for a dead replica.
                RequestError::Unacknowledged { .. } if self.context.follows_sentinels() => {
                    return Err(error.mark_pause(INITIAL_BACKOFF));
                }
                _ => return Err(error),
            }
        }
        self.context.observe_token(token.get());
        waiter.history.confirm(reply.run);
        Ok((verdict, reply))
    }

    pub(super) async fn release(self: &Arc<Self>, release: Release) -> Result<ReleaseReply> {
        let Release { ref waiter, token, tombstone, cooldown } = release;
        let cooldown = Some(cooldown).filter(|it| !it.is_zero());
        let cooling = token
            .zip(cooldown.filter(|_| !self.context.runs.grace.is_zero()))
            .map(|(token, ttl)| Renewal { ttl, ..Renewal::new(waiter.clone(), token) });
        let token = token.map_or(0, Token::get);
        self.context.observe_token(token);
        let call = self
            .call(&script::RELEASE, waiter, None)
            .arg(token)
            // The request that restores a forgotten lease could still be on its way.
            .arg(u8::from(tombstone || waiter.history.is_forgotten()))
            .arg(cooldown.map(|cooldown| whole_millis(cooldown).max(1)));
        let sent = Instant::now();
        let reply = self.router.send(&call, self.with_proof(call.script, None)).await?;
        replies::unreached_waiters(&reply.value)
            .for_each(|it| self.context.events.on_lock_changed(it));
        let outcome = replies::parse_release_reply(&reply.value)
            .ok_or_else(|| self.context.server.unexpected_reply_error("a release"))?;
        let verdict = waiter.history.judge_release(outcome, reply.run, sent);
        match reply.acknowledged {
            Ok(()) => {}
            // Most lost replicas have only restarted, so the caller doesn't wait.
            Err(RequestError::Failover(Risk::MayBeReplaced, _)) => {
                spawn(self.clone().release_again(call))
            }
            Err(error) => return Err(self.context.server.translate_error(&error)),
        }
        // The work has run, so it also needs its cooldown if a new run has lacked the lease.
        let (is_stored, history) = (outcome == ReleaseReply::Released, &waiter.history);
        if let Some(lease) = cooling.filter(|_| is_stored || history.is_new_to(reply.run)) {
            // The grace period of the next run outlasts a short cooldown, but this run's may not.
            if !is_stored || lease.ttl > self.context.runs.grace {
                self.remember_cooldown(lease);
            }
            if is_stored {
                history.confirm(reply.run);
            } else {
                self.restore_cooldowns();
            }
        }
        Ok(verdict)
    }

    pub(super) async fn release_batch(&self, leases: &[(Arc<LockRequest>, Token)]) -> Result<bool> {
        let keys =
            Vec::from_iter(leases.iter().map(|(waiter, _)| self.context.prefix.keys(&waiter.name)));
        let locks = keys.iter().map(|it| it.lock.clone());
        let all = locks.chain(keys.iter().map(Keys::queue)).chain(keys.iter().map(Keys::record));
        let values = Vec::from_iter(leases.iter().map(|(it, _)| self.context.owner_value(it)));
        let call = script::RELEASE_BATCH.call(Vec::from_iter(all)).arg(values);
        let reply = match self.router.send(&call, self.with_proof(call.script, None)).await {
            Ok(reply) if reply.value != Value::Int(0) => reply,
            Err(error) if error.is_transient() => return Err(error),
            // A proxy may reject a script with the keys of several shards.
            _ => return Ok(false),
        };
        // A single release knows what to do about a primary that is in doubt.
        reply.acknowledged.map_err(|error| self.context.server.translate_error(&error))?;
        Ok(reply.value == Value::Int(1))
    }

    /// Repeats a release once the sentinels would have named a new primary.
    async fn release_again(self: Arc<Self>, call: Call) {
        sleep(DOUBT).await;
        let send = || self.router.run(&call);
        // The first request may be the one that finds the old primary replaced.
        let request = async { send().await.is_ok() || send().await.is_ok() };
        let _ = with_timeout(self.context.request_timeout, request).await;
    }

    pub(super) async fn renew(&self, leases: &[Renewal]) -> Vec<Result<RenewReply>> {
        let call = |Renewal { waiter, token, ttl, .. }: &Renewal| {
            self.context.observe_token(token.get());
            let keys = self.context.prefix.keys(&waiter.name);
            let (record, leases) = (keys.record(), (waiter.limit > 1).then(|| keys.leases()));
            let call = script::RENEW.call([keys.lock, record].into_iter().chain(leases));
            call.arg(self.context.owner_value(waiter)).arg(whole_millis(*ttl)).arg(token.get())
        };
        let calls = Vec::from_iter(leases.iter().map(call));
        let shortest = leases.iter().map(|it| &*it.waiter).min_by_key(|it| it.ttl);
        let shortest = shortest.filter(|_| leases.iter().any(|it| !it.is_confirmation));
        let is_urgent = leases.iter().any(|it| it.is_urgent);
        let delivery = Delivery { is_urgent, ..self.with_proof(&script::RENEW, shortest) };
        let last_runs = Vec::from_iter(leases.iter().map(|it| it.waiter.history.confirmed_by()));
        let replies = self.router.send_all(&Vec::from_iter(&calls), delivery).await;
        let mut undecided = Vec::new();
        let judge = |((lease, last), reply): ((&Renewal, _), Outcome)| {
            let reply = reply.map_err(|error| self.context.translate_write_error(&error))?;
            let renewed = replies::parse_renew_reply(&reply.value)
                .ok_or_else(|| self.context.server.unexpected_reply_error("a renewal"))?;
            let is_evicted = renewed == RenewReply::Forgotten;
            let renewed = match renewed {
                // A shard's restart looks like a flush, because another shard names the run.
                RenewReply::Flushed if self.context.runs.has_shards() => RenewReply::Forgotten,
                _ => lease.waiter.history.judge_renewal(renewed, reply.run, last),
            };
            let is_missing = matches!(renewed, RenewReply::Forgotten | RenewReply::Flushed);
            let may_restore = is_evicted || !self.context.runs.grace.is_zero();
            if let Err(RequestError::Failover(Risk::FailingOver, _)) = reply.acknowledged {
                if !is_missing {
                    return Ok(renewed);
                }
                // A primary may restart empty just before a replica with the lease replaces it.
                if may_restore && lease.waiter.history.is_new_to(reply.run) {
                    undecided.push(Renewal { ttl: DOUBT, ..lease.clone() });
                }
            }
            let renewed = if is_missing && !may_restore { RenewReply::Lost } else { renewed };
            reply
                .acknowledged
                .map(|()| renewed)
                .map_err(|it| self.context.server.translate_error(&it))
        };
        let results = leases.iter().zip(last_runs).zip(replies).map(judge).collect();
        // That failover may also hang or abort after the grace period, so a cooldown keeps rivals out.
        if !undecided.is_empty() {
            Box::pin(self.send_restores(&undecided, true)).await;
        }
        results
    }

    /// Restores leases, or the cooldowns of released leases whose runs have ended.
    pub(super) async fn restore(
        &self,
        leases: &[Renewal],
        are_cooldowns: bool,
    ) -> Vec<Result<RenewReply>> {
        let replies = self.send_restores(leases, are_cooldowns).await;
        let judge = |(lease, reply): (&Renewal, Outcome)| {
            let reply = reply.map_err(|error| self.context.translate_write_error(&error))?;
            let restored = replies::parse_renew_reply(&reply.value)
                .ok_or_else(|| self.context.server.unexpected_reply_error("a restore"))?;
            Ok(lease.waiter.history.judge_restore(restored, reply.run))
        };
        leases.iter().zip(replies).map(judge).collect()
    }

    async fn send_restores(&self, leases: &[Renewal], as_cooldowns: bool) -> Vec<Outcome> {
        let call = |Renewal { waiter, token, ttl, is_late, .. }: &Renewal| {
            let run = as_cooldowns.then(|| waiter.history.confirmed_by().to_string());
            let grace = is_late.then(|| whole_millis(self.context.runs.grace).to_string());
            self.call(
                &script::RESTORE,
                waiter,
                Some(self.context.prefix.keys(&waiter.name).tombstones()),
            )
            .arg(whole_millis(*ttl).max(1))
            .arg(token.get())
            .arg(run.unwrap_or_default())
            .arg(grace.unwrap_or_default())
        };
        let calls = Vec::from_iter(leases.iter().map(call));
        self.router.run_all(&calls).await
    }

    /// Starts a call with the lock's keys, the waiter's owner value and the channel prefix.
    fn call(
        &self,
        script: &'static Script,
        waiter: &LockRequest,
        extra_key: Option<String>,
    ) -> Call {
        let keys = self.context.prefix.keys(&waiter.name).common().into_iter().chain(extra_key);
        script.call(keys).arg(self.context.owner_value(waiter)).arg(&self.context.channel_prefix)
    }

    /// Returns the delivery with the [proof](super::node::context::Context::proof) that a script needs.
    fn with_proof<'a>(&self, script: &Script, lease: Option<&'a LockRequest>) -> Delivery<'a> {
        Delivery { proof: self.context.proof(script, lease), ..Delivery::default() }
    }
}
