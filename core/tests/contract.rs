//! The guarantees of the contract, tested on every backend with real servers.
//!
//! A test gets a `Fixture` and can create any number of clients on it. `on_each_backend!` runs the
//! test on each backend, and `between_processes!` on each except `memory:`.
//! `unless_simulated!` leaves one Redis and the quorum to the simulator.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]
// Without all backends, some helpers are unused.
#![cfg_attr(
    not(all(
        feature = "memory",
        feature = "file",
        feature = "redis",
        feature = "mongodb",
        feature = "zookeeper"
    )),
    allow(dead_code, unused_imports, unused_macros)
)]

mod common;

mod contract {
    #[cfg(feature = "redis")]
    mod blocking_threads;
    mod crowd;
    mod diagnostics;
    #[cfg(feature = "file")]
    mod file_backend;
    #[cfg(feature = "file")]
    mod file_sweep;
    mod followers;
    mod g01_exclusion;
    mod g02_deadline;
    mod g03_fencing;
    mod g04_liveness;
    mod g05_order;
    mod g06_ownership;
    mod g07_no_leftovers;
    mod g08_retries;
    mod g10_validation;
    mod g11_transactions;
    mod g12_travel;
    mod g13_shutdown;
    #[cfg(feature = "memory")]
    mod growth;
    mod host_runtimes;
    #[cfg(feature = "redis")]
    mod jobs;
    #[cfg(all(
        target_os = "linux",
        feature = "memory",
        feature = "file",
        feature = "redis",
        feature = "mongodb",
        feature = "zookeeper"
    ))]
    mod limits;
    #[cfg(feature = "redis")]
    mod redis_faults;
    mod scoped_and_lazy;
    mod settings;
    mod shared_and_multi_locks;
    mod turns;
}
