//! Compares fencelock with flock(1) of util-linux: the same options give the same exit code.

use std::process::Command;

use rustix::process::Signal;

use crate::fixture::{Finished, Fixture, Running};

/// Returns the command `flock` with a lock file of its own, as `Fixture` does for fencelock.
fn flock(fixture: &Fixture, args: &[&str]) -> Command {
    let mut command = Command::new("flock");
    command.args(args).current_dir(fixture.folder.path());
    command
}

/// Runs both with the same options and command, on a lock that is free or held.
fn both(
    fixture: &Fixture,
    options: &[&str],
    is_held: bool,
    command: &[&str],
    input: &str,
) -> [Finished; 2] {
    let name = fixture.name().replace('/', "-");
    let theirs = [options, &[&name], command].concat();
    let ours = [&["run"], &*theirs].concat();
    let mut holders = Vec::new();
    if is_held {
        let mut holder = Running::start(flock(fixture, &[&name, "sh", "-c", "echo held; cat"]));
        assert_eq!(holder.line(), "held");
        holders = vec![holder, fixture.hold(&name, &[])];
    }
    let finished = [fixture.fencelock(&ours), flock(fixture, &theirs)].map(|command| {
        let mut running = Running::start(command);
        if !input.is_empty() {
            running.write_input(input);
        }
        running.end()
    });
    holders.into_iter().for_each(|holder| drop(holder.end()));
    finished
}

#[test]
fn exit_codes_are_those_of_flock() {
    let fixture = Fixture::file();
    let (free, held) = (false, true);
    let sh = |script| vec!["sh", "-c", script];
    let truth = || vec!["true"];
    for (options, is_held, command, code) in [
        // The exit code of the command.
        (vec![], free, truth(), 0),
        (vec![], free, vec!["false"], 1),
        (vec![], free, sh("exit 7"), 7),
        (vec![], free, sh("exit 255"), 255),
        (vec![], free, sh("kill -TERM $$"), 143),
        (vec![], free, sh("kill -KILL $$"), 137),
        (vec![], free, sh("kill -INT $$"), 130),
        (vec![], free, sh("kill -USR1 $$"), 138),
        // -n
        (vec!["-n"], free, truth(), 0),
        (vec!["-n"], free, sh("exit 7"), 7),
        (vec!["-n"], held, truth(), 1),
        (vec!["--nonblock"], held, truth(), 1),
        (vec!["--nb"], held, truth(), 1),
        // -w
        (vec!["-w", "50"], free, truth(), 0),
        (vec!["-w", "0"], free, truth(), 0),
        (vec!["-w", "0"], held, truth(), 1),
        (vec!["-w", "0.2"], held, truth(), 1),
        (vec!["-w", ".007"], held, truth(), 1),
        (vec!["-w", "1e-1"], held, truth(), 1),
        (vec!["-w0.1"], held, truth(), 1),
        (vec!["--wait", "0.1"], held, truth(), 1),
        (vec!["--wait=0.1"], held, truth(), 1),
        (vec!["--timeout", "0.1"], held, truth(), 1),
        (vec!["-n", "-w", "600"], held, truth(), 1),
        (vec!["-w", "600", "-n"], held, truth(), 1),
        // -E
        (vec!["-E", "42", "-n"], held, truth(), 42),
        (vec!["-n", "-E", "0"], held, truth(), 0),
        (vec!["-nE255"], held, truth(), 255),
        (vec!["-E", "42", "-w", "0.1"], held, truth(), 42),
        (vec!["--conflict-exit-code", "9", "-n"], held, truth(), 9),
        (vec!["-E", "42", "-n"], free, truth(), 0),
        (vec!["-E", "42"], free, sh("exit 1"), 1),
        // Invalid options: EX_USAGE.
        (vec!["-E", "256", "-n"], free, truth(), 64),
        (vec!["-E", "-1", "-n"], free, truth(), 64),
        (vec!["-E", "x", "-n"], free, truth(), 64),
        (vec!["-w", "abc"], free, truth(), 64),
        (vec!["--nosuch"], free, truth(), 64),
        (vec![], free, vec![], 64),
    ] {
        let [ours, theirs] = both(&fixture, &options, is_held, &command, "");
        assert_eq!(theirs.code(), code, "flock {options:?} {command:?}: {theirs:?}");
        assert_eq!(ours.code(), code, "run {options:?} {command:?}: {ours:?}");
        assert_eq!(ours.output, theirs.output);
        // No message where flock has none, because cron sends a mail for each message.
        // The exception is a wait that times out, which would look like a failure of the command.
        let has_waited =
            is_held && options.iter().any(|word| word.contains('.') || *word == "1e-1");
        let is_silent = theirs.errors.is_empty() && !has_waited;
        assert_eq!(ours.errors.is_empty(), is_silent, "{options:?}: {ours:?} {theirs:?}");
    }
}

