//! Decides whether a write counts, from WAIT, ROLE and the sentinels' verdict.
//! [`crate::protocol::replicas`] has the rules of `replicas=auto`.
//!
//! WAIT blocks its connection, so one WAIT for each grant would add up behind a frozen replica, and
//! all attempts would time out without a reason. So a WAIT only follows an attempt that is alone on
//! its connection. Other grants share one short WAIT at a time, and each compares the result with
//! its own replication offset.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Shared;
use redis::{Pipeline, RedisResult, Value, cmd, from_redis_value};
use tokio::sync::oneshot;

use super::context::Context;
use super::primary::Primary;
use super::session::Session;
use super::{Lane, Node};
use crate::backend::redis::deployment::DeploymentKind;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::script::replies::{
    bytes, is_not_primary, parse_acquire_reply, parse_unsigned,
};
use crate::backend::redis::script::slots::lists_replica;
use crate::backend::redis::script::{Call, Script, WriteKind, whole_millis};
use crate::config::replicas::Replicas;
use crate::mutex::Mutex;
use crate::protocol::link::WAIT_REPLY_TIMEOUT;
use crate::protocol::messages::LockRequest;
use crate::protocol::replicas::{Questions, Report, Risk, Write};
use crate::protocol::runs::GrantHistory;
use crate::protocol::timing::PollSchedule;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;

/// The timeout of one WAIT, during which the other attempts on its connection are delayed.
const WAIT_TIMEOUT_MS: u64 = 50;

/// The proof that a write needs.
#[derive(Clone, Copy, Default)]
pub(crate) enum Proof<'a> {
    #[default]
    None,
    /// This many replicas must acknowledge the write.
    Count { replicas: u32, timeout_ms: u64 },
    /// One replica must acknowledge the grant of a single call, if there is a replica.
    Auto { history: &'a GrantHistory, timeout_ms: u64 },
    /// No replica may just have become the primary under Sentinel.
    NoFailover,
}

impl Proof<'_> {
    pub(super) fn lane(self) -> Lane {
        if matches!(self, Proof::None | Proof::NoFailover) { Lane::Main } else { Lane::Waits }
    }
}

impl Context {
    /// Returns the proof for a script. Its calls extend or grant no shorter lease than `lease`.
    ///
    /// A fixed number of replicas must have a renewal too, or a new primary would end the lease
    /// early. `auto` accepts that risk, so that a frozen replica costs no held lease.
    pub(crate) fn proof<'a>(&self, script: &Script, lease: Option<&'a LockRequest>) -> Proof<'a> {
        // The wait ends long before the request's timeout, so an unacknowledged grant can be undone.
        let timeout_ms = |lease: &LockRequest| {
            whole_millis(
                PollSchedule::FAST.request_timeout(lease.ttl, self.request_timeout) * 2 / 5,
            )
            .max(1)
        };
        match (script.needs.write, self.replicas.get(), lease) {
            (Some(_), Replicas::Count(replicas @ 1..), Some(lease)) => {
                Proof::Count { replicas, timeout_ms: timeout_ms(lease) }
            }
            (Some(WriteKind::Grant), Replicas::Auto, Some(lease)) => {
                Proof::Auto { history: &lease.history, timeout_ms: timeout_ms(lease) }
            }
            (Some(_), Replicas::Auto, _) if self.follows_sentinels() => Proof::NoFailover,
            _ => Proof::None,
        }
    }

    /// Returns true if the rules of `replicas=auto` under Sentinel apply.
    pub(crate) fn follows_sentinels(&self) -> bool {
        matches!(self.kind, DeploymentKind::Sentinel(_)) && self.replicas.get() == Replicas::Auto
    }
}

/// The attempts of one connection, and their newest shared WAIT.
#[derive(Default)]
pub(super) struct SharedWait {
    attempts: AtomicUsize,
    newest: Mutex<Option<WaitResult>>,
}

type WaitResult = Shared<oneshot::Receiver<Result<Report, RequestError>>>;

/// The proof of one attempt, from its request until the verdict.
pub(super) struct Inquiry<'a> {
    proof: Proof<'a>,
    node: &'a Node,
    session: &'a Arc<Session>,
    primary: &'a Arc<Primary>,
    call: &'a Call,
    questions: Questions,
    started: Instant,
}

