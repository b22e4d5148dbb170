//! Signals to fencelock reach the command.

use rustix::process::Signal;

use crate::fixture::{Fixture, Running, is_alive, signal, state, until};

/// Prints each signal by its name.
fn start_signal_printer(fixture: &Fixture) -> Running {
    let traps: String =
        ["TERM", "INT", "QUIT", "HUP", "USR1", "USR2", "ALRM", "WINCH", "CONT", "TSTP"]
            .map(|name| format!("trap 'echo {name}' {name}; "))
            .concat();
    let script = format!("exec 2>/dev/null; {traps} echo $$; while :; do sleep 0.02; done");
    fixture.start(&["run", &fixture.name(), "--", "sh", "-c", &script])
}

#[test]
#[ignore = "slow: make test-cli"]
fn each_signal_reaches_the_command_once_slow() {
    let fixture = Fixture::file();
    let mut run = start_signal_printer(&fixture);
    let command = run.line().parse().unwrap();
    for (which, name) in [
        (Signal::TERM, "TERM"),
        (Signal::INT, "INT"),
        (Signal::QUIT, "QUIT"),
        (Signal::HUP, "HUP"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::ALARM, "ALRM"),
        (Signal::WINCH, "WINCH"),
        (Signal::CONT, "CONT"),
    ] {
        run.signal(which);
        assert_eq!(run.line(), name);
        // A second signal would be printed before this one.
        run.signal(Signal::USR1);
        assert_eq!(run.line(), "USR1");
    }
    signal(command, Signal::KILL);
    run.wait().assert_silent(137);
}

