//! Redis as it runs in production: with TLS, sentinels, a cluster and replicas.
//!
//! The tests check the guarantees of each when servers die, forget their data or move. Each test
//! starts real servers.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

#[path = "../support/authority.rs"]
mod authority;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/background.rs"]
mod background;
#[path = "../support/freeze.rs"]
mod freeze;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/links.rs"]
mod links;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/other_process.rs"]
mod other_process;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/ports.rs"]
mod ports;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/redis_cluster.rs"]
mod redis_cluster;
#[path = "../support/redis_pair.rs"]
mod redis_pair;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/redis_sentinel.rs"]
mod redis_sentinel;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/redis_server.rs"]
mod redis_server;
#[allow(dead_code, unused_macros, unused_imports, reason = "shared with other tests")]
#[path = "../contract/site.rs"]
mod site;

mod cluster;
mod doctor;
mod guarantees;
mod quorum;
mod replicas;
mod replication;
mod sentinel;
mod stalls;
mod tls;
