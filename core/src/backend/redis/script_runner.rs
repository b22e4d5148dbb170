//! Runs script calls on one server, by the rules for its [run](super::runs) and its replicas.
//!
//! Some commands must share a pipeline: ASKING comes before the call, and WAIT or ROLE after it. A call
//! that the server has rejected is retried after [a repair](super::repairs).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use redis::{Arg, Cmd, Pipeline, Value};

use super::error::RequestError;
use super::keys::slot;
use super::replication::{Attempt, Grant};
use super::replies::{parse_acquire_reply, parse_unsigned};
use super::runs::Primary;
use super::scripts::{self, Script};
use super::topology::endpoint::Endpoint;
use super::transport::connection::Connection;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route};
use crate::protocol::replicas::Write;
use crate::protocol::runs::{GrantHistory, Run};
use crate::runtime::clock::Instant;

/// The most retries of a call. A shard may lack both forms of its script, and refuse it in between.
const MAX_RETRIES: usize = 4;

/// Returns true if this error of a call leads to the retry with this number. A retry after READONLY
/// costs a connection, so it has a lower limit.
fn may_retry(error: &RequestError, retry: usize) -> bool {
    error.is_retryable() && retry <= if error.is_rejected_by_replica() { 2 } else { MAX_RETRIES }
}

/// The proof that a write needs from the replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplicaWait<'a> {
    /// This many replicas must acknowledge the write.
    Count { replicas: u32, timeout_ms: u64 },
    /// One replica must acknowledge a grant, if there is one. Only for single calls.
    Auto { history: &'a GrantHistory, timeout_ms: u64 },
    /// No replica may just have become the primary under Sentinel. Only a single call also counts
    /// the replicas for that.
    NoFailover,
}

/// Builds the WAIT command, which counts the replicas that have applied this connection's writes.
/// Replication is ordered, so those replicas also have everything that other clients wrote before.
fn wait_command(replicas: u32, timeout_ms: u64) -> Cmd {
    let mut wait = redis::cmd("WAIT");
    wait.arg(replicas).arg(timeout_ms);
    wait
}

fn check_replicas_acknowledged(
    reply: Option<Result<Value, RequestError>>,
    replicas: u32,
    timeout_ms: u64,
) -> Result<(), RequestError> {
    let count = reply.and_then(Result::ok).and_then(|reply| parse_unsigned(&reply)).unwrap_or(0);
    if count >= u64::from(replicas) {
        return Ok(());
    }
    Err(RequestError::Unacknowledged { replicas, timeout_ms })
}

/// The reply to one call.
#[derive(Clone)]
pub(crate) struct ScriptReply {
    pub(crate) value: Value,
    /// The replies to the runner's followers, up to the first one that the server has rejected.
    pub(crate) followers: Vec<Value>,
    /// The result of the [`ReplicaWait`], or `Ok` without one.
    pub(crate) acknowledged: Result<(), RequestError>,
    /// The run that has replied, if the runner has a `holder`.
    pub(crate) run: Run,
}

/// Runs calls of one script, and waits for the replicas if `replica_wait` is set.
#[derive(Clone, Copy)]
pub(super) struct ScriptRunner<'a> {
    pub(crate) script: &'a Script,
    pub(crate) replica_wait: Option<ReplicaWait<'a>>,
    /// The backend, if the calls concern its own leases and so must follow the rules for restarts.
    pub(crate) holder: Option<&'a RedisInner>,
    /// Further calls that share the pipeline and the [`ReplicaWait`] of a single call.
    pub(crate) followers: &'a [Cmd],
    /// True if a renewal among the calls [is urgent](crate::protocol::messages::Renewal::is_urgent).
    pub(crate) is_urgent: bool,
}

impl<'a> ScriptRunner<'a> {
    pub(crate) fn new(script: &'a Script) -> Self {
        ScriptRunner { script, replica_wait: None, holder: None, followers: &[], is_urgent: false }
    }

    /// Runs one call with EVALSHA, and falls back to EVAL if the server hasn't cached the script.
    pub(crate) async fn run(
        &self,
        manager: &ConnectionManager,
        call: &Cmd,
        asking: bool,
    ) -> Result<ScriptReply, RequestError> {
        let (mut retry, mut rejection) = (0, None);
        loop {
            let sent = Instant::now();
            match self.run_once(manager, call, asking, rejection.take()).await {
                Err(error) if may_retry(&error, retry + 1) => {
                    retry += 1;
                    // The last retry doesn't rely on the source that another call has sent.
                    rejection =
                        Some((error, if retry < MAX_RETRIES { sent } else { Instant::NEVER }));
                }
                reply => return reply,
            }
        }
    }