#[test]
#[ignore = "slow: make test-cli"]
fn the_exit_code_is_that_of_the_command_even_after_a_signal_slow() {
    let fixture = Fixture::file();
    for (script, which, code) in [
        (
            "exec 2>/dev/null; trap 'exit 3' TERM; echo ready; while :; do sleep 0.02; done",
            Signal::TERM,
            3,
        ),
        ("echo ready; exec sleep 600", Signal::TERM, 143),
        ("echo ready; exec sleep 600", Signal::INT, 130),
        ("echo ready; exec sleep 600", Signal::HUP, 129),
        ("echo ready; exec sleep 600", Signal::USR2, 140),
    ] {
        let mut run = fixture.start(&["run", &fixture.name(), "--", "sh", "-c", script]);
        assert_eq!(run.line(), "ready");
        run.signal(which);
        run.wait().assert_silent(code);
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_script_sees_that_a_command_was_interrupted_slow() {
    use std::os::unix::process::ExitStatusExt;

    let fixture = Fixture::file();
    let finished = fixture.run(&["run", &fixture.name(), "--", "sh", "-c", "kill -INT $$"]);
    assert_eq!(finished.status.signal(), Some(2));
    let finished = fixture.run(&["run", &fixture.name(), "--", "sh", "-c", "kill -TERM $$"]);
    assert_eq!(finished.status.code(), Some(143));
}

/// systemd counts a death by TERM as a clean stop, but the exit code 143 as a failure.
#[test]
fn fencelock_dies_of_its_own_term_only_if_the_command_does() {
    use std::os::unix::process::ExitStatusExt;

    let fixture = Fixture::file();
    for (trap, sent, code, signal) in [
        ("", Signal::TERM, None, Some(15)),
        ("trap 'exit 143' TERM;", Signal::TERM, Some(143), None),
        ("trap 'kill -KILL $$' TERM;", Signal::TERM, Some(137), None),
        ("trap 'kill -TERM $$' HUP;", Signal::HUP, Some(143), None),
        ("", Signal::HUP, Some(129), None),
    ] {
        let name = fixture.name();
        let script = format!("{trap} echo ready; while :; do sleep 0.02; done");
        let mut run = fixture.start(&["run", &name, "--", "sh", "-c", &script]);
        assert_eq!(run.line(), "ready");
        run.signal(sent);
        let status = run.wait().status;
        assert_eq!((status.code(), status.signal()), (code, signal), "{script}");
        assert_eq!(fixture.inspect(&name)["state"], "free");
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn term_reaches_descendants_and_usr1_does_not_slow() {
    let fixture = Fixture::file();
    let script = "trap 'echo USR1' USR1; trap 'echo TERM; exit 8' TERM; \
        sh -c 'echo $$; exec sleep 600' & while :; do wait; done";
    let mut run = fixture.start(&["run", &fixture.name(), "--", "sh", "-c", script]);
    let grandchild = run.line().parse().unwrap();
    run.signal(Signal::USR1);
    assert_eq!(run.line(), "USR1");
    assert!(is_alive(grandchild));
    run.signal(Signal::TERM);
    let finished = run.wait();
    assert!(finished.code() == 8 && finished.output.ends_with("TERM\n"), "{finished:?}");
    until(|| !is_alive(grandchild));
}

#[test]
#[ignore = "slow: make test-cli"]
fn ignored_signals_stay_ignored_slow() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let bin = env!("CARGO_BIN_EXE_fencelock");
    let mut nohup = std::process::Command::new("sh");
    let script = format!(
        "trap '' HUP USR1; exec {bin} run {name} sh -c 'grep SigIgn /proc/self/status; cat'"
    );
    nohup.args(["-c", &script]).env("FENCELOCK_URL", &fixture.url);
    let mut run = Running::start(nohup);
    let line = run.line();
    let mask = u64::from_str_radix(line.split_whitespace().last().unwrap(), 16).unwrap();
    // The shell was started with HUP (1) and USR1 (10) ignored. fencelock must not add any of the
    // signals that have names (up to 31).
    assert_eq!(mask & 0x7fff_ffff, 1 | 1 << 9);
    run.signal(Signal::HUP);
    run.signal(Signal::USR1);
    run.end().assert_silent(0);
}

#[test]
#[ignore = "slow: make test-cli"]
fn tstp_stops_the_command_and_the_lock_stays_held_slow() {
    let fixture = Fixture::file();
    let name = fixture.name();
    let script = "sh -c 'echo $$; exec sleep 600' & echo $!; cat";
    let mut run = fixture.start(&["run", "--ttl", "1s", &name, "--", "sh", "-c", script]);
    let grandchild = run.line().parse().unwrap();
    assert_eq!(run.line(), format!("{grandchild}"));
    run.signal(Signal::TSTP);
    until(|| state(grandchild) == Some('T'));
    // Stay stopped for much longer than the ttl.
    fixture.run(&["run", "-w", "2", &name, "true"]).assert_failed(1, "not acquired");
    run.signal(Signal::CONT);
    until(|| state(grandchild) == Some('S'));
    run.write_input("on\n");
    assert_eq!(run.line(), "on");
    signal(grandchild, Signal::KILL);
    run.end().assert_silent(0);
}

#[test]
#[ignore = "slow: make test-cli"]
fn term_reaches_other_process_groups_and_orphans_slow() {
    let fixture = Fixture::file();
    let script = "(setsid sh -c 'echo $$; exec sleep 600' &); timeout 600 sh -c 'echo $$; exec sleep 600'; :";
    let mut run = fixture.start(&["run", &fixture.name(), "--", "sh", "-c", script]);
    let started: Vec<i32> = (0..2).map(|_| run.line().parse().unwrap()).collect();
    run.signal(Signal::TERM);
    assert_eq!(run.wait().code(), 143);
    until(|| started.iter().all(|pid| !is_alive(*pid)));
}

#[test]
#[ignore = "slow: make test-cli"]
fn term_from_the_command_itself_ends_its_descendants_slow() {
    let fixture = Fixture::file();
    let script = "kill -TERM $PPID; exec sleep 600";
    fixture.run(&["run", &fixture.name(), "--", "sh", "-c", script]).assert_silent(143);
}

#[test]
#[ignore = "slow: make test-cli"]
fn the_exit_code_arrives_even_if_sigchld_was_blocked_slow() {
    let fixture = Fixture::file();
    let bin = env!("CARGO_BIN_EXE_fencelock");
    let blocked = "use POSIX; sigprocmask(SIG_BLOCK, POSIX::SigSet->new(SIGCHLD)); exec @ARGV";
    let mut command = std::process::Command::new("perl");
    command
        .args(["-e", blocked, bin, "run", &fixture.name(), "sh", "-c", "exit 6"])
        .env("FENCELOCK_URL", &fixture.url);
    Running::start(command).end().assert_silent(6);
}

#[test]
#[ignore = "slow: make test-cli"]
fn the_exit_code_arrives_even_if_sigchld_was_ignored_slow() {
    let fixture = Fixture::file();
    let bin = env!("CARGO_BIN_EXE_fencelock");
    // perl, because shells don't let their children ignore CHLD.
    let mut command = std::process::Command::new("perl");
    command
        .args(["-e", "$SIG{CHLD} = 'IGNORE'; exec @ARGV", bin, "run"])
        .args([&fixture.name(), "sh", "-c", "exit 6"])
        .env("FENCELOCK_URL", &fixture.url);
    Running::start(command).end().assert_silent(6);
}
