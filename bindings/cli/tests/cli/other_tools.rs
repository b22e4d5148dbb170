//! Compares fencelock with the documented behaviour of `consul lock` and `etcdctl lock`. It is the
//! same, or better on purpose. The README has the table, and each line names its test.

use std::time::Instant;

use rustix::process::Signal;

use crate::fixture::{Fixture, Running, is_alive, until};

/// consul: the child is invoked only when the lock is held, with CONSUL_LOCK_HELD in its
/// environment. etcdctl: with ETCD_LOCK_KEY and ETCD_LOCK_REV. fencelock: with the name and the
/// token.
#[test]
fn the_command_knows_its_lock() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let finished = fixture.run(&[
        "run",
        &name,
        "--",
        "sh",
        "-c",
        "echo $FENCELOCK_NAME; test $FENCELOCK_TOKEN -gt 0",
    ]);
    assert_eq!((finished.code(), finished.output.trim()), (0, &*name));
}

/// consul: "-child-exit-code: exit 2 if the child process exited with an error", else 0. etcdctl:
/// the exit code of the command, 255 if a signal ended it. fencelock: always the command's exit
/// code.
#[test]
fn the_exit_code_is_that_of_the_command() {
    let fixture = Fixture::file();
    for (script, code) in [("exit 3", 3), ("kill -9 $$", 137), ("exit 0", 0)] {
        fixture.run(&["run", &fixture.name(), "--", "sh", "-c", script]).assert_silent(code);
    }
}

/// consul: "-timeout: attempt to acquire the lock up to the given timeout", else exit code 1, also
/// for all other errors. etcdctl waits forever. fencelock: exit code 1 only for a timeout.
#[test]
fn a_timeout_has_an_exit_code_of_its_own() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let holder = fixture.hold(&name, &[]);
    fixture.run(&["run", "-w", "0.2", &name, "true"]).assert_failed(1, "not acquired");
    assert_eq!(holder.end().code(), 0);
    let mut nowhere = Fixture::file();
    nowhere.url = "redis://127.0.0.1:1/?fl.connect_timeout_ms=200&fl.request_timeout_ms=200".into();
    assert_eq!(nowhere.run(&["run", "-w", "0.2", &name, "true"]).code(), 69);
}

/// consul: "if the lock is lost, communication is disrupted, or the parent process interrupted, the
/// child process will receive a SIGTERM. After a grace period of 5 seconds, a SIGKILL". etcdctl
/// does not stop the command. fencelock: the same as consul for a loss, with the grace as an
/// option.
#[test]
#[ignore = "slow: make test-cli"]
fn a_loss_stops_the_command_slow() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let script = "trap '' TERM; echo $$; while :; do sleep 0.1; done";
    let mut run = fixture.start(&["run", &name, "--", "sh", "-c", script]);
    let command = run.line().parse().unwrap();
    fixture.run(&["break", "-y", &name]).assert_silent(0);
    let broken = Instant::now();
    run.wait().assert_failed(75, "is lost");
    // The command had the five seconds.
    assert!(broken.elapsed().as_secs() >= 4 && !is_alive(command));
}

/// consul: an interrupted parent sends TERM, and KILL after five seconds. etcdctl: TERM and INT do
/// nothing while a command runs. fencelock: the command gets the signal and decides.
#[test]
fn the_command_decides_how_to_handle_an_interrupt() {
    let fixture = Fixture::file();
    let script =
        "trap 'echo cleaning; sleep 0.3; exit 4' INT; echo ready; while :; do sleep 0.02; done";
    let mut run = fixture.start(&["run", &fixture.name(), "--", "sh", "-c", script]);
    assert_eq!(run.line(), "ready");
    run.signal(Signal::INT);
    assert_eq!(run.line(), "cleaning");
    run.wait().assert_silent(4);
}

/// consul: "-pass-stdin: pass stdin to child process", not otherwise. etcdctl does not. fencelock:
/// always, as in flock(1).
#[test]
fn the_command_inherits_stdin() {
    let fixture = Fixture::file();
    let mut run = fixture.start(&["run", &fixture.name(), "cat"]);
    run.write_input("hello\n");
    assert_eq!(run.line(), "hello");
    assert_eq!(run.end().code(), 0);
}

/// consul: "launches its children in a shell", which may not pass TERM on, so that the work
/// continues without the lock. fencelock: there is no shell, and the processes that a shell starts
/// get TERM too.
#[test]
fn term_reaches_the_children_of_a_shell_command() {
    let fixture = Fixture::file();
    let finished = fixture.run(&["run", &fixture.name(), "echo", "a; b $HOME"]);
    assert_eq!(finished.output, "a; b $HOME\n");
    let name = fixture.name();
    let script = "sh -c 'echo $$; exec sleep 600'; :";
    let mut run = fixture.start(&["run", &name, "--", "sh", "-c", script]);
    let work = run.line().parse().unwrap();
    fixture.run(&["break", "-y", &name]).assert_silent(0);
    run.wait().assert_failed(75, "is lost");
    until(|| !is_alive(work));
}

/// etcdctl: without a command, the lock is held until a signal comes. fencelock: a command is
/// needed, such as `sleep infinity`.
#[test]
fn a_command_is_needed() {
    let fixture = Fixture::file();
    fixture.run(&["run", &fixture.name()]).assert_failed(64, "<CMD>");
    let name = fixture.name();
    let run = fixture.start(&["run", &name, "sleep", "infinity"]);
    until(|| fixture.inspect(&name)["state"] == "held");
    run.signal(Signal::TERM);
    assert_eq!(run.wait().code(), 143);
    fixture.run(&["run", "-n", &name, "true"]).assert_silent(0);
}

/// etcdctl: "--ttl: time out in seconds of lock session".
#[test]
fn a_ttl_without_a_unit_is_seconds() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let holder: Running = fixture.hold(&name, &["--ttl", "100"]);
    let left = fixture.inspect(&name)["ttl_left_ms"].as_u64().unwrap();
    assert!((50_000..=100_000).contains(&left), "{left}");
    assert_eq!(holder.end().code(), 0);
}
