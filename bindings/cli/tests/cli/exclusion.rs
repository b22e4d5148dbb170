//! Mutual exclusion between commands.

use std::fs;
use std::sync::{Mutex, PoisonError};

use crate::site::{Running, Site, on_each_backend, until};

/// Runs one of these tests at a time, because a hundred processes are enough load for one machine.
static ALONE: Mutex<()> = Mutex::new(());

on_each_backend! {
    fn g1_a_hundred_runs_at_once_raise_an_unguarded_counter_one_by_one_slow(site) {
        let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        let (name, counter, tokens) = (site.name(), site.path("counter"), site.path("tokens"));
        fs::write(&counter, "0").unwrap();
        let script = format!(
            "n=$(cat {counter}); echo $FENCELOCK_TOKEN >>{tokens}; echo $((n + 1)) >{counter}"
        );
        let run = |_| site.start(&["run", &name, "--", "sh", "-c", &script]);
        let runs: Vec<Running> = (0..100).map(run).collect();
        for run in runs {
            run.end().assert_silent(0);
        }
        assert_eq!(fs::read_to_string(counter).unwrap().trim(), "100");
        let tokens = fs::read_to_string(tokens).unwrap();
        let tokens: Vec<u64> = tokens.lines().map(|line| line.parse().unwrap()).collect();
        assert!(tokens.len() == 100 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        assert_eq!(site.inspect(&name)["state"], "free");
    }

    fn g1_the_command_has_the_name_and_the_token_that_inspect_shows(site) {
        let name = site.name();
        let script = "echo $FENCELOCK_NAME; echo $FENCELOCK_TOKEN; cat";
        let mut run = site.start(&["run", &name, "--", "sh", "-c", script]);
        assert_eq!(run.line(), name);
        let token = run.line();
        assert_eq!(site.inspect(&name)["token"].to_string(), token);
        assert_eq!(run.end().code(), 0);
    }

    fn g5_runs_are_served_in_the_order_in_which_they_came(site) {
        let (name, order) = (site.name(), site.path("order"));
        let holder = site.hold(&name, &[]);
        let mut waiting = Vec::new();
        for place in 1..=5 {
            let script = format!("echo {place} >>{order}");
            waiting.push(site.start(&["run", &name, "--", "sh", "-c", &script]));
            site.wait_for_queue(&name, place);
        }
        assert_eq!(holder.end().code(), 0);
        waiting.into_iter().for_each(|run| run.end().assert_silent(0));
        assert_eq!(fs::read_to_string(order).unwrap(), "1\n2\n3\n4\n5\n");
    }
}

/// Starts 20 processes that each try once, like a job that all hosts start at the same time.
fn tick(site: &Site, name: &str, runs: &str) {
    let script = format!("echo run >>{runs}; sleep 0.05");
    let words = ["run", "-n", "-E", "75", "--min-hold", "5", name, "--", "sh", "-c", &script];
    let jobs: Vec<Running> = (0..20).map(|_| site.start(&words)).collect();
    let codes: Vec<i32> = jobs.into_iter().map(|job| job.end().code()).collect();
    assert!(codes.iter().all(|code| [0, 75].contains(code)), "{codes:?}");
}

fn check_ticks(site: &Site) {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let (name, runs) = (site.name(), site.path("runs"));
    let count = || fs::read_to_string(&runs).unwrap().lines().count();
    tick(site, &name, &runs);
    assert_eq!(count(), 1);
    let info = site.inspect(&name);
    assert_eq!(info["state"], "cooldown", "{info}");
    until(|| site.inspect(&name)["state"] == "free");
    tick(site, &name, &runs);
    assert_eq!(count(), 2);
}

#[test]
fn a_command_that_never_ran_leaves_no_rest() {
    let site = Site::file();
    let name = site.name();
    let ended = site.ended(&["run", "--min-hold", "60", &name, "/no/such"]);
    assert_eq!(ended.code(), 127, "{ended:?}");
    assert_eq!(site.inspect(&name)["state"], "free");
}

#[test]
fn g1_a_short_job_of_a_whole_fleet_runs_once_for_each_min_hold_in_files_slow() {
    check_ticks(&Site::file());
}

#[test]
fn g1_a_short_job_of_a_whole_fleet_runs_once_for_each_min_hold_on_redis_slow() {
    check_ticks(&Site::server("REDIS"));
}

#[test]
fn g1_a_short_job_of_a_whole_fleet_runs_once_for_each_min_hold_on_mongodb_slow() {
    check_ticks(&Site::server("MONGODB"));
}

on_each_backend! {
    fn g1_readers_and_a_semaphore_run_next_to_each_other(site) {
        let name = site.name();
        let reader = site.hold(&name, &["-s"]);
        site.ended(&["run", "-ns", &name, "true"]).assert_silent(0);
        site.ended(&["run", "-n", "-s", "-x", &name, "true"]).assert_silent(1);
        site.ended(&["run", "-n", "--limit", "2", &name, "true"]).assert_silent(0);
        let second = site.hold(&name, &["--limit", "2"]);
        site.ended(&["run", "-n", "--shared", &name, "true"]).assert_silent(1);
        assert_eq!(site.inspect(&name)["holders"].as_array().unwrap().len(), 2);
        assert_eq!(reader.end().code(), 0);
        assert_eq!(second.end().code(), 0);
        site.ended(&["run", "-n", "--limit", "0", &name, "true"]).assert_failed(64, "1 to 1,000,000");
    }
}

#[test]
fn g1_a_shell_and_its_children_see_the_same_files() {
    let site = Site::file();
    let (name, bin) = (site.name(), env!("CARGO_BIN_EXE_fencelock"));
    let inner = format!("{bin} run -n {name} true; echo $?; {bin} run -n {name}-2 true; echo $?");
    let ended = site.ended(&["run", &name, "--", "sh", "-c", &inner]);
    assert_eq!(ended.output, "1\n0\n", "{ended:?}");
}
