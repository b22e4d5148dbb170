//! Commands leave nothing behind.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::fixture::{Fixture, HANG_TIMEOUT, is_alive, on_each_backend, signal, until};

on_each_backend! {
    #[ignore = "slow: make test-cli"]
    fn g7_a_waiter_that_gets_a_signal_leaves_the_queue_slow(fixture) {
        let name = fixture.name();
        let holder = fixture.hold(&name, &[]);
        for which in [Signal::TERM, Signal::INT, Signal::HUP] {
            let waiting = fixture.start(&["run", &name, "true"]);
            fixture.wait_for_queue(&name, 1);
            waiting.signal(which);
            waiting.wait().assert_silent(128 + which.as_raw());
            // The queue is empty at once, not only after the backend finds the waiter dead.
            assert_eq!(fixture.inspect(&name)["queue"].as_array().unwrap().len(), 0, "{which:?}");
        }
        assert_eq!(holder.end().code(), 0);
        fixture.run(&["run", "-n", &name, "true"]).assert_silent(0);
    }

    #[ignore = "slow: make test-cli"]
    fn g7_a_waiter_that_times_out_leaves_the_queue_slow(fixture) {
        let name = fixture.name();
        let holder = fixture.hold(&name, &[]);
        fixture.run(&["run", "-w", "0.3", &name, "true"]).assert_failed(1, "not acquired");
        assert_eq!(fixture.inspect(&name)["queue"].as_array().unwrap().len(), 0);
        assert_eq!(holder.end().code(), 0);
    }

    #[ignore = "slow: make test-cli"]
    fn g4_a_holder_that_is_killed_blocks_others_for_its_ttl_only_slow(fixture) {
        let name = fixture.name();
        let holder = fixture.hold(&name, &["--ttl", "2s"]);
        let next = fixture.start(&["run", &name, "true"]);
        fixture.wait_for_queue(&name, 1);
        holder.signal(Signal::KILL);
        let killed = Instant::now();
        next.end().assert_silent(0);
        // The limit is ttl + 1 s, or 2 x session + 1 s for ZooKeeper. The rest is for a slow
        // machine.
        assert!(killed.elapsed() < Duration::from_secs(12), "{:?}", killed.elapsed());
    }

    fn g4_background_processes_do_not_keep_the_lock(fixture) {
        let name = fixture.name();
        let script = "sleep 600 >/dev/null 2>&1 </dev/null & echo $!";
        let finished = fixture.run(&["run", &name, "--", "sh", "-c", script]);
        assert_eq!(finished.code(), 0, "{finished:?}");
        let background = finished.output.trim().parse().unwrap();
        fixture.run(&["run", "-n", &name, "true"]).assert_silent(0);
        assert!(is_alive(background));
        signal(background, Signal::KILL);
    }

    #[ignore = "slow: make test-cli"]
    fn g4_a_long_command_keeps_the_lock_far_beyond_the_ttl_slow(fixture) {
        let name = fixture.name();
        let holder = fixture.hold(&name, &["--ttl", "1s"]);
        // A real pause, because the test is about the passing of time.
        thread::sleep(Duration::from_millis(3500));
        fixture.run(&["run", "-n", &name, "true"]).assert_silent(1);
        assert_eq!(holder.end().code(), 0);
    }
}

#[test]
fn g4_in_files_a_holder_that_is_killed_blocks_nobody() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let holder = fixture.hold(&name, &["--ttl", "1h"]);
    let next = fixture.start(&["run", &name, "true"]);
    fixture.wait_for_queue(&name, 1);
    holder.signal(Signal::KILL);
    let killed = Instant::now();
    next.end().assert_silent(0);
    assert!(killed.elapsed() < HANG_TIMEOUT);
}

#[test]
fn g4_a_command_dies_with_a_fencelock_that_is_killed() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let script = "trap '' TERM INT HUP; echo $$; while :; do sleep 0.1; done";
    let mut holder = fixture.start(&["run", &name, "--", "sh", "-c", script]);
    let command = holder.line().parse().unwrap();
    holder.signal(Signal::KILL);
    until(|| !is_alive(command));
}
