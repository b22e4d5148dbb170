//! Loss of the lock while the command runs: TERM, then KILL, and an exit code of its own.

use std::fs;
use std::time::{Duration, Instant};

use fencelock_testkit::redis::RedisServer;
use rustix::process::Signal;

use crate::fixture::{Fixture, Running, is_alive, on_each_backend, state, until};

const LOST: i32 = 75;
const LOST_AT_RELEASE: i32 = 76;

/// Prints a line on TERM, and ends. Standard error is discarded, because a shell reports each child
/// that dies of a signal.
const EXITS_ON_TERM: &str =
    "exec 2>/dev/null; trap 'echo TERM; exit 9' TERM; echo $$; while :; do sleep 0.05; done";
/// Ignores TERM, and so does its child.
const IGNORES_TERM: &str =
    "trap '' TERM; (while :; do sleep 0.1; done) & echo $! $$; while :; do sleep 0.1; done";

fn start(fixture: &Fixture, options: &[&str], script: &str) -> (String, Running) {
    let name = fixture.name();
    let args = [&["run"], options, &[&name, "--", "sh", "-c", script]].concat();
    let run = fixture.start(&args);
    (name, run)
}

on_each_backend! {
    fn g2_a_command_whose_lock_was_broken_gets_term(fixture) {
        let (name, mut run) = start(fixture, &["--ttl", "20s", "--grace", "50s"], EXITS_ON_TERM);
        let command = run.line().parse().unwrap();
        fixture.run(&["break", "--yes", &name]).assert_silent(0);
        assert_eq!(run.line(), "TERM");
        let finished = run.wait();
        finished.assert_failed(LOST, "is lost because the server no longer has it");
        finished.assert_failed(LOST, "; stopping the command");
        finished.assert_failed(LOST, "others may hold the lock");
        assert!(!is_alive(command));
        // Another command can hold the name now.
        fixture.run(&["run", "-w", "60", &name, "true"]).assert_silent(0);
    }

    fn g2_a_command_that_ignores_term_gets_kill_after_the_grace_period(fixture) {
        let options = ["--ttl", "20s", "--grace", "700ms"];
        let (name, mut run) = start(fixture, &options, IGNORES_TERM);
        let pids = run.line();
        let pids: Vec<i32> = pids.split(' ').map(|pid| pid.parse().unwrap()).collect();
        fixture.run(&["break", "--yes", &name]).assert_silent(0);
        run.wait().assert_failed(LOST, "is lost");
        assert!(pids.iter().all(|pid| !is_alive(*pid)), "{pids:?}");
    }

    #[ignore = "slow: make test-cli"]
    fn g2_a_fencelock_that_was_paused_beyond_its_ttl_stops_the_command_slow(fixture) {
        let (name, mut run) = start(fixture, &["--ttl", "1s"], EXITS_ON_TERM);
        let command = run.line().parse().unwrap();
        run.signal(Signal::STOP);
        until(|| state(run.pid()) == Some('T'));
        // The next command gets the lock while the first one is stopped.
        fixture.run(&["run", "-w", "50", &name, "true"]).assert_silent(0);
        assert!(is_alive(command));
        run.signal(Signal::CONT);
        assert_eq!(run.line(), "TERM");
        run.wait().assert_failed(LOST, "is lost because no renewal succeeded");
    }

    fn g2_a_loss_that_shows_only_at_the_end_has_a_code_of_its_own(fixture) {
        for (code, expected) in [(0, LOST_AT_RELEASE), (4, 4)] {
            let go = fixture.path("go");
            let script = format!("echo $$; until [ -e {go} ]; do sleep 0.02; done; exit {code}");
            let (name, mut run) = start(fixture, &[], &script);
            let command = run.line().parse().unwrap();
            run.signal(Signal::STOP);
            until(|| state(run.pid()) == Some('T'));
            fixture.run(&["break", "--yes", &name]).assert_silent(0);
            fs::write(&go, "").unwrap();
            until(|| state(command) == Some('Z'));
            run.signal(Signal::CONT);
            run.wait().assert_failed(expected, "the lease is lost");
            fs::remove_file(&go).unwrap();
        }
    }

    #[ignore = "slow: make test-cli"]
    fn g2_max_hold_stops_a_command_that_hangs_slow(fixture) {
        let options = ["--ttl", "1s", "--max-hold", "1500ms"];
        let started = Instant::now();
        let (name, mut run) = start(fixture, &options, EXITS_ON_TERM);
        let _ = run.line();
        assert_eq!(run.line(), "TERM");
        assert!(started.elapsed() > Duration::from_millis(1400));
        run.wait().assert_failed(LOST, "reached its --max-hold of 1.5 s");
        fixture.run(&["run", "-w", "50", &name, "true"]).assert_silent(0);
    }

    #[ignore = "slow: make test-cli"]
    fn g1_at_max_hold_a_job_that_ignores_term_never_overlaps_the_next_run_slow(fixture) {
        // Only renewals can keep the lock during the grace period.
        let options = ["--ttl", "2s", "--max-hold", "1s", "--grace", "3s"];
        let (name, mut run) = start(fixture, &options, IGNORES_TERM);
        let check = format!("for pid in {}; do ! test -e /proc/$pid || exit; done", run.line());
        fixture.run(&["run", &name, "sh", "-c", &check]).assert_silent(0);
        run.wait().assert_failed(LOST, "--max-hold");
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn g2_a_server_that_is_gone_for_longer_than_the_ttl_stops_the_command_slow() {
    let server = RedisServer::start();
    let fixture = Fixture { url: server.url(), ..Fixture::file() };
    let (_, mut run) = start(&fixture, &["--ttl", "1s"], EXITS_ON_TERM);
    let _ = run.line();
    drop(server);
    let gone = Instant::now();
    assert_eq!(run.line(), "TERM");
    // The loss comes by the deadline, even without a reply. The rest is for a slow machine.
    assert!(gone.elapsed() < Duration::from_secs(10), "{:?}", gone.elapsed());
    let finished = run.wait();
    assert_eq!(finished.code(), LOST, "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn an_unanswered_release_keeps_the_exit_code_of_the_command_slow() {
    let server = RedisServer::start();
    let fixture = Fixture { url: server.url(), ..Fixture::file() };
    let (_, mut run) = start(&fixture, &[], "echo ready; cat; exit 5");
    assert_eq!(run.line(), "ready");
    drop(server);
    // The lock was held to the end, and expires after its ttl.
    let finished = run.end();
    assert_eq!(finished.code(), 5, "{finished:?}");
    assert!(finished.errors.starts_with("fencelock: "), "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn an_unanswered_release_delays_the_exit_only_briefly_slow() {
    let server = RedisServer::start();
    let fixture = Fixture { url: server.url(), ..Fixture::file() };
    let holder = fixture.hold(&fixture.name(), &[]);
    server.freeze();
    let frozen = Instant::now();
    let finished = holder.end();
    assert!(frozen.elapsed() < Duration::from_secs(10), "{:?}", frozen.elapsed());
    assert!(finished.code() == 0 && finished.errors.contains("did not reply"), "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn g2_a_loss_after_max_hold_is_reported_too_slow() {
    let fixture = Fixture::file();
    let script = "exec 2>/dev/null; trap 'echo TERM; cat; exit' TERM; while :; do sleep 0.05; done";
    let (name, mut run) = start(&fixture, &["--max-hold", "2s", "--grace", "1h"], script);
    assert_eq!(run.line(), "TERM");
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    let finished = run.end();
    assert!(finished.code() == LOST && finished.errors.contains("is lost"), "{finished:?}");
}

#[test]
fn a_stopped_command_is_continued_to_see_its_term() {
    let fixture = Fixture::file();
    let (name, mut run) = start(&fixture, &["--grace", "50s"], EXITS_ON_TERM);
    let command = run.line().parse().unwrap();
    crate::fixture::signal(command, Signal::STOP);
    until(|| state(command) == Some('T'));
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    assert_eq!(run.line(), "TERM");
    run.wait().assert_failed(LOST, "is lost");
}

#[test]
fn descendants_get_the_whole_grace_period_even_if_the_command_exits() {
    let fixture = Fixture::file();
    // The shell dies of TERM. Its child takes a while to clean up.
    let script = "exec 2>/dev/null; sh -c 'trap \"sleep 0.5; echo clean; exit\" TERM; echo $$; while :; do sleep 0.05; done'; :";
    let (name, mut run) = start(&fixture, &["--grace", "50s"], script);
    let child = run.line().parse().unwrap();
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    assert_eq!(run.line(), "clean");
    run.wait().assert_failed(LOST, "is lost");
    assert!(!is_alive(child));
}

#[test]
fn g2_a_loss_stops_the_command_even_if_stderr_is_full() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let (reader, writer) = std::io::pipe().unwrap();
    fill_pipe(&writer);
    let script = "exec 2>/dev/null; echo $$; exec sleep 600";
    let args = ["run", &name, "--", "sh", "-c", script];
    let mut run = Running::start_with_errors(fixture.fencelock(&args), writer.into());
    let command = run.line().parse().unwrap();
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    assert_eq!(run.wait().code(), LOST);
    assert!(!is_alive(command));
    drop(reader);
}

/// Writes until the pipe is full.
fn fill_pipe(pipe: &std::io::PipeWriter) {
    use std::io::Write;

    use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

    let flags = fcntl_getfl(pipe).unwrap();
    fcntl_setfl(pipe, flags | OFlags::NONBLOCK).unwrap();
    let mut pipe = pipe;
    while pipe.write(&[b'.'; 512]).is_ok() {}
    fcntl_setfl(pipe, flags).unwrap();
}

/// Ignores TERM, and starts another process after it.
const SPAWNS_AFTER_TERM: &str =
    "trap '' TERM; echo ready; read go; sh -c 'echo $$; exec sleep 600'";

#[test]
#[ignore = "slow: make test-cli"]
fn g2_a_process_started_after_term_gets_kill_too_slow() {
    let fixture = Fixture::file();
    for script in [
        SPAWNS_AFTER_TERM.to_owned(),
        format!("sh -c \"{}\"; :", SPAWNS_AFTER_TERM.replace("$$", "\\$\\$")),
    ] {
        let (name, mut run) = start(&fixture, &["--grace", "1500ms"], &script);
        assert_eq!(run.line(), "ready");
        fixture.run(&["break", "--yes", &name]).assert_silent(0);
        until(|| fixture.inspect(&name)["state"] == "free");
        std::thread::sleep(Duration::from_millis(300));
        run.write_input("go\n");
        let late = run.line().parse().unwrap();
        assert_eq!(run.wait().code(), LOST);
        assert!(!is_alive(late));
    }
}

#[test]
fn children_from_before_the_exec_get_no_signal() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let bin = env!("CARGO_BIN_EXE_fencelock");
    let script = format!(
        "sleep 600 >/dev/null 2>&1 & echo $!; exec {bin} run {name} -- sh -c '{EXITS_ON_TERM}'",
        EXITS_ON_TERM = EXITS_ON_TERM.replace('\'', "'\\''")
    );
    let mut command = std::process::Command::new("setsid");
    command.args(["sh", "-c", &script]).env("FENCELOCK_URL", &fixture.url);
    let mut run = Running::start(command);
    let helper = run.line().parse().unwrap();
    run.line();
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    assert_eq!(run.line(), "TERM");
    run.wait().assert_failed(LOST, "is lost");
    assert!(is_alive(helper));
    crate::fixture::signal(helper, Signal::KILL);
}

/// Linux shows such a process as a zombie, although its other thread still works.
#[test]
#[cfg(target_os = "linux")]
fn g2_a_loss_stops_a_child_whose_main_thread_has_ended() {
    const SOURCE: &str = "
        #include <pthread.h>
        #include <unistd.h>
        static void *work(void *unused) { sleep(100); return unused; }
        int main(void) { pthread_t t; setsid(); pthread_create(&t, 0, work, 0); pthread_exit(0); }";
    let fixture = Fixture::file();
    let (source, program) = (fixture.path("child.c"), fixture.path("child"));
    fs::write(&source, SOURCE).unwrap();
    let compiler =
        std::process::Command::new("cc").args(["-pthread", "-o", &program, &source]).status();
    assert!(compiler.unwrap().success());
    let (name, mut run) = start(&fixture, &[], &format!("{program} >&- 2>&- & echo $!; wait"));
    let child = run.line().parse().unwrap();
    until(|| state(child) == Some('Z'));
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    run.wait().assert_failed(LOST, "is lost");
    let threads = fs::read_dir(format!("/proc/{child}/task")).map_or(0, Iterator::count);
    assert!(threads <= 1, "the child still works");
}
