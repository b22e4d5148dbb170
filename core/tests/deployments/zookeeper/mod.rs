//! ZooKeeper with partitions, permissions, TLS and a chroot.

mod counter_overflow;
mod doctor;
mod outages;
mod partitions;
mod permissions;
mod tls;
