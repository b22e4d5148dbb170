//! Runs script calls on one server.
//!
//! Some commands must share a pipeline: ASKING comes before the call, and WAIT or ROLE after it. If
//! the server doesn't know the script, the call is retried with the script's source.

use redis::{Cmd, Pipeline, Value};

use super::manager::ConnectionManager;
use crate::backend::redis::error::RequestError;
use crate::backend::redis::replies::{parse_acquire_reply, parse_unsigned};
use crate::backend::redis::scripts::Script;
use crate::config::replicas::Replicas;

/// The maximum number of retries per call: one after NOSCRIPT, and one after READONLY.
const MAX_RETRIES: usize = 2;

/// The replicas that must acknowledge a write, and the timeout. `Auto` is only for single calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaWait {
    pub(crate) replicas: Replicas,
    pub(crate) timeout_ms: u64,
}

impl ReplicaWait {
    fn required(self) -> u32 {
        match self.replicas {
            Replicas::Auto => 1,
            Replicas::Count(count) => count,
        }
    }

    /// Builds the WAIT command, which counts the replicas that have applied this connection's
    /// writes. Replication is ordered, so those replicas also have everything that other clients
    /// wrote before.
    fn command(self) -> Cmd {
        let mut wait = redis::cmd("WAIT");
        wait.arg(self.required()).arg(self.timeout_ms);
        wait
    }

    fn check_replicas_acknowledged(
        self,
        reply: Option<Result<Value, RequestError>>,
    ) -> Result<(), RequestError> {
        let count =
            reply.and_then(Result::ok).and_then(|reply| parse_unsigned(&reply)).unwrap_or(0);
        if count >= u64::from(self.required()) {
            return Ok(());
        }
        Err(RequestError::Unacknowledged { replicas: self.required(), timeout_ms: self.timeout_ms })
    }
}

/// A script's reply and the result of WAIT. The result is `Ok` if no WAIT was sent.
pub(crate) type ScriptReply = (Value, Result<(), RequestError>);

/// Runs calls of one script, and waits for the replicas if `replica_wait` is set.
#[derive(Clone, Copy)]
pub(crate) struct ScriptRunner<'a> {
    pub(crate) script: &'a Script,
    pub(crate) replica_wait: Option<ReplicaWait>,
}

impl ScriptRunner<'_> {
    /// Runs one call with EVALSHA, and falls back to EVAL if the server hasn't cached the script.
    pub(crate) async fn run(
        &self,
        manager: &ConnectionManager,
        call: &Cmd,
        asking: bool,
    ) -> Result<ScriptReply, RequestError> {
        let mut reply = self.run_once(manager, call, asking).await;
        for _ in 0..MAX_RETRIES {
            if !matches!(&reply, Err(error) if error.is_retryable()) {
                break;
            }
            reply = self.run_once(manager, &self.script.to_eval_with_source(call), asking).await;
        }
        reply
    }

    async fn run_once(
        &self,
        manager: &ConnectionManager,
        call: &Cmd,
        asking: bool,
    ) -> Result<ScriptReply, RequestError> {
        if !asking && self.replica_wait.is_none() {
            return Ok((manager.send(call).await?, Ok(())));
        }
        let wait_manager = self.replica_wait.map(|_| manager.replica_wait_manager());
        let manager = wait_manager.as_ref().unwrap_or(manager);
        let mut commands = Pipeline::with_capacity(3);
        if asking {
            commands.cmd("ASKING");
        }
        commands.add_command(call.clone());
        if let Some(replica_wait) = self.replica_wait {
            commands.add_command(match replica_wait.replicas {
                Replicas::Auto => redis::cmd("ROLE"),
                Replicas::Count(_) => replica_wait.command(),
            });
        }
        let connection = manager.connection().await?;
        let mut replies = manager.send_all_on(&connection, &commands).await?.into_iter();
        if asking {
            replies.next();
        }
        let value = replies.next().ok_or(RequestError::NoNodeForSlot)??;
        let acknowledged = match self.replica_wait {
            Some(ReplicaWait { replicas: Replicas::Auto, timeout_ms }) => {
                let is_grant = parse_acquire_reply(&value).is_some_and(|reply| reply.is_grant());
                match replies.next().unwrap_or(Ok(Value::Nil)) {
                    Ok(role) if is_grant => connection.wait_for_any_replica(role, timeout_ms).await,
                    role => role.map(drop),
                }
            }
            Some(replica_wait) => replica_wait.check_replicas_acknowledged(replies.next()),
            None => Ok(()),
        };
        Ok((value, acknowledged))
    }

    /// Runs many calls of the script in one pipeline. Each call has its own result.
    pub(crate) async fn run_all(
        &self,
        manager: &ConnectionManager,
        calls: &Pipeline,
    ) -> Vec<Result<Value, RequestError>> {
        let mut results = self.run_all_once(manager, calls).await;
        for _ in 0..MAX_RETRIES {
            let failed: Vec<usize> = (0..results.len())
                .filter(|&i| matches!(&results[i], Err(error) if error.is_retryable()))
                .collect();
            if failed.is_empty() {
                break;
            }
            // Only the first call carries the script's source, because the server then caches it.
            let mut retries = Pipeline::with_capacity(failed.len() + 1);
            for (i, call) in calls.cmd_iter().enumerate() {
                if failed.binary_search(&i).is_ok() {
                    let first = retries.is_empty();
                    retries.add_command(if first {
                        self.script.to_eval_with_source(call)
                    } else {
                        call.clone()
                    });
                }
            }
            for (i, result) in failed.into_iter().zip(self.run_all_once(manager, &retries).await) {
                results[i] = result;
            }
        }
        results
    }

    async fn run_all_once(
        &self,
        manager: &ConnectionManager,
        calls: &Pipeline,
    ) -> Vec<Result<Value, RequestError>> {
        let count = calls.len();
        let Some(replica_wait) = self.replica_wait else {
            return manager.send_all(calls).await.unwrap_or_else(|error| vec![Err(error); count]);
        };
        let mut commands = calls.clone();
        commands.add_command(replica_wait.command());
        let mut results = match manager.replica_wait_manager().send_all(&commands).await {
            Ok(results) => results,
            Err(error) => return vec![Err(error); count],
        };
        if let Err(error) = replica_wait.check_replicas_acknowledged(results.pop()) {
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(error.clone());
            }
        }
        results
    }
}