impl<'a> Inquiry<'a> {
    /// Adds the questions about the replicas behind the calls in `commands`, if a proof is needed.
    ///
    /// WAIT counts the replicas that have applied this connection's writes. Replication is ordered,
    /// so those replicas also have everything that other clients wrote before.
    pub(super) fn begin(
        proof: Proof<'a>,
        node: &'a Node,
        session: &'a Arc<Session>,
        primary: &'a Arc<Primary>,
        call: &'a Call,
        commands: &mut Pipeline,
    ) -> Option<Self> {
        let (questions, wait) = match proof {
            Proof::None => return None,
            Proof::Count { replicas, timeout_ms } => {
                (Questions { wait: true, report: false }, (replicas, timeout_ms))
            }
            Proof::Auto { .. } => {
                let is_alone = session.shared_wait.attempts.fetch_add(1, Ordering::Relaxed) == 0;
                (primary.replicas.lock().questions(is_alone, Instant::now()), (1, WAIT_TIMEOUT_MS))
            }
            Proof::NoFailover => {
                let report = call.script.needs.write == Some(WriteKind::Release);
                (Questions { wait: false, report }, (0, 0))
            }
        };
        if questions.wait {
            commands.cmd("WAIT").arg(wait);
        }
        if questions.report {
            commands.cmd("ROLE");
        }
        Some(Inquiry { proof, node, session, primary, call, questions, started: Instant::now() })
    }

    /// Reads the `answers` behind the script's `reply`, and waits until the write counts.
    pub(super) async fn finish(
        self,
        reply: &Value,
        mut answers: impl Iterator<Item = Result<Value, RequestError>>,
    ) -> Result<(), RequestError> {
        let Questions { wait, report } = self.questions;
        let mut next = |is_asked: bool| is_asked.then(|| answers.next()).flatten();
        let (count, role) = (next(wait), next(report));
        let report = role.map(|role| self.primary.observe(role)).transpose();
        let (history, timeout_ms) = match self.proof {
            Proof::Auto { history, timeout_ms } => (history, timeout_ms),
            Proof::Count { replicas, timeout_ms } => {
                let count = count.and_then(|count| parse_unsigned(&count.ok()?));
                let error = RequestError::Unacknowledged { replicas, timeout_ms };
                return if count >= Some(replicas.into()) { Ok(()) } else { Err(error) };
            }
            _ if self.call.script.needs.write == Some(WriteKind::Release) => {
                return self.judge(Write::Release).await;
            }
            _ => return self.judge(Write::Renewal).await,
        };
        let report = report?;
        let answer = count.map(|count| self.primary.observe_wait(count)).transpose()?;
        self.primary.replicas.lock().is_slow |= answer == Some(false);
        let Some(token) = parse_acquire_reply(reply).and_then(|it| it.token()) else {
            if self.primary.is_in_grace() {
                // This begins a doubt now, which would otherwise only follow the grace period.
                let _ = self.judge(Write::Renewal).await;
            }
            return Ok(());
        };
        let first = match (answer, report) {
            (Some(true), _) => return self.judge(Write::Grant { is_acknowledged: true }).await,
            (None, None) => return self.judge(Write::Grant { is_acknowledged: false }).await,
            (_, Some(report)) => report,
            (_, None) => self.primary.observe(as_result(self.session.send(&cmd("ROLE")).await))?,
        };
        let offset = history.first_offset(self.primary.run, token, first.written);
        let is_acknowledged = self.wait_for_replica(offset, first, timeout_ms).await?;
        self.judge(Write::Grant { is_acknowledged }).await
    }

    /// Fails if the primary may have been replaced, so that the write doesn't count. A doubt first
    /// gets the answers of all sentinels, which usually end it.
    async fn judge(&self, write: Write) -> Result<(), RequestError> {
        let Some(sentinels) = self.node.endpoint.sentinels() else { return Ok(()) };
        let judge = || {
            let (opinion, reason) = sentinels.opinion(self.session.address(), self.started);
            let verdict = self.primary.replicas.lock().judge(write, opinion, Instant::now());
            verdict.map_err(|risk| RequestError::Failover(risk, reason.map(Arc::from)))
        };
        let verdict = judge();
        let Err(RequestError::Failover(Risk::MayBeReplaced, _)) = verdict else { return verdict };
        let doubt_since = self.primary.replicas.lock().doubt_since();
        sentinels.hear_all(doubt_since.unwrap_or_default()).await;
        judge()
    }

    /// Returns true once a replica has reached the `offset` of the grant, or false if no replica
    /// is there to wait for. `first` is a report from after the grant.
    async fn wait_for_replica(
        &self,
        offset: u64,
        first: Report,
        timeout_ms: u64,
    ) -> Result<bool, RequestError> {
        let deadline = Instant::now().plus(Duration::from_millis(timeout_ms));
        // A WAIT from before the grant says nothing about the grant, so it isn't counted.
        let (mut report, mut waits) = (first, 0);
        while report.acknowledged < offset {
            if report.acknowledged == 0 || waits < 2 && self.may_skip_replica().await {
                return Ok(false);
            }
            if waits > 0 && Instant::now() >= deadline {
                return Err(RequestError::Unacknowledged { replicas: 1, timeout_ms });
            }
            report =
                self.join_or_send_wait()?.await.map_err(|_| RequestError::RuntimeShutDown)??;
            waits += u32::from(report.written >= first.written);
            self.primary.replicas.lock().is_slow = report.acknowledged < offset || waits > 1;
        }
        Ok(report.acknowledged > 0)
    }

