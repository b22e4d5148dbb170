//! Renews and releases leases.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify};

use super::QuorumInner;
use super::replies::Replies;
use super::voter::VoteState::{self, Gained, Kept, Missing, OutOfService, Released, Revoked};
use super::voter::Voter;
use crate::backend::reply_within;
use crate::error::{Error, Result};
use crate::protocol::messages::{LockRequest, ReleaseReply, RenewReply, Renewal};
use crate::protocol::timing::Validity;
use crate::token::Token;

impl QuorumInner {
    pub(super) async fn renew(&self, leases: Arc<[Renewal]>) -> Vec<Result<RenewReply>> {
        let seen = Mutex::new(vec![Vec::new(); leases.len()]);
        let round = Arc::new(RenewalRound {
            leases: leases.clone(),
            majority: self.majority(),
            seen,
            replied: Notify::new(),
        });
        // The timeout replaces a silent connection, which must happen before the deadline.
        let longest_ttl = leases.iter().map(|lease| lease.waiter.ttl).max().unwrap_or_default();
        let timeout = self.request_timeout.min(longest_ttl / 2);
        let renew = |voter: Arc<Voter>| {
            reply_within(timeout, voter.router.context.server.clone(), round.clone().run(voter))
        };
        let outcome = |replies: &Replies<Vec<Result<VoteState>>>, lease: usize| {
            let states = replies.values().flat_map(|states| &states[lease]).copied();
            if is_lost(states.clone(), self.majority()) {
                return Some(RenewReply::Lost);
            }
            let votes = states.filter(|state| matches!(state, Kept | Gained)).count();
            (votes >= self.majority()).then_some(RenewReply::Renewed(Validity::FullTtl))
        };
        let is_decided = |replies: &_| (0..leases.len()).all(|i| outcome(replies, i).is_some());
        let ttl = leases.iter().map(|lease| lease.waiter.ttl).min().unwrap_or_default();
        let wait = self.wait(Duration::MAX, self.voter_grace(ttl));
        let replies = self.ask_all(wait, renew, is_decided).await;
        let error = || Error::unavailable(self.no_majority_error(&replies).to_string());
        (0..leases.len()).map(|lease| outcome(&replies, lease).ok_or_else(error)).collect()
    }

    pub(super) async fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: Option<Token>,
        cooldown: Duration,
    ) -> Result<ReleaseReply> {
        let unanswered = self.callers.remove(waiter);
        let release = |voter: Arc<Voter>| {
            let tombstone =
                unanswered.as_ref().is_none_or(|sent| sent.needs_tombstone(voter.index));
            voter.release(waiter.clone(), token, cooldown, tombstone)
        };
        // A repeated release finds the record of the first one.
        let is_repeated = unanswered.is_none();
        let was_held = |replies: &Replies<(VoteState, bool)>| {
            let mut states = replies
                .values()
                .map(|&(state, _)| if state == Released && is_repeated { Kept } else { state });
            !is_lost(states.clone(), self.majority()) && states.any(|state| state == Kept)
        };
        let is_decided =
            |replies: &Replies<_>| replies.has_majority() && (token.is_none() || was_held(replies));
        let wait = self.wait(Duration::MAX, self.voter_grace(waiter.ttl));
        let replies = self.ask_all(wait, release, is_decided).await;
        if !replies.has_majority() {
            return Err(self.no_majority_error(&replies));
        }
        let is_wanted = replies.values().any(|(_, is_wanted)| *is_wanted);
        if !is_wanted && let Some(next) = self.callers.first_waiter(&waiter.name) {
            self.events.on_lock_changed(next);
        }
        Ok(if was_held(&replies) { ReleaseReply::Released } else { ReleaseReply::Lost })
    }

    /// Returns the time to wait for a slow server whose vote decides. It leaves time for a retry.
    pub(super) fn voter_grace(&self, ttl: Duration) -> Duration {
        (ttl / 8).min(self.request_timeout / 4)
    }
}

/// One renewal of a batch of leases on all servers.
struct RenewalRound {
    leases: Arc<[Renewal]>,
    majority: usize,
    /// The states of each lease's votes, as far as the servers have replied.
    seen: Mutex<Vec<Vec<VoteState>>>,
    replied: Notify,
}

impl RenewalRound {
    /// Renews the votes of one server. A second request takes its missing votes, but only once
    /// another server has shown that their leases still exist (guarantee G6).
    async fn run(self: Arc<Self>, voter: Arc<Voter>) -> Result<Vec<Result<VoteState>>> {
        let mut states = voter.renew(&self.leases, "keep").await;
        // A server that failed must not shorten the wait for the others.
        let has_failed = states.iter().all(Result::is_err);
        states.pop_if(|_| has_failed).transpose()?;
        for (seen, state) in self.seen.lock().await.iter_mut().zip(&states) {
            seen.extend(state.iter());
        }
        self.replied.notify_waiters();
        let mut missing = Vec::new();
        for (lease, state) in states.iter().enumerate() {
            if matches!(state, Ok(Missing)) && self.exists(lease).await {
                missing.push(lease);
            }
        }
        if !missing.is_empty() {
            let renewals = Vec::from_iter(missing.iter().map(|&lease| self.leases[lease].clone()));
            for (lease, state) in missing.into_iter().zip(voter.renew(&renewals, "gain").await) {
                states[lease] = state;
            }
        }
        Ok(states)
    }

    /// Waits until a server has the lease's vote, or the lease is known to be lost.
    async fn exists(&self, lease: usize) -> bool {
        loop {
            let replied = self.replied.notified();
            let seen = self.seen.lock().await[lease].clone();
            let is_lost = is_lost(seen.iter().copied(), self.majority);
            if is_lost || seen.contains(&Kept) {
                return !is_lost;
            }
            replied.await;
        }
    }
}

/// Returns true if a lease was revoked, or a majority could have voted for another caller. A
/// majority that is out of service can't renew the lease either.
fn is_lost(states: impl Iterator<Item = VoteState> + Clone, majority: usize) -> bool {
    let count = |kinds: &[VoteState]| states.clone().filter(|s| kinds.contains(s)).count();
    count(&[Revoked]) > 0
        || count(&[Gained, Missing, Released]) >= majority
        || count(&[OutOfService]) >= majority
}
