//! Derives the safety guarantees from the configuration of each Redis server.

use std::time::Duration;

use futures_util::future::join;
use redis::cmd;

use crate::backend::redis::node::Node;
use crate::backend::redis::node::handshake::ServerInfo;
use crate::backend::redis::router::Router;
use crate::backend::redis::sentinel::{self, Sentinels};
use crate::config::replicas::Replicas;
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, SYNCHRONIZE_CLOCKS, Safety};
use crate::error::Result;
use crate::options::lock::DEFAULT_TTL;
use crate::runtime::clock::{timeout, unix_micros};

/// The clock skew, in microseconds, below which the server's clock is reported as in sync.
const CLOCK_TOLERANCE_MICROS: u64 = 500_000;

impl Router {
    /// Returns the guarantees of the servers, and the time in which a holder finds out about a loss.
    pub(crate) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let (context, endpoint) = (&self.context, self.any_endpoint());
        let is_tracked = async {
            let opened =
                timeout(context.request_timeout / 2, context.open_tracking(&endpoint)).await;
            Some(opened.ok()?.ok()?.is_some())
        };
        let (all, is_tracked) = join(self.server_guarantees(), is_tracked).await;
        Ok([all?, vec![notice_guarantee(is_tracked)]].concat())
    }

    pub(crate) async fn server_guarantees(&self) -> Result<Vec<Guarantee>> {
        let mut all = Vec::new();
        let gap = if self.context.runs.grace.is_zero() {
            Some(
                "restart_grace is 0, so after a restart, a failover or a flush, new locks don't \
                 wait, and holders neither probe the server nor restore their locks.",
            )
        } else {
            self.context.runs.fallback.is_active().then_some(
                "Scripts can't call INFO, so clients don't see a restart or a failover, and another \
                 one can enter before a holder has restored its lock.",
            )
        };
        for (node, _) in self.current_primaries().await? {
            let info = node.server_info().await?;
            let fsync: Option<Vec<String>> =
                node.ask(cmd("CONFIG").arg("GET").arg("appendfsync")).await?;
            all.push(restart_guarantee(&info, fsync.and_then(|pair| pair.get(1).cloned()), gap));
            all.push(self.memory_guarantee(&info));
            let failover = self.failover_guarantee(&node, &info);
            all.push(match node.endpoint.sentinels() {
                Some(it) => check_down_after(failover, &it.down_after().await),
                None => failover,
            });
            all.push(match node.ask::<(u64, u64)>(&cmd("TIME")).await? {
                Some((seconds, micros)) => check_clock_skew(
                    seconds.saturating_mul(1_000_000).saturating_add(micros),
                    unix_micros(),
                ),
                None => unknown("clock", "its time"),
            });
        }
        Ok(Guarantee::worst_per_subject(all))
    }

    /// Returns the memory guarantee if a server's eviction policy can delete held locks.
    pub(crate) async fn eviction_risk(&self) -> Result<Option<Guarantee>> {
        let primaries = self.primaries().await;
        for (node, _) in primaries.map_err(|error| self.context.server.translate_error(&error))? {
            let memory = self.memory_guarantee(&node.server_info().await?);
            if memory.safety == Safety::Risk {
                return Ok(Some(memory));
            }
        }
        Ok(None)
    }

    fn memory_guarantee(&self, info: &ServerInfo) -> Guarantee {
        memory_guarantee(info, self.context.can_keep_deadlines())
    }

    fn failover_guarantee(&self, node: &Node, info: &ServerInfo) -> Guarantee {
        let new = |safety, text: String| Guarantee::new("failover", safety, text);
        if let Some(obstacle) = self.context.replicas.obstacle() {
            let text = format!("A failover can lose the newest locks, because {obstacle}.");
            return new(Safety::Risk, text).with_remedy("give the user +wait and +role");
        }
        if node.endpoint.sentinels().is_some_and(Sentinels::lacks_commands) {
            let text = "The sentinels don't report their state or their members, so locks can pause \
                        without a failover, and a failover can lose the newest ones.";
            return new(Safety::Risk, text.into()).with_remedy(sentinel::REMEDY);
        }
        if info.field("connected_slaves").is_empty() {
            return match self.context.replicas.get() {
                Replicas::NONE => unknown("failover", "whether it has replicas"),
                _ => new(
                    Safety::Unknown,
                    "A new lock waits for replication, but the server doesn't report whether it \
                     has replicas."
                        .into(),
                ),
            };
        }
        let replicas = info.numeric_field("connected_slaves");
        match self.context.replicas.get() {
            Replicas::NONE if replicas == 0 => new(
                Safety::Safe,
                "No replica is connected, so no lock can be acquired while the server is down."
                    .into(),
            ),
            Replicas::NONE => new(
                Safety::Risk,
                "A failover can lose the newest locks, because an acquire doesn't wait for \
                 replication."
                    .into(),
            )
            .with_remedy("set fl.replicas=auto in the URL"),
            Replicas::Auto if replicas == 0 => new(
                Safety::Safe,
                "No replica is connected, so locks don't wait for one. If you have a disconnected \
                 replica, a failover to it loses them."
                    .into(),
            ),
            Replicas::Auto => new(
                Safety::Safe,
                "A new lock waits for one replica, so a failover to that replica keeps the lock, \
                 unless its clock is ahead or the primary first restarts without the lock. A \
                 replica gives no protection while it is disconnected or loading, or in its first \
                 seconds."
                    .into(),
            ),
            Replicas::Count(required) if replicas < u64::from(required) => new(
                Safety::Risk,
                format!(
                    "An acquire waits for {required} replicas, but the server has {replicas}, so \
                     no lock can be acquired."
                ),
            )
            .with_remedy("set fl.replicas=auto in the URL, or add replicas"),
            Replicas::Count(required) => new(
                Safety::Safe,
                format!(
                    "An acquire waits for {required} of {replicas} replicas, so the lock survives \
                     a failover to one of them, unless that replica's clock is ahead or the \
                     primary first restarts without the lock."
                ),
            ),
        }
    }
}

