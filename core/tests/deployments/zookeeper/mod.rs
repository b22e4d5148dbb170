//! ZooKeeper with partitions, permissions, TLS and a chroot.

mod connection_limit;
mod counter_overflow;
mod doctor;
mod outages;
mod partitions;
mod permissions;
#[cfg(feature = "aws-lc-rs")]
mod tls;
