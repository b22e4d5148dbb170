//! Reads and sets the status of the servers, when a client connects and for `doctor`.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use redis::from_redis_value;

use super::QuorumInner;
use super::clock::{MAX_CLOCK_SKEW, Sample};
use crate::backend::redis::{scripts, whole_millis};
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::error::{ErrorKind, Result};
use crate::runtime::clock::{Instant, sleep, with_timeout};

/// The time that a client gives another client to finish the initialization of a new quorum.
const INITIALIZATION_WAIT: Duration = Duration::from_millis(100);

/// A server's service state. Only a server that is in service may vote.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceState {
    InService,
    OutOfService,
    /// The server has lost its data, or it is new.
    Uninitialized,
}

/// The reply of `quorum_status.lua`.
struct Status {
    node: usize,
    state: ServiceState,
    /// The run id, a space, and a text that changes with each loss of data.
    epoch: String,
    clock: Sample,
}

impl QuorumInner {
    /// Checks the servers, and puts them in service if all of them are new.
    pub(super) async fn handshake(&self, limit: Duration) -> Result<()> {
        let deadline = Instant::now().plus(limit);
        let check = |node: usize| async move {
            self.nodes[node].redis.handshake().await?;
            self.run_status_script(node, &["read"]).await
        };
        let check_in_time = |node: usize| async move {
            let status = with_timeout(Instant::now().until(deadline), check(node)).await;
            status.unwrap_or_else(|| Err(self.nodes[node].no_reply_error()))
        };
        let mut checks: FuturesUnordered<_> = (0..self.nodes.len()).map(check_in_time).collect();
        let (mut replies, mut errors) = (Vec::new(), Vec::new());
        while let Some(reply) = checks.next().await {
            match reply {
                Ok(status) => replies.push(status),
                Err(error) if error.kind() == ErrorKind::InvalidArgument => return Err(error),
                Err(error) => errors.push(error),
            }
            // Only the initialization of a new quorum needs a reply from every server.
            let is_initialized = count(&replies, ServiceState::Uninitialized) < replies.len();
            if is_initialized && replies.len() >= self.majority() {
                break;
            }
        }
        if replies.len() < self.majority() {
            return Err(self.no_majority_error(&errors));
        }
        let new = count(&replies, ServiceState::Uninitialized);
        let is_new = new == self.nodes.len();
        if is_new && self.initialize(&replies).await {
            return Ok(());
        }
        if is_new || new > 0 && count(&replies, ServiceState::InService) > 0 {
            sleep(INITIALIZATION_WAIT).await;
        }
        Ok(())
    }

    /// Puts the servers in service, which have all reported that they are new. Returns false if
    /// they no longer look new.
    ///
    /// The reports came at different times. In between, another client may have initialized the
    /// servers, and one of them may have lost its votes. A second round rules that out.
    async fn initialize(&self, reports: &[Status]) -> bool {
        let again = self.run_status_script_everywhere("read").await;
        let is_still_new = |first: &Status| {
            let second = again[first.node].as_ref();
            second.is_ok_and(|s| s.epoch == first.epoch && s.state != ServiceState::InService)
        };
        if !reports.iter().all(is_still_new) {
            return false;
        }
        let initialize = async |status: &Status| {
            self.run_status_script(status.node, &["init", &status.epoch]).await
        };
        join_all(reports.iter().map(initialize)).await;
        true
    }

    /// Checks each server, and returns the guarantees "outage" and, if the clocks differ, "clock".
    /// As a side effect, a restarted server starts or ends its wait, as it would for an acquire.
    pub(super) async fn check_servers(&self) -> Vec<Guarantee> {
        let mut replies = self.run_status_script_everywhere("guard").await;
        if replies.iter().all(Result::is_ok)
            && count(replies.iter().flatten(), ServiceState::InService) < self.majority()
        {
            replies = self.run_status_script_everywhere("uptime").await;
        }
        let describe_problem = |reply: &Result<Status>| match reply {
            Ok(status) if status.state == ServiceState::InService => String::new(),
            Ok(status) => format!(" {}.", self.nodes[status.node].out_of_service_error()),
            Err(error) => format!(" {error}."),
        };
        let problems: String = replies.iter().map(describe_problem).collect();
        let (safety, state) = match problems.as_str() {
            "" => (Safety::Safe, " A restarted server stays out until its locks have ended."),
            problems => (Safety::Risk, problems),
        };
        let (majority, servers) = (self.majority(), self.nodes.len());
        let text = format!(
            "The quorum is experimental. Locks need {majority} of {servers} servers.{state}"
        );
        let skew = self.check_clocks(&replies.into_iter().flatten().collect::<Vec<_>>());
        [Guarantee::new("outage", safety, text)].into_iter().chain(skew).collect()
    }

    /// Returns a risk if the clocks of two servers are more than [`MAX_CLOCK_SKEW`] apart.
    fn check_clocks(&self, replies: &[Status]) -> Option<Guarantee> {
        let pairs = replies.iter().flat_map(|ahead| {
            replies
                .iter()
                .map(|other| (ahead.clock.lead_over(&other.clock), ahead.node, other.node))
        });
        let (lead, ahead, behind) = pairs.max().filter(|(lead, ..)| *lead > MAX_CLOCK_SKEW)?;
        let text = format!(
            "The clock of {} is {} ahead of {}. Votes end early if a clock jumps forward, and tokens can fall after a restart.",
            self.nodes[ahead].redis.server,
            HumanDuration(lead),
            self.nodes[behind].redis.server,
        );
        Some(Guarantee::new("clock", Safety::Risk, text).with_remedy("chronyc tracking"))
    }

    async fn run_status_script_everywhere(&self, action: &str) -> Vec<Result<Status>> {
        let run = |node: usize| async move {
            let limit = self.request_timeout / 2;
            let status = with_timeout(limit, self.run_status_script(node, &[action])).await;
            status.unwrap_or_else(|| Err(self.nodes[node].no_reply_error()))
        };
        join_all((0..self.nodes.len()).map(run)).await
    }

    /// Runs `quorum_status.lua`, which describes the actions.
    async fn run_status_script(&self, node: usize, action: &[&str]) -> Result<Status> {
        let redis = &self.nodes[node].redis;
        let mut call = scripts::quorum::STATUS.call(1);
        call.arg(redis.prefix.quorum_status_key()).arg(whole_millis(self.longest_ttl)).arg(action);
        let sent = Instant::now();
        let reply = redis.run(&scripts::quorum::STATUS, &call, 0).await?;
        let (state, time, epoch): (String, _, String) = from_redis_value(reply)
            .map_err(|_| redis.server.unexpected_reply_error("the handshake"))?;
        let clock = Sample::new(time, sent, Instant::now());
        let run_id = epoch.split(' ').next().unwrap_or_default();
        self.record_server(node, run_id.as_bytes(), clock)?;
        let state = match state.as_str() {
            "in" => ServiceState::InService,
            "none" => ServiceState::Uninitialized,
            _ => ServiceState::OutOfService,
        };
        Ok(Status { node, state, epoch, clock })
    }
}

fn count<'a>(replies: impl IntoIterator<Item = &'a Status>, state: ServiceState) -> usize {
    replies.into_iter().filter(|status| status.state == state).count()
}
