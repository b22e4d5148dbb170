//! Merges the lock info from all quorum servers, for diagnostics and forced releases.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use redis::Value;

use super::QuorumInner;
use super::node::Node;
use crate::backend::redis::RedisInner;
use crate::backend::redis::owner_value::LockValue;
use crate::backend::redis::replies::newer_layout_error;
use crate::backend::redis::scripts;
use crate::diagnostics::guarantees::Guarantee;
use crate::diagnostics::info::{HolderInfo, LockInfo};
use crate::error::Result;
use crate::name::Name;
use crate::runtime::clock::{Instant, with_timeout};

/// The minimum wait for the other servers after a majority has replied.
const MIN_STRAGGLER_WAIT: Duration = Duration::from_millis(100);

impl QuorumInner {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        Ok(self.merge_into_majority_view(self.query_all(|node| node.redis.inspect(name)).await?))
    }

    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let mut names = BTreeMap::<String, Vec<LockInfo>>::new();
        for info in self.query_all(|node| node.redis.list()).await?.into_iter().flatten() {
            names.entry(info.name.clone()).or_default().push(info);
        }
        let infos = names.into_values().map(|infos| self.merge_into_majority_view(infos));
        Ok(infos.filter(LockInfo::is_in_use).collect())
    }

    /// Force-releases the lease that holds a majority of the votes.
    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        let RedisInner { prefix, channel_prefix, .. } = &self.nodes[0].redis;
        let keys = prefix.keys(name);
        let mut get = redis::cmd("GET");
        get.arg(&keys.lock);
        let values = self.query_all(|node| node.redis.run(&scripts::INSPECT, &get, 0)).await?;
        let votes = |value: &Value| values.iter().filter(|other| *other == value).count();
        let Some(Value::BulkString(holder)) = values.iter().find(|v| votes(v) >= self.majority())
        else {
            return Ok(false);
        };
        if LockValue::parse(holder) == LockValue::Newer {
            return Err(newer_layout_error());
        }
        let mut call = scripts::quorum::FORCE_RELEASE.call(4);
        call.arg(&keys.lock).arg(keys.queue()).arg(keys.record()).arg(prefix.quorum_status_key());
        call.arg(holder).arg(channel_prefix);
        let replies = self
            .query_all(|node| node.redis.run(&scripts::quorum::FORCE_RELEASE, &call, 0))
            .await?;
        Ok(replies.iter().filter(|reply| **reply == Value::Int(1)).count()
            > self.max_failed_nodes())
    }

    /// Returns the quorum's guarantees. Of each server's own guarantees, only "memory" and "clock"
    /// matter. A restart or failover is safe, because the server then stops voting until
    /// `longest_ttl` has passed.
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let (mut all, per_node) =
            join(self.check_servers(), self.query_all(|node| node.redis.guarantees())).await;
        let matters = |guarantee: &Guarantee| ["memory", "clock"].contains(&guarantee.subject);
        all.extend(per_node?.into_iter().flatten().filter(matters));
        Ok(Guarantee::worst_per_subject(all))
    }

    pub(super) async fn eviction_risk(&self) -> Result<Option<Guarantee>> {
        let per_node = self.query_all(|node| node.redis.eviction_risk()).await?;
        Ok(per_node.into_iter().flatten().next())
    }

    /// Queries all servers, and returns the successful replies. Once a majority has replied, the
    /// others get only a short grace period.
    async fn query_all<'a, T, F: Future<Output = Result<T>> + 'a>(
        &'a self,
        query: impl Fn(&'a Node) -> F,
    ) -> Result<Vec<T>> {
        let (start, mut deadline) = (Instant::now(), Instant::NEVER);
        let mut requests: FuturesUnordered<_> = self.nodes.iter().map(query).collect();
        let (mut replies, mut errors) = (Vec::new(), Vec::new());
        while let Some(Some(reply)) =
            with_timeout(Instant::now().until(deadline), requests.next()).await
        {
            match reply {
                Ok(reply) => replies.push(reply),
                Err(error) => errors.push(error),
            }
            if replies.len() == self.majority() {
                let now = Instant::now();
                deadline = now.plus(start.until(now).max(MIN_STRAGGLER_WAIT));
            }
        }
        if replies.len() >= self.majority() {
            Ok(replies)
        } else {
            Err(self.no_majority_error(&errors))
        }
    }

    /// Merges the servers' lock info into the view that a majority shares. A waiter with a minority
    /// of the votes is shown as waiting. A waiter known to only a minority is omitted, because it
    /// is just joining or leaving.
    fn merge_into_majority_view(&self, infos: Vec<LockInfo>) -> LockInfo {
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
                Some(HolderInfo { token: *tokens.get(self.majority() - 1)?, ..holder.clone() })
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
        // Owner ids begin with the time at which the waiter started waiting, so they sort in queue
        // order.
        let queue = queue.into_values().cloned().collect();
        LockInfo::new(&infos[0].name, holder.into_iter().collect(), queue)
    }
}
