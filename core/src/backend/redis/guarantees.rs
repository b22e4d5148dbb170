//! The guarantees of a single server, of replicas and of a cluster.

use std::collections::HashMap;

use redis::{Cmd, Value, cmd, from_redis_value};

use super::transport::manager::Link;
use super::{Route, Shared};
use crate::diagnostics::describe::HumanDuration;
use crate::diagnostics::guarantees::{Guarantee, Safety};
use crate::error::Result;
use crate::runtime::clock::unix_micros;

/// The difference in microseconds below which two clocks count as equal.
const NEARLY: u64 = 500_000;

/// The fields of an answer to `INFO`.
struct Facts(HashMap<String, String>);

impl Facts {
    /// Parses the lines of `INFO`.
    fn of_info(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        Facts(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    fn number(&self, field: &str) -> u64 {
        self.text(field).parse().unwrap_or(0)
    }
}

impl Shared {
    pub(super) async fn guarantees(&self) -> Result<Vec<Guarantee>> {
        let mut all = Vec::new();
        for link in self.links().await? {
            let facts = self.facts(&link).await?;
            // Managed servers reject this command.
            let mut config: Cmd = cmd("CONFIG");
            config.arg("GET").arg("appendfsync");
            let fsync = link.send(&config).await.ok();
            let fsync = fsync.and_then(|reply| from_redis_value::<Vec<String>>(reply).ok());
            all.push(restart(&facts, fsync.and_then(|pair| pair.get(1).cloned())));
            all.push(memory(&facts));
            all.push(self.failover(&facts));
            let time =
                link.send(&cmd("TIME")).await.map_err(|fault| self.server.explain(&fault))?;
            all.extend(
                from_redis_value::<(u64, u64)>(time)
                    .ok()
                    .map(|(seconds, micros)| clock(seconds * 1_000_000 + micros, unix_micros())),
            );
        }
        Ok(Guarantee::worst(all))
    }

    /// Returns the eviction setting if it deletes held locks.
    pub(super) async fn eviction_risk(&self) -> Result<Option<Guarantee>> {
        for link in self.links().await? {
            let memory = memory(&self.facts(&link).await?);
            if memory.safety == Safety::Risk {
                return Ok(Some(memory));
            }
        }
        Ok(None)
    }

    /// Returns a link to each server that stores locks.
    pub(super) async fn links(&self) -> Result<Vec<Link>> {
        match &self.route {
            Route::One(link) => Ok(vec![link.clone()]),
            Route::Cluster(cluster) => {
                let masters = cluster.masters().await;
                let masters = masters.map_err(|fault| self.server.explain(&fault))?;
                Ok(masters.into_iter().map(|(link, _)| link).collect())
            }
        }
    }

    async fn facts(&self, link: &Link) -> Result<Facts> {
        match link.send(&cmd("INFO")).await.map_err(|fault| self.server.explain(&fault))? {
            Value::BulkString(text) => Ok(Facts::of_info(&String::from_utf8_lossy(&text))),
            Value::VerbatimString { text, .. } => Ok(Facts::of_info(&text)),
            _ => Err(self.server.unexpected("INFO")),
        }
    }

    fn failover(&self, facts: &Facts) -> Guarantee {
        let (replicas, asked) = (facts.number("connected_slaves"), u64::from(self.replicas));
        let new = |safety, text: String| Guarantee::new("failover", safety, text);
        match asked {
            0 if replicas == 0 => new(
                Safety::Safe,
                "There is no replica to fail over to. While the server is down, no lock can be acquired.".into(),
            ),
            0 => new(
                Safety::Risk,
                "A failover can forget the newest locks, because a lock doesn't wait for the replicas.".into(),
            )
            .remedy("add fl.replicas=1 to the URL"),
            _ if replicas < asked => new(
                Safety::Safe,
                format!("A lock waits for {asked} replicas, but the server has {replicas}. So no lock can be acquired."),
            )
            .remedy(format!("set fl.replicas to {replicas}, or add replicas")),
            _ => new(
                Safety::Safe,
                format!("A lock counts when it is on {asked} of {replicas} replicas, so a failover to one of those keeps it."),
            ),
        }
    }
}

fn restart(facts: &Facts, fsync: Option<String>) -> Guarantee {
    let new = |safety, text| Guarantee::new("restart", safety, text);
    if facts.number("aof_enabled") == 0 {
        let text = "A restart forgets all locks since the last snapshot, so two may hold the same one for a while.";
        return new(Safety::Risk, text).remedy("redis-cli CONFIG SET appendonly yes");
    }
    match fsync.as_deref() {
        Some("always") => new(Safety::Safe, "A restart keeps all locks."),
        _ => new(
            Safety::Safe,
            "A restart keeps all locks. If the whole machine crashes, the last second may be lost.",
        )
        .remedy("redis-cli CONFIG SET appendfsync always"),
    }
}

fn memory(facts: &Facts) -> Guarantee {
    let (limit, policy) = (facts.number("maxmemory"), facts.text("maxmemory_policy"));
    let new = |safety, text: String| Guarantee::new("memory", safety, text);
    match policy {
        "" => new(Safety::Unknown, "The server doesn't say what it does when its memory is full.".into()),
        "noeviction" => new(
            Safety::Safe,
            "When its memory is full, the server refuses new locks and keeps those that are held.".into(),
        ),
        _ if limit == 0 => new(Safety::Safe, "The server has no memory limit, so it deletes no locks.".into()),
        _ => new(
            Safety::Risk,
            format!("When its memory is full, the server deletes locks that are held (maxmemory-policy {policy})."),
        )
        .remedy("redis-cli CONFIG SET maxmemory-policy noeviction"),
    }
}

fn clock(server: u64, here: u64) -> Guarantee {
    let apart = server.abs_diff(here);
    let new = |safety, text: String| Guarantee::new("clock", safety, text);
    if apart < NEARLY {
        return new(Safety::Safe, "The server's clock agrees with this machine's.".into());
    }
    let how = if server > here { "ahead of" } else { "behind" };
    let apart = HumanDuration(std::time::Duration::from_micros(apart));
    new(
        Safety::Safe,
        format!("The server's clock is {apart} {how} this machine's. Locks don't mind, unless it jumps forward."),
    )
    .remedy("chronyc tracking")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_info_says_decides_what_is_at_risk() {
        let facts = |text: &str| Facts::of_info(&format!("# Memory\r\n{text}\r\n"));
        for (text, expected) in [
            ("maxmemory:0\r\nmaxmemory_policy:noeviction", Safety::Safe),
            ("maxmemory:0\r\nmaxmemory_policy:volatile-lru", Safety::Safe),
            ("maxmemory:100\r\nmaxmemory_policy:noeviction", Safety::Safe),
            ("maxmemory:100\r\nmaxmemory_policy:volatile-lru", Safety::Risk),
            ("maxmemory:100\r\nmaxmemory_policy:allkeys-lfu", Safety::Risk),
            ("", Safety::Unknown),
        ] {
            assert_eq!(memory(&facts(text)).safety, expected, "{text}");
        }
        assert_eq!(restart(&facts("aof_enabled:0"), None).safety, Safety::Risk);
        assert_eq!(restart(&facts("aof_enabled:1"), None).safety, Safety::Safe);
        assert_eq!(restart(&facts("aof_enabled:1"), Some("always".into())).remedy, None);
        assert_eq!(clock(1_000_000, 1_400_000).remedy, None);
        assert!(clock(1_000_000, 3_000_000).text.contains("2 s behind"));
    }
}
