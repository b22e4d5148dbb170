//! Combined information of all servers about locks, for people and tools. fencelock never bases a
//! decision on it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use redis::Value;

use super::Nodes;
use super::node::{Node, Service};
use crate::backend::redis::replies::newer_layout;
use crate::backend::redis::scripts::{self, vote};
use crate::backend::redis::{Shared, owner_value};
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::diagnostics::info::{HolderInfo, LockInfo};
use crate::error::Result;
use crate::name::Name;
use crate::runtime::clock::{Instant, with_timeout};

/// The minimum wait for the other servers after a majority has answered.
const MOMENT: Duration = Duration::from_millis(100);

impl Nodes {
    pub(super) async fn inspect(&self, name: &Name) -> Result<LockInfo> {
        Ok(self.common(self.ask_all(|node| node.server.inspect(name)).await?))
    }

    pub(super) async fn list(&self) -> Result<Vec<LockInfo>> {
        let mut names = BTreeMap::<String, Vec<LockInfo>>::new();
        for info in self.ask_all(|node| node.server.list()).await?.into_iter().flatten() {
            names.entry(info.name.clone()).or_default().push(info);
        }
        let infos = names.into_values().map(|infos| self.common(infos));
        Ok(infos.filter(LockInfo::is_in_use).collect())
    }

    /// Ends the lease that a majority of the servers shows.
    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        let Shared { prefix, channels, .. } = &self.nodes[0].server;
        let keys = prefix.keys(name);
        let mut get = redis::cmd("GET");
        get.arg(&keys.lock);
        let values = self.ask_all(|node| node.server.run(&scripts::INSPECT, &get, 0)).await?;
        let votes = |value: &Value| values.iter().filter(|other| *other == value).count();
        let Some(Value::BulkString(holder)) = values.iter().find(|v| votes(v) >= self.majority())
        else {
            return Ok(false);
        };
        if owner_value::Value::of(holder) == owner_value::Value::Newer {
            return Err(newer_layout());
        }
        let mut call = vote::FORCE_RELEASE.call(4);
        call.arg(&keys.lock).arg(keys.queue()).arg(keys.record()).arg(prefix.mark());
        call.arg(holder).arg(channels);
        let ends = self.ask_all(|node| node.server.run(&vote::FORCE_RELEASE, &call, 0)).await?;
        Ok(ends.iter().filter(|end| **end == Value::Int(1)).count() > self.minority())
    }

    /// Returns the guarantees of the quorum. A restart is safe, because the server gives no votes
    /// at first. So only the memory and the clocks of single servers matter.
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let (outage, of_nodes) =
            tokio::join!(self.outage(), self.ask_all(|node| node.server.guarantees()));
        let (mut all, of_nodes) = (vec![outage], of_nodes?);
        let matters = |guarantee: &Guarantee| ["memory", "clock"].contains(&guarantee.subject);
        all.extend(of_nodes.into_iter().flatten().filter(matters));
        Ok(Guarantee::worst(all))
    }

    /// Names the servers that give no votes. It also starts the guard of a restarted server, as the
    /// next acquire would.
    async fn outage(&self) -> Guarantee {
        let troubles = self.nodes.iter().map(|node| async move {
            let error =
                match with_timeout(self.request_timeout / 2, node.mark("guard", self.longest_ttl))
                    .await
                {
                    Some(Ok((Service::Since(_), _))) => return None,
                    Some(Ok(_)) => node.out_of_service(),
                    Some(Err(error)) => error,
                    None => node.server.server.unavailable("does not answer"),
                };
            Some(format!(" {error}."))
        });
        let troubles: String = join_all(troubles).await.into_iter().flatten().collect();
        let (majority, servers) = (self.majority(), self.nodes.len());
        let (safety, state) = match troubles.as_str() {
            "" => (Safety::Safe, " A restarted server stays out until its locks have ended."),
            troubles => (Safety::Unknown, troubles),
        };
        let text = format!(
            "The quorum is experimental. Locks need {majority} of {servers} servers.{state}"
        );
        Guarantee::new("outage", safety, text)
    }

    pub(super) async fn eviction_risk(&self) -> Result<Option<Guarantee>> {
        let of_nodes = self.ask_all(|node| node.server.eviction_risk()).await?;
        Ok(of_nodes.into_iter().flatten().next())
    }

    /// Returns the answers of a majority, and those that arrive shortly after.
    async fn ask_all<'a, T, F: Future<Output = Result<T>> + 'a>(
        &'a self,
        ask: impl Fn(&'a Node) -> F,
    ) -> Result<Vec<T>> {
        let (start, mut end) = (Instant::now(), Instant::NEVER);
        let mut requests: FuturesUnordered<_> = self.nodes.iter().map(ask).collect();
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        while let Some(Some(answer)) =
            with_timeout(Instant::now().until(end), requests.next()).await
        {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(error) => errors.push(Some((error.kind(), error.to_string()))),
            }
            if answers.len() == self.majority() {
                let now = Instant::now();
                end = now.plus(start.until(now).max(MOMENT));
            }
        }
        if answers.len() >= self.majority() { Ok(answers) } else { Err(self.out_of_reach(&errors)) }
    }

    /// Combines the answers into the view of a majority. A waiter with fewer votes still waits.
    /// A waiter that fewer servers know has just come or just gone, and is left out.
    fn common(&self, infos: Vec<LockInfo>) -> LockInfo {
        let is_common = |shows: &dyn Fn(&LockInfo) -> bool| {
            infos.iter().filter(|i| shows(i)).count() >= self.majority()
        };
        // Each server has at most one holder.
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
                // A majority knows the token of a lease. Single votes may have another token.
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
                && is_common(&knows)
            {
                queue.entry(&waiter.owner).or_insert(waiter);
            }
        }
        // Owner ids begin with the ticket, so they sort in the order of the queue.
        let queue = queue.into_values().cloned().collect();
        LockInfo::new(&infos[0].name, holder.into_iter().collect(), queue)
    }
}