    /// Makes one attempt. A retry has the `rejection` of the previous one, and its send time.
    async fn run_once(
        &self,
        manager: &ConnectionManager,
        call: &Cmd,
        asking: bool,
        rejection: Option<(RequestError, Instant)>,
    ) -> Result<ScriptReply, RequestError> {
        let manager = self.manager(manager);
        let connection = self.connection(&manager).await?;
        let refusing_id = rejection.as_ref().and_then(|(error, _)| error.refusing_id());
        let primary = match self.known_primary(&connection, call) {
            Some(primary) if refusing_id.is_none() => primary,
            _ => {
                Box::pin(self.find_primary(&manager, &connection, call, asking, refusing_id))
                    .await?
            }
        };
        let needs_source = rejection.is_some_and(|(error, sent)| {
            sent == Instant::NEVER
                || error.is_missing_script() && connection.repairs.claim_source(self.script, sent)
        });
        let with_source = needs_source.then(|| self.script.to_eval_with_source(call));
        let (mut runner, run, is_in_grace) = (*self, primary.run, primary.is_in_grace());
        let checks_policy = self.checks_policy(&primary);
        let call = with_source.as_ref().unwrap_or(call);
        let call = self.adapt(call, &primary, is_in_grace, checks_policy);
        if is_in_grace {
            runner.followers = &[];
        }
        let is_alone = !asking && self.replica_wait.is_none() && runner.followers.is_empty();
        let reply = if is_alone && !matches!(manager.endpoint(), Endpoint::Primary(_)) {
            let value = manager.send_on(&connection, &call).await?;
            ScriptReply { value, followers: Vec::new(), acknowledged: Ok(()), run }
        } else {
            // Boxed, so that the future of a call without replicas stays small.
            Box::pin(runner.run_pipeline(&manager, &connection, &primary, call, asking)).await?
        };
        if checks_policy {
            primary.postpone_policy_check();
        }
        Ok(reply)
    }

    async fn run_pipeline(
        &self,
        manager: &ConnectionManager,
        connection: &Arc<Connection>,
        primary: &Arc<Primary>,
        call: Cmd,
        asking: bool,
    ) -> Result<ScriptReply, RequestError> {
        let (started, slot) = (Instant::now(), self.is_cluster().then(|| slot(first_key(&call))));
        let mut commands = pipeline(call, asking);
        for call in self.followers {
            commands.add_command(self.adapt(call, primary, false, false));
        }
        let mut attempt = None;
        match self.replica_wait {
            Some(ReplicaWait::Count { replicas, timeout_ms }) => {
                commands.add_command(wait_command(replicas, timeout_ms));
            }
            Some(ReplicaWait::Auto { .. }) => {
                attempt = Some(Attempt::begin(connection, primary, &mut commands));
            }
            Some(ReplicaWait::NoFailover) => drop(commands.cmd("ROLE")),
            None => {}
        }
        let replies = manager.send_and_confirm(connection, &commands).await?;
        let mut replies = replies.into_iter().skip(asking.into());
        let value = replies.next().ok_or(RequestError::NoNodeForSlot)??;
        let followers = Vec::from_iter(replies.by_ref().take(self.followers.len()));
        // A proxy's error doesn't say if Redis has run that call, and so has granted the next ones.
        let is_unclear = |error: &&RequestError| {
            !error.is_retryable()
                && self.holder.is_some_and(|it| it.server.translate_error(error).is_transient())
        };
        if let Some(error) = followers.iter().filter_map(|it| it.as_ref().err()).find(is_unclear) {
            return Err(RequestError::Unconfirmed(Box::new(error.clone())));
        }
        let followers = followers.into_iter().map_while(Result::ok).collect();
        let endpoint = manager.endpoint();
        let acknowledged = match (self.replica_wait, attempt) {
            (Some(ReplicaWait::Count { replicas, timeout_ms }), _) => {
                check_replicas_acknowledged(replies.next(), replicas, timeout_ms)
            }
            (Some(ReplicaWait::Auto { history, timeout_ms }), Some(attempt)) => {
                let token = parse_acquire_reply(&value).and_then(|reply| reply.token());
                let grant = token.map(|token| Grant { history, token, timeout_ms, endpoint, slot });
                attempt.finish(replies, grant).await
            }
            (Some(ReplicaWait::NoFailover), _) => {
                let _ = replies.next().map(|role| primary.observe(role));
                primary.judge_failover(endpoint, connection, Write::Release, started).await
            }
            _ => Ok(()),
        };
        Ok(ScriptReply { value, followers, acknowledged, run: primary.run })
    }