#[test]
fn intended_differences_from_flock() {
    let fixture = Fixture::file();
    let [ours, theirs] = both(&fixture, &[], false, &["/nosuch/program"], "");
    assert_eq!((ours.code(), theirs.code()), (127, 69), "as env, nohup, timeout and shells say it");
    ours.assert_failed(127, "failed to execute /nosuch/program: No such file");
    let [ours, theirs] = both(&fixture, &[], false, &["/"], "");
    assert_eq!((ours.code(), theirs.code()), (126, 69));
    ours.assert_failed(126, "failed to execute /: Permission denied");
    for wait in ["-1", "inf"] {
        let [ours, theirs] = both(&fixture, &["-w", wait], false, &["true"], "");
        assert_eq!(
            (ours.code(), theirs.code()),
            (64, 71),
            "flock(1) only fails when it sets its timer"
        );
    }
    // `--` before the command, options after the name.
    assert_eq!(fixture.run(&["run", &fixture.name(), "-n", "--", "sh", "-c", "exit 3"]).code(), 3);
}

#[test]
fn a_command_that_cannot_be_executed_leaves_the_lock_free() {
    let fixture = Fixture::file();
    let name = fixture.name();
    fixture.run(&["run", &name, "--", "/nosuch/program"]).assert_failed(127, "/nosuch/program");
    fixture.run(&["run", "-n", &name, "true"]).assert_silent(0);
}

#[test]
fn the_command_inherits_stdin_and_stdout_as_with_flock() {
    let fixture = Fixture::file();
    let script = "cat; echo end; echo oops >&2";
    for finished in both(&fixture, &[], false, &["sh", "-c", script], "one\ntwo\n") {
        assert_eq!(finished.code(), 0);
        assert_eq!((&*finished.output, &*finished.errors), ("one\ntwo\nend\n", "oops\n"));
    }
}

#[test]
fn arguments_reach_the_command_as_they_are() {
    let fixture = Fixture::file();
    let args = ["printf", "%s|", "-n", "--", "a b", "$HOME", "*", "", "--ttl", "é\n"];
    for finished in both(&fixture, &[], false, &args, "") {
        assert_eq!(finished.output, "-n|--|a b|$HOME|*||--ttl|é\n|\n");
    }
}

#[test]
fn a_waiter_gets_the_lock_when_it_is_free_as_with_flock() {
    let fixture = Fixture::file();
    let name = "free-later".to_owned();
    let mut theirs = Running::start(flock(&fixture, &[&name, "sh", "-c", "echo held; cat"]));
    assert_eq!(theirs.line(), "held");
    let ours = fixture.hold(&name, &[]);
    let command = ["-w", "60", &name, "sh", "-c", "exit 5"];
    let waiting = [
        Running::start(flock(&fixture, &command)),
        fixture.start(&[&["run"], &command[..]].concat()),
    ];
    fixture.wait_for_queue(&name, 1);
    assert_eq!((theirs.end().code(), ours.end().code()), (0, 0));
    assert_eq!(waiting.map(|waiting| waiting.end().code()), [5, 5]);
}

#[test]
fn a_signal_ends_a_waiter_as_with_flock() {
    let fixture = Fixture::file();
    let name = "waiting".to_owned();
    let mut theirs = Running::start(flock(&fixture, &[&name, "sh", "-c", "echo held; cat"]));
    assert_eq!(theirs.line(), "held");
    let ours = fixture.hold(&name, &[]);
    for which in [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1] {
        let waiting = [
            fixture.start(&["run", &name, "true"]),
            Running::start(flock(&fixture, &[&name, "true"])),
        ];
        fixture.wait_for_queue(&name, 1);
        // The test can't see when flock begins to wait. flock behaves the same before that.
        let codes = waiting.map(|waiting| {
            waiting.signal(which);
            waiting.wait().status
        });
        assert_eq!(codes[0], codes[1], "{which:?}");
    }
    assert_eq!((theirs.end().code(), ours.end().code()), (0, 0));
}
