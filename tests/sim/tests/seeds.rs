//! The seeds of `make test`. `make simulate` runs new ones.

use std::thread;

use fencelock_sim::{Mode, Report, Topology, simulate};

const SEEDS: std::ops::Range<u64> = 0..92;

fn run(seed: u64) -> Report {
    simulate(seed, Mode::Quiet).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Uses two threads, because the quorum's seeds take longer than all other tests together.
fn run_fixed_seeds(topology: Topology) {
    let seeds = SEEDS.filter(move |seed| Topology::of(*seed) == topology);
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
    run_fixed_seeds(Topology::Single);
}

#[test]
fn sentinel_keeps_its_promises() {
    run_fixed_seeds(Topology::Sentinel);
}

#[test]
fn the_quorum_keeps_its_promises() {
    run_fixed_seeds(Topology::Quorum);
}

#[test]
fn a_dead_connection_is_replaced_in_time_if_a_later_request_times_out_first() {
    run(59_061_600_008_816);
}

#[test]
fn a_confirmation_does_not_count_for_later_releases() {
    run(240);
}

#[test]
fn a_snapshot_may_bring_back_a_grant_with_an_earlier_token() {
    run(6_216_600_005_384);
}

#[test]
fn a_seed_repeats_its_history_on_any_thread_and_in_any_order() {
    let fingerprint = |seed| run(seed).fingerprint;
    let backwards = thread::spawn(move || Vec::from_iter((1000..1008).rev().map(fingerprint)));
    let mut forwards = Vec::from_iter((1000..1008).map(fingerprint));
    forwards.reverse();
    assert_eq!(forwards, backwards.join().unwrap());
    assert_ne!(forwards[0], forwards[1]);
}
