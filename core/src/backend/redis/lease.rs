//! The requests for a client's own leases: acquire, transfer, release, renew and restore.

use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::{Cmd, Value};

use super::error::RequestError;
use super::replies::{self, AcquireScriptReply, parse_acquire_reply};
use super::script_runner::{ReplicaWait, ScriptReply, ScriptRunner};
use super::scripts::{self, Script};
use super::{RedisInner, owner_value, whole_millis};
use crate::config::replicas::Replicas;
use crate::diagnostics::ADVICE;
use crate::diagnostics::describe::HumanDuration;
use crate::error::{Error, Result};
use crate::protocol::messages::{
    AcquireMode, AcquireReply, FollowerGrants, LockRequest, Predecessor, Release, ReleaseReply,
    RenewReply, Renewal,
};
use crate::protocol::replicas::{DOUBT, Risk};
use crate::protocol::runs::Run;
use crate::protocol::timing::{INITIAL_BACKOFF, PollSchedule, Validity};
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
        let (call, slot) = self.build_acquire(waiter, mode, None);
        let previous = once(waiter).chain(followers.iter().map(|it| &**it));
        let follow = |(it, previous): (&Arc<_>, _)| {
            self.build_acquire(it, AcquireMode::Try, Some(previous)).0
        };
        let calls = Vec::from_iter(followers.iter().zip(previous).map(follow));
        let sent = Instant::now();
        let count_pause = |error: &Error| self.count_pause(sent, error);
        let reply = self.ask_for_grant(&scripts::ACQUIRE, &call, &calls, slot, waiter).await;
        let (verdict, reply) = reply.inspect_err(count_pause)?;
        // A follower that the server has rejected ends the run, and then reports its own error.
        let tokens = reply.followers.iter().map_while(|it| parse_acquire_reply(it)?.token());
        let grant = |(token, follower): (Token, &Arc<LockRequest>)| {
            self.observe_token(token.get());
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
            self.runs.events.on_pause(sent, retry);
        }
    }

    /// Builds a call of the acquire script. A follower's call names the `previous` request.
    fn build_acquire(
        &self,
        waiter: &LockRequest,
        mode: AcquireMode,
        previous: Option<&LockRequest>,
    ) -> (Cmd, u16) {
        let keys = previous.map(|previous| self.prefix.keys(&previous.name));
        let key = keys.map(|keys| if waiter.limit > 1 { keys.leases() } else { keys.lock });
        let (mut call, slot) = self.build_call(&scripts::ACQUIRE, waiter, key);
        call.arg(whole_millis(waiter.ttl)).arg(match mode {
            AcquireMode::Enqueue => "enqueue",
            AcquireMode::Poll => "poll",
            AcquireMode::Try => "try",
        });
        call.arg(format!("{:016}", self.highest_token.load(Ordering::Relaxed)));
        if waiter.limit > 1 {
            call.arg(waiter.limit);
        }
        call.arg(previous.map(|previous| previous.owner.to_string()));
        (call, slot)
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
                self.observe_token(last_token);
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
                    HumanDuration(self.runs.grace)
                );
                let error = self.server.unavailable(&text);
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
        let (mut call, slot) = self.build_call(&scripts::TRANSFER, to, None);
        call.arg(whole_millis(to.ttl));
        call.arg(from.owner.to_string()).arg(from.token.get()).arg(u8::from(from.needs_tombstone));
        match self.ask_for_grant(&scripts::TRANSFER, &call, &[], slot, to).await?.0 {
            AcquireScriptReply::AlreadyGranted(token) => {
                Ok(AcquireReply::Granted(token, Validity::FullTtl))
            }
            AcquireScriptReply::Reply(AcquireReply::Busy) => Ok(AcquireReply::Busy),
            _ => Err(self.server.unexpected_reply_error("a transfer")),
        }
    }

    /// Runs a script that can grant the lock. Fails if the grant doesn't count yet.
    async fn ask_for_grant(
        &self,
        script: &Script,
        call: &Cmd,
        followers: &[Cmd],
        slot: u16,
        waiter: &LockRequest,
    ) -> Result<(AcquireScriptReply, ScriptReply)> {
        let (history, timeout_ms) = (&waiter.history, self.wait_timeout_ms(waiter.ttl));
        let replica_wait = match self.replicas.get() {
            Replicas::NONE => None,
            Replicas::Auto => Some(ReplicaWait::Auto { history, timeout_ms }),
            Replicas::Count(replicas) => Some(ReplicaWait::Count { replicas, timeout_ms }),
        };
        let runner = ScriptRunner { followers, ..self.runner(script, replica_wait) };
        let reply = self.send(runner, call, slot).await?;
        let verdict = parse_acquire_reply(&reply.value)
            .ok_or_else(|| self.server.unexpected_reply_error("an acquire"))?;
        let Some(token) = verdict.token() else { return Ok((verdict, reply)) };
        if let Err(cause) = &reply.acknowledged {
            let error = self.server.translate_error(cause).mark_request_applied();
            match cause {
                RequestError::NoReplicaCommand(..) => self.replicas.give_up(error)?,
                // The sentinels will soon stand in for a dead replica.
                RequestError::Unacknowledged { .. } if self.follows_sentinels() => {
                    return Err(error.mark_pause(INITIAL_BACKOFF));
                }
                _ => return Err(error),
            }
        }
        self.observe_token(token.get());
        history.confirm(reply.run);
        Ok((verdict, reply))
    }

    pub(super) async fn release(self: &Arc<Self>, release: Release) -> Result<ReleaseReply> {
        let Release { ref waiter, token, tombstone, cooldown } = release;
        let cooldown = Some(cooldown).filter(|it| !it.is_zero());
        let cooling = token
            .zip(cooldown.filter(|_| !self.runs.grace.is_zero()))
            .map(|(token, ttl)| Renewal { ttl, ..Renewal::new(waiter.clone(), token) });
        let token = token.map_or(0, Token::get);
        self.observe_token(token);
        let (mut call, slot) = self.build_call(&scripts::RELEASE, waiter, None);
        // The request that restores a forgotten lease could still be on its way.
        call.arg(token).arg(u8::from(tombstone || waiter.history.is_forgotten()));
        if let Some(cooldown) = cooldown {
            call.arg(whole_millis(cooldown).max(1));
        }
        let replica_wait = self.follows_sentinels().then_some(ReplicaWait::NoFailover);
        let sent = Instant::now();
        let reply = self.send(self.runner(&scripts::RELEASE, replica_wait), &call, slot).await?;
        replies::unreached_waiters(&reply.value).for_each(|owner| self.subscription.wake(owner));
        let outcome = replies::parse_release_reply(&reply.value)
            .ok_or_else(|| self.server.unexpected_reply_error("a release"))?;
        let verdict = waiter.history.judge_release(outcome, reply.run, sent);
        match reply.acknowledged {
            Ok(()) => {}
            // Most lost replicas have only restarted, so the caller doesn't wait.
            Err(RequestError::Failover(Risk::MayBeReplaced, _)) => {
                spawn(self.clone().release_again(call, slot))
            }
            Err(error) => return Err(self.server.translate_error(&error)),
        }
        // The work has run, so it also needs its cooldown if a new run has lacked the lease.
        let (is_stored, history) = (outcome == ReleaseReply::Released, &waiter.history);
        if let Some(lease) = cooling.filter(|_| is_stored || history.is_new_to(reply.run)) {
            // The grace period of the next run outlasts a short cooldown, but this run's may not.
            if !is_stored || lease.ttl > self.runs.grace {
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
        let keys = Vec::from_iter(leases.iter().map(|(waiter, _)| self.prefix.keys(&waiter.name)));
        let mut call = scripts::RELEASE_BATCH.call(3 * keys.len());
        keys.iter().for_each(|keys| _ = call.arg(&keys.lock));
        keys.iter().for_each(|keys| _ = call.arg(keys.queue()));
        keys.iter().for_each(|keys| _ = call.arg(keys.record()));
        for (waiter, _) in leases {
            call.arg(owner_value::owner_value(waiter, self.client));
        }
        let replica_wait = self.follows_sentinels().then_some(ReplicaWait::NoFailover);
        let runner = self.runner(&scripts::RELEASE_BATCH, replica_wait);
        let reply = match self.send(runner, &call, 0).await {
            Ok(reply) if reply.value != Value::Int(0) => reply,
            Err(error) if error.is_transient() => return Err(error),
            // A proxy may reject a script with the keys of several shards.
            _ => return Ok(false),
        };
        // A single release knows what to do about a primary that is in doubt.
        reply.acknowledged.map_err(|error| self.server.translate_error(&error))?;
        Ok(reply.value == Value::Int(1))
    }

    /// Repeats a release once the sentinels would have named a new primary.
    async fn release_again(self: Arc<Self>, call: Cmd, slot: u16) {
        sleep(DOUBT).await;
        let send = || self.send(self.runner(&scripts::RELEASE, None), &call, slot);
        // The first request may be the one that finds the old primary replaced.
        let request = async { send().await.is_ok() || send().await.is_ok() };
        let _ = with_timeout(self.request_timeout, request).await;
    }

    pub(super) async fn renew(&self, leases: &[Renewal]) -> Vec<Result<RenewReply>> {
        let mut batch = self.new_batch(leases.len());
        for Renewal { waiter, token, ttl, .. } in leases {
            self.observe_token(token.get());
            let keys = self.prefix.keys(&waiter.name);
            let is_exclusive = waiter.limit == 1;
            let mut call = scripts::RENEW.call(if is_exclusive { 2 } else { 3 });
            call.arg(&keys.lock).arg(keys.record());
            if !is_exclusive {
                call.arg(keys.leases());
            }
            call.arg(owner_value::owner_value(waiter, self.client))
                .arg(whole_millis(*ttl))
                .arg(token.get());
            self.add_to_batch(&mut batch, call, keys.slot);
        }
        // A fixed number of replicas must have the renewal too, or a new primary would end the lease
        // early. `auto` accepts that risk, so that a frozen replica costs no held lease.
        let shortest = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
        let replica_wait = match self.replicas.get() {
            Replicas::Count(replicas @ 1..) if leases.iter().any(|it| !it.is_confirmation) => {
                Some(ReplicaWait::Count { replicas, timeout_ms: self.wait_timeout_ms(shortest) })
            }
            _ => self.follows_sentinels().then_some(ReplicaWait::NoFailover),
        };
        let last_runs = Vec::from_iter(leases.iter().map(|it| it.waiter.history.confirmed_by()));
        let is_urgent = leases.iter().any(|it| it.is_urgent);
        let runner = ScriptRunner { is_urgent, ..self.runner(&scripts::RENEW, replica_wait) };
        let replies = self.send_all(runner, &batch).await;
        let mut undecided = Vec::new();
        let judge = |((lease, last), reply): ((&Renewal, _), Result<ScriptReply, RequestError>)| {
            let reply = reply.map_err(|error| self.translate_write_error(&error))?;
            let renewed = replies::parse_renew_reply(&reply.value)
                .ok_or_else(|| self.server.unexpected_reply_error("a renewal"))?;
            let is_evicted = renewed == RenewReply::Forgotten;
            let renewed = match renewed {
                // A shard's restart looks like a flush, because another shard names the run.
                RenewReply::Flushed if self.runs.has_shards() => RenewReply::Forgotten,
                _ => lease.waiter.history.judge_renewal(renewed, reply.run, last),
            };
            let is_missing = matches!(renewed, RenewReply::Forgotten | RenewReply::Flushed);
            let may_restore = is_evicted || !self.runs.grace.is_zero();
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
            reply.acknowledged.map(|()| renewed).map_err(|it| self.server.translate_error(&it))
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
        let judge = |(lease, reply): (&Renewal, Result<ScriptReply, RequestError>)| {
            let reply = reply.map_err(|error| self.translate_write_error(&error))?;
            let restored = replies::parse_renew_reply(&reply.value)
                .ok_or_else(|| self.server.unexpected_reply_error("a restore"))?;
            Ok(lease.waiter.history.judge_restore(restored, reply.run))
        };
        leases.iter().zip(replies).map(judge).collect()
    }

    async fn send_restores(
        &self,
        leases: &[Renewal],
        as_cooldowns: bool,
    ) -> Vec<Result<ScriptReply, RequestError>> {
        let mut batch = self.new_batch(leases.len());
        for Renewal { waiter, token, ttl, is_late, .. } in leases {
            let tombstones = self.prefix.keys(&waiter.name).tombstones();
            let (mut call, slot) = self.build_call(&scripts::RESTORE, waiter, Some(tombstones));
            let run = as_cooldowns.then(|| waiter.history.confirmed_by().to_string());
            call.arg(whole_millis(*ttl).max(1)).arg(token.get()).arg(run.unwrap_or_default());
            call.arg(
                is_late.then(|| whole_millis(self.runs.grace).to_string()).unwrap_or_default(),
            );
            self.add_to_batch(&mut batch, call, slot);
        }
        self.send_all(self.runner(&scripts::RESTORE, None), &batch).await
    }

    /// Starts a script call with the lock's keys, the waiter's owner value and the channel prefix.
    /// Returns the call and its cluster slot.
    fn build_call(
        &self,
        script: &Script,
        waiter: &LockRequest,
        extra_key: Option<String>,
    ) -> (Cmd, u16) {
        let keys = self.prefix.keys(&waiter.name);
        let mut call = script.call(4 + usize::from(extra_key.is_some()));
        call.arg(&keys.lock)
            .arg(keys.queue())
            .arg(keys.record())
            .arg(keys.leases())
            .arg(extra_key)
            .arg(owner_value::owner_value(waiter, self.client))
            .arg(&self.channel_prefix);
        (call, keys.slot)
    }

    pub(super) fn runner<'a>(
        &'a self,
        script: &'a Script,
        replica_wait: Option<ReplicaWait<'a>>,
    ) -> ScriptRunner<'a> {
        ScriptRunner { replica_wait, holder: Some(self), ..ScriptRunner::new(script) }
    }

    /// Returns true if the rules of `replicas=auto` under Sentinel apply.
    pub(super) fn follows_sentinels(&self) -> bool {
        self.server.has_sentinels() && self.replicas.get() == Replicas::Auto
    }

    /// Returns the time that the replicas get for a grant with this ttl. It ends long before the
    /// request's timeout, so fencelock can still undo an unacknowledged grant.
    fn wait_timeout_ms(&self, ttl: Duration) -> u64 {
        whole_millis(PollSchedule::FAST.request_timeout(ttl, self.request_timeout) * 2 / 5).max(1)
    }
}
