//! Redis with TLS, replicas, Sentinel, Cluster, and as a quorum.

mod cluster;
mod data_loss;
mod doctor;
mod failovers;
mod frozen_at_connect;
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
#[cfg(feature = "aws-lc-rs")]
mod tls;