/// Returns the time in which a holder finds out about a dropped lease.
fn notice_guarantee(is_tracked: Option<bool>) -> Guarantee {
    match is_tracked {
        Some(true) => Guarantee::prompt_notice(),
        Some(false) => Guarantee::late_notice("the server rejects HELLO or CLIENT TRACKING")
            .with_remedy(
                "use Redis 6 or later without a proxy, and give the user +client|tracking",
            ),
        None => unknown("notice", "whether it tells holders about a dropped lock"),
    }
}

fn unknown(subject: &'static str, what: &str) -> Guarantee {
    Guarantee::new(subject, Safety::Unknown, format!("The server doesn't report {what}."))
}

/// Returns the steps that change a setting now and after a restart. `CONFIG SET` must come first,
/// because a Redis that finds `appendonly yes` only at its start ignores its snapshot.
/// `CONFIG REWRITE` would fail without a writable file, as in most containers.
fn lasting_remedy(setting: &str) -> String {
    format!(
        "first run `CONFIG SET {setting}` on each server and replica, then add `{setting}` to its \
         redis.conf or `--{setting}` to its command line; where CONFIG isn't allowed, use your \
         provider's settings"
    )
}

/// `gap` says why holders don't go first after a restart, if they don't.
fn restart_guarantee(info: &ServerInfo, fsync: Option<String>, gap: Option<&str>) -> Guarantee {
    let new = |safety, text: &str| {
        Guarantee::new("restart", safety, gap.map_or(text.into(), |gap| format!("{text} {gap}")))
    };
    if info.field("aof_enabled").is_empty() {
        let text = "The server doesn't report whether it persists its data.";
        return new(Safety::Unknown, text).with_remedy("give the user +info");
    }
    if info.numeric_field("aof_enabled") == 0 {
        let text = if gap.is_none() {
            "A restart loses all locks acquired since the last snapshot. Their holders lose their \
             leases, but keep other fencelock clients out, unless they are paused or cut off for the \
             grace period. Detached leases, and the cooldowns of processes that have ended, are lost."
        } else {
            "A restart loses all locks acquired since the last snapshot, so a lock can have two \
             holders for a while."
        };
        return new(Safety::Risk, text).with_remedy(lasting_remedy("appendonly yes"));
    }
    match fsync.as_deref() {
        Some("always") => {
            new(Safety::Safe, "A restart keeps all locks, if Redis starts with these settings.")
        }
        _ => new(
            Safety::Safe,
            "A restart keeps all locks, if Redis starts with appendonly yes. A crash can lose the \
             newest locks, unless appendfsync is always.",
        )
        .with_remedy(lasting_remedy("appendfsync always")),
    }
}

