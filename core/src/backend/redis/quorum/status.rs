//! Reads and sets the status of the servers, when a client connects and for `doctor`.

use std::sync::Arc;
use std::time::Duration;

use super::QuorumInner;
use super::replies::{Replies, Wait};
use super::voter::Voter;
use crate::backend::redis::script::quorum::STATUS;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, SYNCHRONIZE_CLOCKS, Safety};
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::{Instant, sleep};

/// The time that a client gives another client to finish the initialization of a new quorum.
const INITIALIZATION_WAIT: Duration = Duration::from_millis(100);
/// The tolerated difference between two servers' clocks.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

/// The reply of `script/lua/quorum/status.lua`.
struct Status {
    voter: Arc<Voter>,
    is_in_service: bool,
    /// True if the server is new, or has lost its data.
    is_new: bool,
    /// The run id, a space, and a text that changes with each loss of data.
    epoch: String,
    /// The server's Unix time.
    time: Duration,
    round_trip: Duration,
}

impl QuorumInner {
    /// Checks the servers, and puts them in service if all of them are new.
    pub(super) async fn handshake(&self, limit: Duration) -> Result<()> {
        let check = |voter: Arc<Voter>| async move {
            voter.router.handshake().await?;
            voter.status("read", String::new()).await
        };
        // Only the initialization of a new quorum needs a reply from every server.
        let is_decided = |replies: &Replies<Status>| {
            replies.has_majority() && replies.values().any(|status| !status.is_new)
        };
        let wait = Wait { deadline: Instant::now().plus(limit), grace: limit };
        let replies = self.ask_all(wait, check, is_decided).await;
        let mut errors = replies.0.iter().flatten().filter_map(|reply| reply.as_ref().err());
        if let Some(error) = errors.find(|error| error.kind() == ErrorKind::InvalidArgument) {
            return Err(Error::invalid(error.to_string()));
        }
        if !replies.has_majority() {
            return Err(self.no_majority_error(&replies));
        }
        let new = Vec::from_iter(replies.values().filter(|status| status.is_new));
        let is_initialized = new.len() == self.voters.len() && self.initialize(&new).await;
        if !is_initialized && !new.is_empty() {
            sleep(INITIALIZATION_WAIT).await;
        }
        Ok(())
    }

    /// Puts the servers in service, which have all reported that they are new. Returns false if
    /// they no longer look new.
    ///
    /// The reports came at different times. In between, another client may have initialized the
    /// servers, and one of them may have lost its votes. A second round rules that out.
    async fn initialize(&self, reports: &[&Status]) -> bool {
        let again = self.ask_for_status("read", &[]).await;
        let is_still_new = |status: &&Status| {
            status.epoch == reports[status.voter.index].epoch && !status.is_in_service
        };
        if again.values().filter(is_still_new).count() < self.voters.len() {
            return false;
        }
        self.ask_for_status("init", reports).await;
        true
    }

    /// Shortens the servers' waits. Call it only if all reply, and no majority is in service.
    pub(super) async fn count_waits_from_restarts(&self) {
        self.ask_for_status("uptime", &[]).await;
    }

    /// Checks each server, and returns the guarantees "outage" and, if the clocks differ, "clock".
    /// As a side effect, a restarted server starts or ends its wait, as it would for an acquire.
    pub(super) async fn check_servers(&self) -> Vec<Guarantee> {
        let mut replies = self.ask_for_status("guard", &[]).await;
        if replies.reachable() == self.voters.len() && !replies.is_majority(|s| s.is_in_service) {
            replies = self.ask_for_status("uptime", &[]).await;
        }
        let describe_problem = |voter: &Arc<Voter>| match &replies.0[voter.index] {
            Some(Ok(status)) if status.is_in_service => String::new(),
            Some(Ok(_)) => format!(" {}.", voter.out_of_service_error()),
            Some(Err(error)) => format!(" {error}."),
            None => format!(" {}.", voter.no_reply_error()),
        };
        let problems: String = self.voters.iter().map(describe_problem).collect();
        let (safety, state) = match problems.as_str() {
            "" => (
                Safety::Safe,
                " A restarted server doesn't vote until its earlier leases have expired.",
            ),
            problems => (Safety::Risk, problems),
        };
        let (majority, servers) = (self.majority(), self.voters.len());
        let text = format!("Locks need {majority} of {servers} servers.{state}");
        [Guarantee::new("outage", safety, text)].into_iter().chain(check_clocks(&replies)).collect()
    }

    async fn ask_for_status(&self, action: &'static str, reports: &[&Status]) -> Replies<Status> {
        let request = |voter: Arc<Voter>| {
            let epoch = reports.get(voter.index).map(|status| status.epoch.clone());
            voter.status(action, epoch.unwrap_or_default())
        };
        self.ask_all(self.wait(Duration::MAX, self.request_timeout / 2), request, |_| false).await
    }
}

impl Voter {
    /// Runs `script/lua/quorum/status.lua`, which describes the actions.
    async fn status(self: Arc<Self>, action: &str, epoch: String) -> Result<Status> {
        let call = STATUS.call([self.router.context.prefix.quorum_status_key()]);
        let (call, sent) = (call.arg(self.longest_ttl_ms).arg(action).arg(epoch), Instant::now());
        let (state, micros, epoch): (String, u64, String) = self.run(&call).await?;
        self.check_identity(epoch.split(' ').next().unwrap_or_default())?;
        Ok(Status {
            voter: self,
            is_in_service: state == "in",
            is_new: state == "none",
            epoch,
            time: Duration::from_micros(micros),
            round_trip: sent.until(Instant::now()),
        })
    }
}

/// Returns a risk if the clocks of two servers are more than [`MAX_CLOCK_SKEW`] apart.
fn check_clocks(replies: &Replies<Status>) -> Option<Guarantee> {
    let ahead = replies.values().max_by_key(|status| status.time)?;
    let behind = replies.values().min_by_key(|status| status.time)?;
    let lead = (ahead.time - behind.time).saturating_sub(ahead.round_trip);
    let text = format!(
        "The clock of {} is {} ahead of {}. Votes expire early if a clock jumps forward, and \
         tokens can decrease after a restart.",
        ahead.voter.router.context.server,
        HumanDuration(lead),
        behind.voter.router.context.server,
    );
    let risk = Guarantee::new("clock", Safety::Risk, text).with_remedy(SYNCHRONIZE_CLOCKS);
    (lead > MAX_CLOCK_SKEW).then_some(risk)
}
