//! Decides whether a write counts with `replicas=auto`. [`crate::protocol::replicas`] has the rules.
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

use super::error::RequestError;
use super::replies::{bytes, is_not_primary, parse_unsigned};
use super::runs::Primary;
use super::topology::endpoint::Endpoint;
use super::topology::slots::lists_replica;
use super::transport::connection::Connection;
use crate::mutex::Mutex;
use crate::protocol::replicas::{Questions, Report, Risk, Write};
use crate::protocol::runs::GrantHistory;
use crate::runtime::clock::{Instant, with_timeout};
use crate::runtime::engine::Engine;
use crate::token::Token;

/// The timeout of one WAIT, during which the other attempts on its connection are delayed.
const WAIT_TIMEOUT_MS: u64 = 50;
/// The time after which an unanswered WAIT stops keeping a dead connection open.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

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

impl Primary {
    /// Fails if this primary may have been replaced, so that a write that began at `started` doesn't
    /// count. A doubt first gets the answers of all sentinels, which usually end it.
    pub(super) async fn judge_failover(
        &self,
        endpoint: &Endpoint,
        connection: &Connection,
        write: Write,
        started: Instant,
    ) -> Result<(), RequestError> {
        let Endpoint::Primary(sentinels) = endpoint else { return Ok(()) };
        let judge = || {
            let (opinion, reason) = sentinels.opinion(connection.address(), started);
            let verdict = self.replicas().judge(write, opinion, Instant::now());
            verdict.map_err(|risk| RequestError::Failover(risk, reason.map(Arc::from)))
        };
        let verdict = judge();
        let Err(RequestError::Failover(Risk::MayBeReplaced, _)) = verdict else { return verdict };
        let doubt_since = self.replicas().doubt_since();
        sentinels.hear_all(doubt_since.unwrap_or_default()).await;
        judge()
    }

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
        self.replicas().observe(report, Instant::now());
        Ok(report)
    }

    /// Records a reply to WAIT, and returns true if a replica has answered.
    fn observe_wait(&self, count: Result<Value, RequestError>) -> Result<bool, RequestError> {
        let count = count.map_err(|error| error.for_replica_command("WAIT"))?;
        let is_acknowledged = parse_unsigned(&count) >= Some(1);
        if is_acknowledged {
            self.replicas().observe_progress();
        }
        Ok(is_acknowledged)
    }
}

/// The attempts of one connection, and their newest shared WAIT.
#[derive(Default)]
pub(super) struct SharedWait {
    attempts: AtomicUsize,
    newest: Mutex<Option<WaitResult>>,
}

type WaitResult = Shared<oneshot::Receiver<Result<Report, RequestError>>>;

/// A grant, and the facts that decide how long it waits.
pub(super) struct Grant<'a> {
    pub(super) history: &'a GrantHistory,
    pub(super) token: Token,
    pub(super) timeout_ms: u64,
    pub(super) endpoint: &'a Endpoint,
    /// The lock's slot, if its server belongs to a cluster.
    pub(super) slot: Option<u16>,
}

/// One attempt to acquire a lock, from its request until a replica has its grant.
pub(super) struct Attempt<'a> {
    connection: &'a Arc<Connection>,
    primary: &'a Arc<Primary>,
    questions: Questions,
    started: Instant,
}

impl<'a> Attempt<'a> {
    /// Adds the questions about the replicas behind the script call in `commands`.
    pub(super) fn begin(
        connection: &'a Arc<Connection>,
        primary: &'a Arc<Primary>,
        commands: &mut Pipeline,
    ) -> Self {
        let is_alone = connection.shared_wait.attempts.fetch_add(1, Ordering::Relaxed) == 0;
        let started = Instant::now();
        let questions = primary.replicas().questions(is_alone, started);
        if questions.wait {
            commands.cmd("WAIT").arg(1).arg(WAIT_TIMEOUT_MS);
        }
        if questions.report {
            commands.cmd("ROLE");
        }
        Attempt { connection, primary, questions, started }
    }

