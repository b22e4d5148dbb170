//! Mutual exclusion between commands.

use std::fs;
use std::sync::{Mutex, PoisonError};

use crate::fixture::{Fixture, Running, on_each_backend, until};

/// Runs one of these tests at a time, because a hundred processes are enough load for one machine.
static SERIAL: Mutex<()> = Mutex::new(());

on_each_backend! {
    #[ignore = "slow: make test-cli"]
    fn g1_a_hundred_concurrent_runs_lose_no_increment_slow(fixture) {
        let _alone = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        let (name, counter, tokens) = (fixture.name(), fixture.path("counter"), fixture.path("tokens"));
        fs::write(&counter, "0").unwrap();
        let script = format!(
            "n=$(cat {counter}); echo $FENCELOCK_TOKEN >>{tokens}; echo $((n + 1)) >{counter}"
        );
        let run = |_| fixture.start(&["run", &name, "--", "sh", "-c", &script]);
        let runs: Vec<Running> = (0..100).map(run).collect();
        for run in runs {
            run.end().assert_silent(0);
        }
        assert_eq!(fs::read_to_string(counter).unwrap().trim(), "100");
        let tokens = fs::read_to_string(tokens).unwrap();
        let tokens: Vec<u64> = tokens.lines().map(|line| line.parse().unwrap()).collect();
        assert!(tokens.len() == 100 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        assert_eq!(fixture.inspect(&name)["state"], "free");
    }

    fn g1_the_command_has_the_name_and_the_token_that_inspect_shows(fixture) {
        let name = fixture.name();
        let script = "echo $FENCELOCK_NAME; echo $FENCELOCK_TOKEN; cat";
        let mut run = fixture.start(&["run", &name, "--", "sh", "-c", script]);
        assert_eq!(run.line(), name);
        let token = run.line();
        assert_eq!(fixture.inspect(&name)["token"].to_string(), token);
        assert_eq!(run.end().code(), 0);
    }

    fn g5_runs_are_served_in_order_of_arrival(fixture) {
        let (name, order) = (fixture.name(), fixture.path("order"));
        let holder = fixture.hold(&name, &[]);
        let mut waiting = Vec::new();
        for position in 1..=5 {
            let script = format!("echo {position} >>{order}");
            waiting.push(fixture.start(&["run", &name, "--", "sh", "-c", &script]));
            fixture.wait_for_queue(&name, position);
        }
        assert_eq!(holder.end().code(), 0);
        waiting.into_iter().for_each(|run| run.end().assert_silent(0));
        assert_eq!(fs::read_to_string(order).unwrap(), "1\n2\n3\n4\n5\n");
    }
}

/// Starts 20 processes that each try once, like a job that all hosts start at the same time.
fn start_job_on_all_hosts(fixture: &Fixture, name: &str, runs: &str) {
    let script = format!("echo run >>{runs}; sleep 0.05");
    let args = ["run", "-n", "-E", "75", "--min-hold", "5", name, "--", "sh", "-c", &script];
    let jobs: Vec<Running> = (0..20).map(|_| fixture.start(&args)).collect();
    let codes: Vec<i32> = jobs.into_iter().map(|job| job.end().code()).collect();
    assert!(codes.iter().all(|code| [0, 75].contains(code)), "{codes:?}");
}

fn check_job_runs_once_per_min_hold(fixture: &Fixture) {
    let _alone = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let (name, runs) = (fixture.name(), fixture.path("runs"));
    let count = || fs::read_to_string(&runs).unwrap().lines().count();
    start_job_on_all_hosts(fixture, &name, &runs);
    assert_eq!(count(), 1);
    let info = fixture.inspect(&name);
    assert_eq!(info["state"], "cooldown", "{info}");
    until(|| fixture.inspect(&name)["state"] == "free");
    start_job_on_all_hosts(fixture, &name, &runs);
    assert_eq!(count(), 2);
}

#[test]
fn a_command_that_never_ran_leaves_no_cooldown() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let finished = fixture.run(&["run", "--min-hold", "60", &name, "/no/such"]);
    assert_eq!(finished.code(), 127, "{finished:?}");
    assert_eq!(fixture.inspect(&name)["state"], "free");
}

#[test]
#[ignore = "slow: make test-cli"]
fn g1_a_short_job_on_many_hosts_runs_once_per_min_hold_in_files_slow() {
    check_job_runs_once_per_min_hold(&Fixture::file());
}

#[test]
#[ignore = "slow: make test-cli"]
fn g1_a_short_job_on_many_hosts_runs_once_per_min_hold_on_redis_slow() {
    check_job_runs_once_per_min_hold(&Fixture::server("REDIS"));
}

#[test]
#[ignore = "slow: make test-cli"]
fn g1_a_short_job_on_many_hosts_runs_once_per_min_hold_on_mongodb_slow() {
    check_job_runs_once_per_min_hold(&Fixture::server("MONGODB"));
}

on_each_backend! {
    fn g1_readers_and_a_semaphore_run_next_to_each_other(fixture) {
        let name = fixture.name();
        let reader = fixture.hold(&name, &["-s"]);
        fixture.run(&["run", "-ns", &name, "true"]).assert_silent(0);
        fixture.run(&["run", "-n", "-s", "-x", &name, "true"]).assert_silent(1);
        fixture.run(&["run", "-n", "--limit", "2", &name, "true"]).assert_silent(0);
        let second = fixture.hold(&name, &["--limit", "2"]);
        fixture.run(&["run", "-n", "--shared", &name, "true"]).assert_silent(1);
        assert_eq!(fixture.inspect(&name)["holders"].as_array().unwrap().len(), 2);
        assert_eq!(reader.end().code(), 0);
        assert_eq!(second.end().code(), 0);
        fixture.run(&["run", "-n", "--limit", "0", &name, "true"]).assert_failed(64, "1 to 1,000,000");
    }
}

#[test]
fn g1_a_shell_and_its_children_see_the_same_files() {
    let fixture = Fixture::file();
    let (name, bin) = (fixture.name(), env!("CARGO_BIN_EXE_fencelock"));
    let inner = format!("{bin} run -n {name} true; echo $?; {bin} run -n {name}-2 true; echo $?");
    let finished = fixture.run(&["run", &name, "--", "sh", "-c", &inner]);
    assert_eq!(finished.output, "1\n0\n", "{finished:?}");
}
