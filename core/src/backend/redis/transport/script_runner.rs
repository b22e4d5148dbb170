//! One request and its answer on one connection.
//!
//! Some commands must stay together: ASKING comes before the call, and WAIT after it. If the server
//! has forgotten the script, the call is repeated with the script's source.

use redis::{Cmd, Pipeline, Value};

use super::manager::Link;
use crate::backend::redis::error::Fault;
use crate::backend::redis::replies::unsigned;
use crate::backend::redis::scripts::Script;

/// Two repeats, because a server that doesn't know the script may also turn out to be a replica.
const MOST_REPEATS: usize = 2;

/// The number of replicas that must acknowledge a write before it counts, and their time limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) replicas: u32,
    pub(crate) within_ms: u64,
}

impl Acknowledgement {
    /// Returns the WAIT command. It counts the replicas that have all earlier writes of this
    /// connection. These replicas also have all earlier writes of other clients.
    fn command(self) -> Cmd {
        let mut wait = redis::cmd("WAIT");
        wait.arg(self.replicas).arg(self.within_ms);
        wait
    }

    fn judge(self, reply: Option<Result<Value, Fault>>) -> Result<(), Fault> {
        let have = reply.and_then(Result::ok).and_then(|reply| unsigned(&reply)).unwrap_or(0);
        if have >= u64::from(self.replicas) {
            return Ok(());
        }
        Err(Fault::Unacknowledged { replicas: self.replicas, within_ms: self.within_ms })
    }
}

/// An answer, and the result of waiting for the replicas if the caller asked for it.
pub(crate) type Answer = (Value, Result<(), Fault>);

/// The script of a call, and the replicas that must have its write.
#[derive(Clone, Copy)]
pub(crate) struct Exchange<'a> {
    pub(crate) script: &'a Script,
    pub(crate) acknowledgement: Option<Acknowledgement>,
}

impl Exchange<'_> {
    /// Runs one call by the script's hash. If the server doesn't know the script, it gets the
    /// source.
    pub(crate) async fn run(&self, link: &Link, call: &Cmd, asking: bool) -> Result<Answer, Fault> {
        let mut answer = self.once(link, call, asking).await;
        for _ in 0..MOST_REPEATS {
            if !matches!(&answer, Err(fault) if fault.calls_for_another_attempt()) {
                break;
            }
            answer = self.once(link, &self.script.with_source(call), asking).await;
        }
        answer
    }

    async fn once(&self, link: &Link, call: &Cmd, asking: bool) -> Result<Answer, Fault> {
        if !asking && self.acknowledgement.is_none() {
            return Ok((link.send(call).await?, Ok(())));
        }
        let waiting = self.acknowledgement.map(|_| link.waiting());
        let link = waiting.as_ref().unwrap_or(link);
        let mut commands = Pipeline::with_capacity(3);
        if asking {
            commands.cmd("ASKING");
        }
        commands.add_command(call.clone());
        if let Some(acknowledgement) = self.acknowledgement {
            commands.add_command(acknowledgement.command());
        }
        let mut replies = link.send_all(&commands).await?.into_iter();
        if asking {
            replies.next();
        }
        let value = replies.next().ok_or(Fault::NoNode)??;
        let acknowledged = match self.acknowledgement {
            Some(acknowledgement) => acknowledgement.judge(replies.next()),
            None => Ok(()),
        };
        Ok((value, acknowledged))
    }

    /// Runs many calls of the script in one pipeline. Each call has its own result.
    pub(crate) async fn run_all(&self, link: &Link, calls: &Pipeline) -> Vec<Result<Value, Fault>> {
        let mut results = self.once_all(link, calls).await;
        for _ in 0..MOST_REPEATS {
            let failed: Vec<usize> = (0..results.len())
                .filter(|&i| matches!(&results[i], Err(fault) if fault.calls_for_another_attempt()))
                .collect();
            if failed.is_empty() {
                break;
            }
            // The first call brings the source of the script. The server then knows it for the
            // others.
            let mut again = Pipeline::with_capacity(failed.len() + 1);
            for (i, call) in calls.cmd_iter().enumerate() {
                if failed.binary_search(&i).is_ok() {
                    let first = again.is_empty();
                    again.add_command(if first {
                        self.script.with_source(call)
                    } else {
                        call.clone()
                    });
                }
            }
            for (i, result) in failed.into_iter().zip(self.once_all(link, &again).await) {
                results[i] = result;
            }
        }
        results
    }

    async fn once_all(&self, link: &Link, calls: &Pipeline) -> Vec<Result<Value, Fault>> {
        let count = calls.len();
        let Some(acknowledgement) = self.acknowledgement else {
            return link.send_all(calls).await.unwrap_or_else(|fault| vec![Err(fault); count]);
        };
        let mut commands = calls.clone();
        commands.add_command(acknowledgement.command());
        let mut results = match link.waiting().send_all(&commands).await {
            Ok(results) => results,
            Err(fault) => return vec![Err(fault); count],
        };
        if let Err(fault) = acknowledgement.judge(results.pop()) {
            for result in results.iter_mut().filter(|result| result.is_ok()) {
                *result = Err(fault.clone());
            }
        }
        results
    }
}