fn memory_guarantee(info: &ServerInfo, keeps_deadlines: bool) -> Guarantee {
    let (limit, policy) = (info.numeric_field("maxmemory"), info.field("maxmemory_policy"));
    let new = |safety, text: String| Guarantee::new("memory", safety, text);
    match policy {
        "" => unknown("memory", "its eviction policy"),
        "noeviction" => new(
            Safety::Safe,
            "When its memory is full, the server rejects new locks and keeps those that are held."
                .into(),
        ),
        _ if info.field("maxmemory").is_empty() => {
            unknown("memory", "whether it has a memory limit")
        }
        _ if limit == 0 => {
            new(Safety::Safe, "The server has no memory limit, so it never evicts locks.".into())
        }
        _ if keeps_deadlines && policy.starts_with("volatile-") => new(
            Safety::Safe,
            format!(
                "When its memory is full, the server evicts held locks (maxmemory-policy {policy}). \
                 Their holders then lose their leases, but keep other fencelock clients out."
            ),
        )
        .with_remedy(lasting_remedy("maxmemory-policy noeviction")),
        _ => new(
            Safety::Risk,
            format!(
                "When its memory is full, the server evicts held locks (maxmemory-policy {policy})."
            ),
        )
        .with_remedy(lasting_remedy("maxmemory-policy noeviction")),
    }
}

/// Adds the risk of sentinels that wait so long that a failover ends the leases with the default ttl.
fn check_down_after(failover: Guarantee, down_after: &[Option<Duration>]) -> Guarantee {
    let Some(&time) = down_after.iter().flatten().max().filter(|time| **time > DEFAULT_TTL / 2)
    else {
        if failover.safety != Safety::Safe || !down_after.contains(&None) {
            return failover;
        }
        let text = format!("A sentinel hasn't reported its settings. {}", failover.text);
        return Guarantee::new("failover", Safety::Unknown, text);
    };
    let text = format!(
        "Sentinel waits for {} before a failover (down-after-milliseconds), so holders with the \
         default ttl lose their leases. {}",
        HumanDuration(time),
        failover.text
    );
    let own = "run `SENTINEL SET <name> down-after-milliseconds 5000` on each sentinel";
    let remedy = failover.remedy.map_or(own.into(), |other| format!("{own}, and {other}"));
    Guarantee::new("failover", Safety::Risk, text).with_remedy(remedy)
}

fn check_clock_skew(server: u64, local: u64) -> Guarantee {
    let skew = server.abs_diff(local);
    let new = |safety, text: String| Guarantee::new("clock", safety, text);
    if skew < CLOCK_TOLERANCE_MICROS {
        return new(Safety::Safe, "The server's clock agrees with this machine's.".into());
    }
    let direction = if server > local { "ahead of" } else { "behind" };
    let skew = HumanDuration(Duration::from_micros(skew));
    new(
        Safety::Safe,
        format!(
            "The server's clock is {skew} {direction} this machine's. That doesn't affect locks, \
             unless the clock jumps forward, or a failover or a cluster's moved slot takes them to \
             a server whose clock is ahead."
        ),
    )
    .with_remedy(SYNCHRONIZE_CLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guarantees_follow_from_the_servers_info() {
        let info = |text: &str| ServerInfo::parse(&format!("# Memory\r\n{text}\r\n"));
        for (text, expected) in [
            ("maxmemory:0\r\nmaxmemory_policy:noeviction", Safety::Safe),
            ("maxmemory:0\r\nmaxmemory_policy:volatile-lru", Safety::Safe),
            ("maxmemory:100\r\nmaxmemory_policy:noeviction", Safety::Safe),
            ("maxmemory:100\r\nmaxmemory_policy:volatile-lru", Safety::Risk),
            ("maxmemory:100\r\nmaxmemory_policy:allkeys-lfu", Safety::Risk),
            ("maxmemory_policy:allkeys-lfu", Safety::Unknown),
            ("", Safety::Unknown),
        ] {
            assert_eq!(memory_guarantee(&info(text), false).safety, expected, "{text}");
        }
        for (policy, expected) in [("volatile-ttl", Safety::Safe), ("allkeys-lru", Safety::Risk)] {
            let info = info(&format!("maxmemory:100\r\nmaxmemory_policy:{policy}"));
            assert_eq!(memory_guarantee(&info, true).safety, expected, "{policy}");
        }
        assert_eq!(restart_guarantee(&info("aof_enabled:0"), None, None).safety, Safety::Risk);
        assert_eq!(restart_guarantee(&info("aof_enabled:1"), None, None).safety, Safety::Safe);
        assert_eq!(
            restart_guarantee(&info("aof_enabled:1"), Some("always".into()), None).remedy,
            None
        );
        assert_eq!(check_clock_skew(1_000_000, 1_400_000).remedy, None);
        assert!(check_clock_skew(1_000_000, 3_000_000).text.contains("2 s behind"));
    }
}
