//! The servers as they run in production: replicated, with TLS and with restricted users.
//!
//! Servers die, freeze, lose their data or get partitioned. A test that harms a server starts its
//! own.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, unused_imports, unused_macros, reason = "the contract tests use the rest")]
mod common;

mod deployments {
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod first_connection;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod frozen;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod incidents;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod login;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod lookups;
    #[cfg(feature = "mongodb")]
    mod mongodb;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod notice;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod outages;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod overload;
    #[cfg(feature = "redis")]
    mod redis;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod rotation;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod saved_files;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    #[cfg(target_os = "linux")]
    mod shortage;
    #[cfg(all(feature = "mongodb", feature = "redis", feature = "zookeeper"))]
    mod slow;
    #[cfg(feature = "zookeeper")]
    mod zookeeper;
}