    /// Runs many calls of the script in one pipeline. Each call has its own result.
    pub(crate) async fn run_all(
        &self,
        manager: &ConnectionManager,
        calls: &Pipeline,
    ) -> Vec<Result<ScriptReply, RequestError>> {
        let run_once = async |calls: &Pipeline, refusing_ids: &BTreeSet<String>| {
            let results = self.run_all_once(manager, calls, refusing_ids).await;
            results.unwrap_or_else(|error| vec![Err(error); calls.len()])
        };
        let (mut results, mut has_sent_source) = (run_once(calls, &BTreeSet::new()).await, false);
        for retry in 1..=MAX_RETRIES {
            let (mut failed, mut retries, mut ids) = (Vec::new(), Pipeline::new(), BTreeSet::new());
            // Only the first call carries the script's source, because the server then caches it.
            // If that wasn't enough, all calls do, because a proxy may send each to another shard.
            let all_need_source = has_sent_source;
            for (i, call) in calls.cmd_iter().enumerate() {
                let Some(error) = results[i].as_ref().err().filter(|it| may_retry(it, retry))
                else {
                    continue;
                };
                let needs_source = error.is_missing_script()
                    && (!std::mem::replace(&mut has_sent_source, true) || all_need_source);
                let with_source = needs_source.then(|| self.script.to_eval_with_source(call));
                retries.add_command(with_source.unwrap_or_else(|| call.clone()));
                ids.extend(error.refusing_id().map(str::to_owned));
                failed.push(i);
            }
            for (i, result) in failed.into_iter().zip(run_once(&retries, &ids).await) {
                results[i] = result;
            }
        }
        results
    }

    async fn run_all_once(
        &self,
        manager: &ConnectionManager,
        calls: &Pipeline,
        refusing_ids: &BTreeSet<String>,
    ) -> Result<Vec<Result<ScriptReply, RequestError>>, RequestError> {
        let Some(first) = calls.cmd_iter().next() else { return Ok(Vec::new()) };
        let manager = self.manager(manager);
        let connection = self.connection(&manager).await?;
        let find_primary = |id| self.find_primary(&manager, &connection, first, false, id);
        for id in refusing_ids {
            find_primary(Some(id)).await?;
        }
        let primary = match self.known_primary(&connection, first) {
            Some(primary) => primary,
            None => match find_primary(None).await {
                // The other calls may have other slots, so each needs its own redirection.
                Err(error) if error.redirection().is_some() => Primary::unknown(),
                primary => primary?,
            },
        };
        let (mut adapted, is_in_grace) =
            (Pipeline::with_capacity(calls.len() + 1), primary.is_in_grace());
        let checks_policy = self.checks_policy(&primary);
        // A new run lacks the script, and would reject the whole batch.
        let loading = is_in_grace.then(|| self.script.to_eval_with_source(first));
        for call in loading.iter().chain(calls.cmd_iter().skip(is_in_grace.into())) {
            let call = self.adapt(call, &primary, is_in_grace, checks_policy && adapted.is_empty());
            adapted.add_command(call);
        }
        let holder = self.holder.filter(|_| self.is(&scripts::RENEW));
        let tracked = holder.and_then(|redis| redis.tracked.find(&connection));
        let send = async |commands: &Pipeline| match &tracked {
            Some(tracked) => tracked.renew(&manager, &connection, commands, self.is_urgent).await,
            None => manager.send_and_confirm(&connection, commands).await,
        };
        let (results, acknowledged) = match self.replica_wait {
            Some(ReplicaWait::NoFailover) => {
                let (endpoint, started) = (manager.endpoint(), Instant::now());
                let results = send(&adapted).await?;
                (
                    results,
                    primary.judge_failover(endpoint, &connection, Write::Renewal, started).await,
                )
            }
            Some(ReplicaWait::Count { replicas, timeout_ms }) => {
                let mut results =
                    send(adapted.add_command(wait_command(replicas, timeout_ms))).await?;
                let acknowledged = check_replicas_acknowledged(results.pop(), replicas, timeout_ms);
                (results, acknowledged)
            }
            _ => (send(&adapted).await?, Ok(())),
        };
        if checks_policy && matches!(results.first(), Some(Ok(_))) {
            primary.postpone_policy_check();
        }
        let reply = |value| ScriptReply {
            value,
            followers: Vec::new(),
            acknowledged: acknowledged.clone(),
            run: primary.run,
        };
        Ok(results.into_iter().map(|result| result.map(reply)).collect())
    }

