//! A Redis Cluster.

use std::ops::Range;

use redis::FromRedisValue;

use super::{RUN_KEY, RedisServer};
use crate::process::wait_for;

const SLOTS: u16 = 16_384;
const MASTERS: u16 = 3;
/// The hash tags that fencelock uses for the first slot of each master.
const FIRST_TAGS: [&str; MASTERS as usize] = ["1bz", "450", "hja"];

/// A Redis Cluster with three masters.
pub struct RedisCluster {
    /// The masters in the order of their slots, then the replicas.
    pub nodes: Vec<RedisServer>,
}

impl RedisCluster {
    /// Starts a cluster without replicas.
    pub fn start() -> Self {
        Self::start_with(0, &[])
    }

    /// Starts a cluster with more command-line arguments. The replicas follow the first master.
    pub fn start_with(replicas: u16, arguments: &[&str]) -> Self {
        let arguments = [
            &["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"],
            &["--cluster-require-full-coverage", "no", "--cluster-replica-validity-factor", "0"],
            arguments,
        ]
        .concat();
        let nodes = (0..MASTERS + replicas).map(|_| RedisServer::start_with(&arguments)).collect();
        let cluster = RedisCluster { nodes };
        let first_port = cluster.nodes[0].port().to_string();
        for (n, node) in (0..).zip(&cluster.nodes) {
            if n < MASTERS {
                let (first, last) = (slots(n).start.to_string(), (slots(n).end - 1).to_string());
                node.query::<()>(&["CLUSTER", "ADDSLOTSRANGE", &first, &last]);
            }
            node.query::<()>(&["CLUSTER", "SET-CONFIG-EPOCH", &(n + 1).to_string()]);
            node.query::<()>(&["CLUSTER", "MEET", "127.0.0.1", &first_port]);
        }
        for n in 0..cluster.nodes.len() {
            cluster.wait_for_reply(n, &["CLUSTER", "INFO"], |info| {
                info.contains("cluster_state:ok")
                    && info.contains(&format!("cluster_known_nodes:{}\r", MASTERS + replicas))
            });
        }
        for (node, tag) in cluster.nodes.iter().zip(FIRST_TAGS) {
            let _ = node.skip_grace_period(&format!("{RUN_KEY}:{{{tag}}}"));
        }
        let id: String = cluster.query(0, &["CLUSTER", "MYID"]);
        for replica in &cluster.nodes[MASTERS.into()..] {
            replica.query::<()>(&["CLUSTER", "REPLICATE", &id]);
            replica.wait_for_replication_info("master_link_status:up");
        }
        for n in 0..cluster.nodes.len() {
            cluster.wait_for_reply(n, &["CLUSTER", "NODES"], |nodes| {
                nodes.matches("slave ").count() == usize::from(replicas)
            });
        }
        cluster
    }

    /// Returns a URL with all masters as seeds.
    pub fn url(&self) -> String {
        let seeds: Vec<_> = self.nodes[..MASTERS.into()].iter().map(RedisServer::host).collect();
        format!("redis-cluster://{}/", seeds.join(","))
    }

    /// Returns the index of the master that had the slot at the start.
    pub fn master_of(&self, slot: u16) -> usize {
        (0..MASTERS).find(|n| slots(*n).contains(&slot)).unwrap().into()
    }

    /// Returns the slot of a key, as the server computes it.
    pub fn slot(&self, key: &str) -> u16 {
        self.query(0, &["CLUSTER", "KEYSLOT", key])
    }

    /// Sends a command to one node.
    pub fn query<T: FromRedisValue>(&self, node: usize, command: &[&str]) -> T {
        self.nodes[node].query(command)
    }

    /// Waits until a node's `CLUSTER SLOTS` lists a replica, which needs that replica's offset.
    pub fn wait_for_replica_in_slots(&self, node: usize) {
        wait_for("a replica in CLUSTER SLOTS", || {
            let ranges: Vec<Vec<redis::Value>> = self.query(node, &["CLUSTER", "SLOTS"]);
            ranges.iter().any(|range| range.len() > 3).then_some(())
        });
    }

    /// Repeats a command until the node's reply is as expected.
    pub fn wait_for_reply(&self, node: usize, command: &[&str], expected: impl Fn(&str) -> bool) {
        wait_for(&format!("the expected reply of node {node} to {command:?}"), || {
            expected(&self.query::<String>(node, command)).then_some(())
        });
    }
}

fn slots(master: u16) -> Range<u16> {
    let share = SLOTS.div_ceil(MASTERS);
    master * share..(master * share + share).min(SLOTS)
}