    /// Reads the answers, and waits until the grant counts, if the script has made one.
    pub(super) async fn finish(
        self,
        mut answers: impl Iterator<Item = Result<Value, RequestError>>,
        grant: Option<Grant<'_>>,
    ) -> Result<(), RequestError> {
        let Questions { wait, report } = self.questions;
        let mut next = |is_asked: bool| is_asked.then(|| answers.next()).flatten();
        let (count, role) = (next(wait), next(report));
        let report = role.map(|role| self.primary.observe(role)).transpose()?;
        let answer = count.map(|count| self.primary.observe_wait(count)).transpose()?;
        self.primary.replicas().is_slow |= answer == Some(false);
        let Some(grant) = grant else { return Ok(()) };
        let is_acknowledged = match (answer, report) {
            (Some(true), _) => true,
            (None, None) => false,
            (_, Some(report)) => self.wait_for_replica(&grant, report).await?,
            (_, None) => {
                let role = as_result(self.connection.send(&cmd("ROLE")).await);
                self.wait_for_replica(&grant, self.primary.observe(role)?).await?
            }
        };
        let write = Write::Grant { is_acknowledged };
        self.primary.judge_failover(grant.endpoint, self.connection, write, self.started).await
    }

    /// Returns true once a replica has the grant, or false if no replica is there to wait for.
    /// `first` is a report from after the grant.
    async fn wait_for_replica(
        &self,
        grant: &Grant<'_>,
        first: Report,
    ) -> Result<bool, RequestError> {
        let offset = grant.history.first_offset(self.primary.run, grant.token, first.written);
        let deadline = Instant::now().plus(Duration::from_millis(grant.timeout_ms));
        // A WAIT from before the grant says nothing about the grant, so it isn't counted.
        let (mut report, mut waits) = (first, 0);
        while report.acknowledged < offset {
            if report.acknowledged == 0 || waits < 2 && self.may_skip_replica(grant).await {
                return Ok(false);
            }
            if waits > 0 && Instant::now() >= deadline {
                return Err(RequestError::Unacknowledged {
                    replicas: 1,
                    timeout_ms: grant.timeout_ms,
                });
            }
            report =
                self.join_or_send_wait()?.await.map_err(|_| RequestError::RuntimeShutDown)??;
            waits += u32::from(report.written >= first.written);
            self.primary.replicas().is_slow = report.acknowledged < offset || waits > 1;
        }
        Ok(report.acknowledged > 0)
    }

    /// Returns true if the replicas are silent, and other servers can vouch for the primary.
    async fn may_skip_replica(&self, grant: &Grant<'_>) -> bool {
        if !self.primary.replicas().is_silent(Instant::now()) {
            return false;
        }
        let Some(slot) = grant.slot else { return matches!(grant.endpoint, Endpoint::Primary(_)) };
        // A node only stops listing its replica if most primaries agree that the replica has failed.
        if !self.primary.replicas().is_given_up {
            let layout = self.connection.send(cmd("CLUSTER").arg("SLOTS")).await;
            let is_listed = layout.ok().and_then(|layout| lists_replica(&layout, slot));
            self.primary.replicas().is_given_up = is_listed == Some(false);
        }
        self.primary.replicas().is_given_up
    }

    /// Runs the WAIT on the engine, so that a cancelled or blocked caller doesn't delay the others.
    fn join_or_send_wait(&self) -> Result<WaitResult, RequestError> {
        let newest = &self.connection.shared_wait.newest;
        let mut newest = newest.lock();
        if let Some(pending) = newest.clone().filter(|it| it.clone().now_or_never().is_none()) {
            return Ok(pending);
        }
        let (connection, primary) = (self.connection.clone(), self.primary.clone());
        let (result, outcome) = oneshot::channel();
        Engine::current().map_err(|_| RequestError::RuntimeShutDown)?.spawn(async move {
            let reply = with_timeout(REPLY_TIMEOUT, send_wait(&connection, &primary)).await;
            let _ = result.send(reply.unwrap_or(Err(RequestError::TimedOut(REPLY_TIMEOUT))));
        });
        Ok(newest.insert(outcome.shared()).clone())
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.connection.shared_wait.attempts.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the report after one WAIT.
///
/// A successful WAIT covers all earlier writes of this connection. A lagging replica may never
/// catch up with the newest write, so the offset that ROLE reports for the replica counts too.
async fn send_wait(connection: &Connection, primary: &Primary) -> Result<Report, RequestError> {
    let mut commands = redis::pipe();
    commands.cmd("WAIT").arg(1).arg(WAIT_TIMEOUT_MS).cmd("ROLE");
    let mut replies = connection.send_all(&commands).await?;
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