    /// Returns true if the replicas are silent, and other servers can vouch for the primary.
    async fn may_skip_replica(&self) -> bool {
        if !self.primary.replicas.lock().is_silent(Instant::now()) {
            return false;
        }
        if !self.node.context.is_cluster() {
            return self.node.endpoint.sentinels().is_some();
        }
        // A node only stops listing its replica if most primaries agree that the replica has failed.
        if !self.primary.replicas.lock().is_given_up {
            let layout = self.session.send(cmd("CLUSTER").arg("SLOTS")).await;
            let is_listed = layout.ok().and_then(|layout| lists_replica(&layout, self.call.slot()));
            self.primary.replicas.lock().is_given_up = is_listed == Some(false);
        }
        self.primary.replicas.lock().is_given_up
    }

    /// Runs the WAIT on the engine, so that a cancelled or blocked caller doesn't delay the others.
    fn join_or_send_wait(&self) -> Result<WaitResult, RequestError> {
        let mut newest = self.session.shared_wait.newest.lock();
        if let Some(pending) = newest.clone().filter(|it| it.clone().now_or_never().is_none()) {
            return Ok(pending);
        }
        let (session, primary) = (self.session.clone(), self.primary.clone());
        let (result, outcome) = oneshot::channel();
        Engine::current().map_err(|_| RequestError::RuntimeShutDown)?.spawn(async move {
            let reply = with_timeout(WAIT_REPLY_TIMEOUT, send_wait(&session, &primary)).await;
            let _ = result.send(reply.unwrap_or(Err(RequestError::TimedOut(WAIT_REPLY_TIMEOUT))));
        });
        Ok(newest.insert(outcome.shared()).clone())
    }
}

impl Drop for Inquiry<'_> {
    fn drop(&mut self) {
        if let Proof::Auto { .. } = self.proof {
            self.session.shared_wait.attempts.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Primary {
    /// Records a reply to ROLE.
    pub(crate) fn observe(
        &self,
        role: Result<Value, RequestError>,
    ) -> Result<Report, RequestError> {
        let role = role.map_err(|error| error.for_replica_command("ROLE"))?;
        let report = parse_role(&role).ok_or_else(|| match is_not_primary(&role) {
            true => RequestError::Failover(Risk::MayBeReplaced, None),
            false => RequestError::NoReplicaCommand("ROLE", None),
        })?;
        self.replicas.lock().observe(report, Instant::now());
        Ok(report)
    }

    /// Records a reply to WAIT, and returns true if a replica has answered.
    fn observe_wait(&self, count: Result<Value, RequestError>) -> Result<bool, RequestError> {
        let count = count.map_err(|error| error.for_replica_command("WAIT"))?;
        let is_acknowledged = parse_unsigned(&count) >= Some(1);
        if is_acknowledged {
            self.replicas.lock().observe_progress();
        }
        Ok(is_acknowledged)
    }
}

/// Parses a primary's reply to ROLE, which lists only online replicas. Returns `None` for the
/// shapes of Dragonfly, Kvrocks and KeyDB, which lack the offsets.
fn parse_role(role: &Value) -> Option<Report> {
    let [name, Value::Int(written), replicas] = role.as_sequence()? else { return None };
    let replicas = replicas.as_sequence().filter(|_| bytes(name) == Some(b"master"))?;
    let offset =
        |it: &Value| from_redis_value(it.clone()).map_or(0, |it: (Value, Value, u64)| it.2);
    let acknowledged = replicas.iter().map(offset).max().unwrap_or(0);
    Some(Report { written: u64::try_from(*written).ok()?, acknowledged, replicas: replicas.len() })
}

/// Returns the report after one WAIT.
///
/// A successful WAIT covers all earlier writes of this connection. A lagging replica may never
/// catch up with the newest write, so the offset that ROLE reports for the replica counts too.
async fn send_wait(session: &Session, primary: &Primary) -> Result<Report, RequestError> {
    let mut commands = redis::pipe();
    commands.cmd("WAIT").arg(1).arg(WAIT_TIMEOUT_MS).cmd("ROLE");
    let mut replies = session.send_all(&commands).await?;
    let mut last = || as_result(Ok(replies.pop().unwrap_or(Value::Nil)));
    let mut report = primary.observe(last())?;
    if primary.observe_wait(last())? {
        report.acknowledged = report.written;
    }
    Ok(report)
}

fn as_result(reply: RedisResult<Value>) -> Result<Value, RequestError> {
    Ok(reply?.extract_error()?)
}
