//! Redis with TLS, replicas, Sentinel, Cluster, and as a quorum.

mod cluster;
mod data_loss;
mod doctor;
mod failovers;
mod frozen_at_connect;
mod grace_option;
mod list;
mod long_outages;
mod managed;
mod missing_commands;
mod probes;
mod proxy_errors;
mod quorum;
mod replicas;
mod replicas_auto;
mod restarts;
mod restores;
mod sentinel;
mod sentinel_discovery;
mod sentinel_exit;
mod server_ids;
#[cfg(feature = "aws-lc-rs")]
mod tls;
