//! The fixed seeds. `make simulate` runs new ones.

use std::thread;

use fencelock_sim::{Mode, Report, Topology, simulate};

/// The seeds of the quick tier. Sentinel has only one, because its histories take the longest.
const QUICK_SEEDS: &[u64] = &[0, 3, 4, 5, 8, 9, 12, 15, 16, 17, 22];
/// The slow tier runs the other seeds below this one.
const SEED_COUNT: u64 = 92;
/// It also runs these, so that it has the first failing seed of each planted bug.
/// `make planted-bugs` reads both constants, and names each seed that is missing.
const LATER_SEEDS: &[u64] = &[100, 102, 106, 110, 118, 122, 172];

fn run(seed: u64) -> Report {
    simulate(seed, Mode::Quiet).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Uses two threads, because Sentinel's seeds take longer than all other tests together.
fn run_seeds(seeds: &[u64], topology: Topology) {
    let seeds = seeds.iter().copied().filter(move |seed| Topology::of(*seed) == topology);
    let half = move |first| Vec::from_iter(seeds.clone().skip(first).step_by(2).map(run));
    let reports = thread::scope(|scope| {
        let other = scope.spawn(|| half(1));
        Vec::from_iter(half(0).into_iter().chain(other.join().expect("a seed has failed")))
    });
    assert!(reports.iter().any(|report| report.grants > 0));
    assert!(reports.iter().any(|report| report.commits > 0));
}

#[test]
fn one_server_keeps_its_promises() {
    run_seeds(QUICK_SEEDS, Topology::Single);
}

/// In this history, a release with a short cooldown overtakes the restore of its lease.
#[test]
fn a_cooldown_that_begins_in_a_grace_period_outlasts_it() {
    assert!(run(75_600_300_000_440).grants > 0);
}

/// In this history, a short lease needs a new connection soon after a renewal on the tracking one.
#[test]
fn a_cut_connection_that_tracks_keys_delays_no_reconnect() {
    assert!(run(70_310_500_000_216).grants > 0);
}

/// In this history, a sentinel lists a returning replica just after the primary has lacked it.
#[test]
#[ignore = "slow: make test-core"]
fn a_client_that_misses_a_sentinel_may_pause_again_when_a_replica_returns_slow() {
    assert!(run(41_764_700_000_042).grants > 0);
}

/// In this history, a waiter stays subscribed on a primary that has become a replica.
#[test]
#[ignore = "slow: make test-core"]
fn a_handover_reaches_a_waiter_through_a_demoted_primary_slow() {
    assert!(run(93_630_500_000_158).grants > 0);
}

#[test]
fn sentinel_keeps_its_promises() {
    run_seeds(QUICK_SEEDS, Topology::Sentinel);
}

#[test]
fn the_quorum_keeps_its_promises() {
    run_seeds(QUICK_SEEDS, Topology::Quorum);
}

#[test]
#[ignore = "slow: make test-core"]
fn each_topology_keeps_its_promises_with_more_seeds_slow() {
    let mut seeds = Vec::from_iter((0..SEED_COUNT).filter(|seed| !QUICK_SEEDS.contains(seed)));
    seeds.extend(LATER_SEEDS);
    for topology in [Topology::Single, Topology::Sentinel, Topology::Quorum] {
        run_seeds(&seeds, topology);
    }
}

/// An outage outlasts a withdrawal, and a new acquire meets a silent connection.
#[test]
#[ignore = "slow: make test-core"]
fn the_check_of_handovers_allows_the_rare_delays_that_the_promises_allow_slow() {
    run(4_449_000_003_534);
    run(4_449_000_002_878);
}

#[test]
fn a_seed_repeats_its_history_on_any_thread_and_in_any_order() {
    assert_repeats(&[1003, 1004]);
}

#[test]
#[ignore = "slow: make test-core"]
fn more_seeds_repeat_their_histories_slow() {
    assert_repeats(&[1000, 1001, 1002, 1003, 1004, 1005, 1006, 1007]);
}

fn assert_repeats(seeds: &'static [u64]) {
    let fingerprint = |seed: &u64| run(*seed).fingerprint;
    let backwards = thread::spawn(move || Vec::from_iter(seeds.iter().rev().map(fingerprint)));
    let mut forwards = Vec::from_iter(seeds.iter().map(fingerprint));
    forwards.reverse();
    assert_eq!(forwards, backwards.join().expect("a seed has failed"));
    assert_ne!(forwards[0], forwards[1]);
}
