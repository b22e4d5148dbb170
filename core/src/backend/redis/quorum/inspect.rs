//! Merges the lock info from all quorum servers, for diagnostics and forced releases.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;

use super::QuorumInner;
use super::replies::Wait;
use super::voter::Voter;
use crate::backend::redis::owner_value::LockValue;
use crate::backend::redis::script::quorum::FORCE_RELEASE;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::{HolderInfo, LockInfo, LockState};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::runtime::clock::Instant;
use crate::token::Token;

/// The minimum wait for the other servers after a majority has replied.
const MIN_STRAGGLER_WAIT: Duration = Duration::from_millis(100);

impl QuorumInner {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        let infos = self.inspect_each(name).await?;
        // A holder that saw a free lock would skip its guarded release.
        let silent = self.voters.len() - infos.len();
        Ok(self.merge_into_majority_view(infos, silent))
    }

    async fn inspect_each(&self, name: &Name) -> Result<Vec<LockInfo>> {
        let inspect = |voter: Arc<Voter>| {
            let name = name.clone();
            async move { voter.router.inspect(&name).await }
        };
        self.query_all(inspect).await
    }

    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let mut names = BTreeMap::<String, Vec<LockInfo>>::new();
        let lists = self.query_all(|voter| async move { voter.router.list().await }).await?;
        for info in lists.into_iter().flatten() {
            names.entry(info.name.clone()).or_default().push(info);
        }
        let infos = names.into_values().map(|infos| self.merge_into_majority_view(infos, 0));
        Ok(infos.filter(LockInfo::is_in_use).collect())
    }

    /// Force-releases the lease that holds a majority of the votes.
    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        let values = self.holder_values(name).await?;
        let votes = |value| values.iter().filter(|other| *other == value).count();
        match values.iter().find(|value| votes(*value) >= self.majority()) {
            Some(holder) => self.revoke(name, holder).await,
            None => Ok(false),
        }
    }

    /// Force-releases the lease that has this token.
    ///
    /// A single vote doesn't identify that lease, because a server that missed it can give the same
    /// token to a successor. But a majority stores the successor's higher token, so a majority of
    /// votes without a higher token rules a successor out.
    pub(super) async fn force_release_lease(&self, name: &Name, token: Token) -> Result<bool> {
        let infos = self.inspect_each(name).await?;
        let votes = || {
            infos.iter().filter(|vote| vote.state == LockState::Held && vote.token <= Some(token))
        };
        let count = |owner| votes().filter(|vote| vote.owner.as_ref() == Some(owner)).count();
        let owners = votes().filter(|vote| vote.token == Some(token)).flat_map(|vote| &vote.owner);
        let Some(owner) = owners.max_by_key(|owner| count(*owner)) else { return Ok(false) };
        if count(owner) + self.voters.len() - infos.len() < self.majority() {
            return Ok(false);
        }
        if count(owner) < self.majority() {
            return Err(Error::unavailable(
                "too few servers confirm the token, so nothing was released; inspect the lock again after its next renewal",
            ));
        }
        let is_target = |value: &&Vec<u8>| matches!(LockValue::parse(value), LockValue::Lease { owner: id, ttl: 1.., .. } if id.to_string() == *owner);
        match self.holder_values(name).await?.iter().find(is_target) {
            Some(holder) => self.revoke(name, holder).await,
            None => Ok(false),
        }
    }

    /// Returns the value of each vote.
    async fn holder_values(&self, name: &Name) -> Result<Vec<Vec<u8>>> {
        let read = |voter: Arc<Voter>| {
            let name = name.clone();
            async move { voter.router.holder_values(&name).await }
        };
        Ok(self.query_all(read).await?.concat())
    }

    /// Revokes the votes that still have this value. Returns false if there are none.
    async fn revoke(&self, name: &Name, holder: &[u8]) -> Result<bool> {
        let revoke = |voter: Arc<Voter>| {
            let call = voter.call(&FORCE_RELEASE, name).arg(holder).arg(voter.longest_ttl_ms);
            async move { voter.run::<bool>(&call).await }
        };
        Ok(self.query_all(revoke).await?.contains(&true))
    }

    /// Returns the quorum's guarantees. Of each server's own guarantees, only "memory" and "clock"
    /// matter. A restart or failover is safe, because the server then stops voting until
    /// `longest_ttl` has passed.
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let wait = Wait { deadline: Instant::NEVER, grace: self.request_timeout / 2 };
        let query = |voter: Arc<Voter>| async move { voter.router.server_guarantees().await };
        let (mut all, replies) =
            join(self.check_servers(), self.ask_all(wait, query, |_| false)).await;
        if !replies.has_majority() {
            return Err(self.no_majority_error(&replies));
        }
        let subjects = ["memory", "clock"];
        all.extend(replies.values().flatten().filter(|it| subjects.contains(&it.subject)).cloned());
        if replies.values().count() < self.voters.len() {
            let text = "Not all servers have replied.";
            all.extend(subjects.map(|subject| Guarantee::new(subject, Safety::Unknown, text)));
        }
        all.push(Guarantee::late_notice("a quorum doesn't watch its keys"));
        Ok(Guarantee::worst_per_subject(all))
    }

    pub(super) async fn eviction_risk(&self) -> Result<Option<Guarantee>> {
        let per_voter =
            self.query_all(|voter| async move { voter.router.eviction_risk().await }).await?;
        Ok(per_voter.into_iter().flatten().next())
    }

    /// Queries all servers, and returns the successful replies. Once a majority has replied, the
    /// others get only a short grace period.
    async fn query_all<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        query: impl Fn(Arc<Voter>) -> F,
    ) -> Result<Vec<T>> {
        let wait = Wait { deadline: Instant::NEVER, grace: MIN_STRAGGLER_WAIT };
        let replies = self.ask_all(wait, query, |_| false).await;
        if !replies.has_majority() {
            return Err(self.no_majority_error(&replies));
        }
        Ok(replies.0.into_iter().flatten().flatten().collect())
    }

    /// Merges the servers' lock info into the view that a majority shares. A holder also counts if
    /// the votes of `silent` further servers would complete its majority.
    fn merge_into_majority_view(&self, infos: Vec<LockInfo>, silent: usize) -> LockInfo {
        let majority_shows = |shows: &dyn Fn(&LockInfo) -> bool| {
            infos.iter().filter(|i| shows(i)).count() >= self.majority()
        };
        // Each server reports at most one holder, so counting a holder's occurrences counts its
        // votes.
        let votes = |holder: &HolderInfo| {
            let votes = infos.iter().flat_map(|info| &info.holders).filter(|other| {
                (other.state, &other.owner, &other.metadata)
                    == (holder.state, &holder.owner, &holder.metadata)
            });
            votes.map(|vote| vote.token).collect::<Vec<_>>()
        };
        let holders = infos.iter().flat_map(|info| &info.holders);
        let holder =
            holders.map(|holder| (holder, votes(holder))).find_map(|(holder, mut tokens)| {
                // Individual votes may have different tokens. The lease's token is the highest one
                // that a majority has reached.
                tokens.sort_unstable_by(|a, b| b.cmp(a));
                tokens.truncate(self.majority());
                let token = *tokens.last().filter(|_| tokens.len() + silent >= self.majority())?;
                Some(HolderInfo { token, ..holder.clone() })
            });
        let mut queue = BTreeMap::new();
        for waiter in infos.iter().flat_map(|info| &info.queue) {
            let knows = |info: &LockInfo| {
                info.owner.as_ref() == Some(&waiter.owner)
                    || info.queue.iter().any(|other| other.owner == waiter.owner)
            };
            if holder.as_ref().is_none_or(|holder| holder.owner != waiter.owner)
                && majority_shows(&knows)
            {
                queue.entry(&waiter.owner).or_insert(waiter);
            }
        }
        let mut queue: Vec<_> = queue.into_values().cloned().collect();
        queue.sort_by_key(|waiter| Reverse(waiter.waiting));
        LockInfo::new(&infos[0].name, holder.into_iter().collect(), queue)
    }
}