    /// Adds the facts about this primary to a call.
    fn adapt(&self, call: &Cmd, primary: &Primary, is_in_grace: bool, checks_policy: bool) -> Cmd {
        let with_deadlines = || {
            let key = self.holder?.prefix.deadlines_key(slot(first_key(call)));
            self.script.with_deadlines.as_ref()?.to_call_with_key(call, &key)
        };
        let adapted = primary.needs_deadlines().then(with_deadlines).flatten();
        let mut call = adapted.unwrap_or_else(|| call.clone());
        if self.is(&scripts::RESTORE) {
            let start = primary.answer.as_ref().map_or(0, |answer| answer.start);
            call.arg(primary.run.number()).arg(start);
        }
        if self.script.with_deadlines.is_some() {
            call.arg(primary.view(is_in_grace, checks_policy, usize::MAX));
        }
        call
    }

    fn checks_policy(&self, primary: &Primary) -> bool {
        self.script.with_deadlines.is_some() && primary.is_policy_check_due()
    }

    fn is(&self, script: &Script) -> bool {
        std::ptr::eq(self.script, script)
    }

    /// Returns the manager of the connection that the calls use.
    fn manager<'m>(&self, manager: &'m ConnectionManager) -> Cow<'m, ConnectionManager> {
        match self.replica_wait {
            None | Some(ReplicaWait::NoFailover) => Cow::Borrowed(manager),
            Some(_) => Cow::Owned(manager.replica_wait_manager()),
        }
    }

    /// Returns the connection for the calls. Only those whose callers repeat them after a lost reply
    /// may leave before the sentinels have confirmed the primary.
    async fn connection(
        &self,
        manager: &ConnectionManager,
    ) -> Result<Arc<Connection>, RequestError> {
        use scripts::{ACQUIRE, RELEASE, RELEASE_BATCH, RENEW, TRANSFER};
        match [&ACQUIRE, &RELEASE, &RELEASE_BATCH, &RENEW, &TRANSFER].iter().any(|it| self.is(it)) {
            true => manager.unconfirmed_connection(self.is(&RELEASE)).await,
            false => manager.connection().await,
        }
    }

    fn is_cluster(&self) -> bool {
        self.holder.is_some_and(|redis| matches!(redis.route, Route::Cluster(_)))
    }

    /// Returns the primary behind a connection, unless the server must be asked for its run.
    fn known_primary(&self, connection: &Connection, call: &Cmd) -> Option<Arc<Primary>> {
        let Some(redis) = self.holder else { return Some(Arc::default()) };
        // The search for a run must not start the next one, or an idle client would reconnect each
        // time the server closes its idle connection.
        if !self.is(&scripts::RUN) {
            redis.runs.watch(connection, first_key(call));
        }
        connection.primary()
    }

    async fn find_primary(
        &self,
        manager: &ConnectionManager,
        connection: &Arc<Connection>,
        call: &Cmd,
        asking: bool,
        refusing_id: Option<&str>,
    ) -> Result<Arc<Primary>, RequestError> {
        let (Some(redis), key) = (self.holder, first_key(call)) else { return Ok(Arc::default()) };
        match refusing_id {
            Some(id) => redis.find_run_of(id, manager, connection, key, asking).await,
            None => redis.find_run(manager, connection, key, asking).await,
        }
    }
}

pub(super) fn pipeline(call: Cmd, asking: bool) -> Pipeline {
    let mut commands = Pipeline::with_capacity(4);
    if asking {
        commands.cmd("ASKING");
    }
    commands.add_command(call);
    commands
}

/// Returns the first key of a script call, which follows the script and the number of keys.
fn first_key(call: &Cmd) -> &[u8] {
    match call.args_iter().nth(3) {
        Some(Arg::Simple(key)) => key,
        _ => &[],
    }
}
