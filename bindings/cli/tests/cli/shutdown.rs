//! A job that is signalled keeps its lock until its last process has ended.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::fixture::{Fixture, Running, is_alive, on_each_backend, signal, until};

/// Prints its pid, and then the name of each signal. It works until the file `done` exists.
/// This is perl, because a shell may run its trap once for two signals that come close together.
const WORKER: &str = r#"$| = 1; $SIG{$_} = sub { print shift, "\n" } for qw(TERM INT HUP QUIT USR1);
    print "$$\n"; select undef, undef, undef, 0.01 until -e "$ARGV[0]/done" or !-d $ARGV[0];"#;

/// A shell script with a worker. The script dies of a signal at once, unlike its worker.
pub(crate) struct Job<'a> {
    fixture: &'a Fixture,
    pub(crate) name: String,
    pub(crate) script: String,
}

impl<'a> Job<'a> {
    /// Writes the script, in which `prefix` stands before the worker's command line.
    pub(crate) fn new(fixture: &'a Fixture, prefix: &str) -> Self {
        let (worker, script) = (fixture.path("worker"), fixture.path("job"));
        fs::write(&worker, WORKER).unwrap();
        let step = format!("{prefix} perl {worker} {}", fixture.path(""));
        // The script ends as `sleep`, because shells differ in how they handle INT and QUIT.
        let lines = format!("ulimit -c 0; exec 2>/dev/null; echo $$; {step} & exec sleep 600");
        fs::write(&script, lines).unwrap();
        Job { fixture, name: fixture.name(), script }
    }

    pub(crate) fn command(&self, options: &[&str]) -> Command {
        self.fixture.fencelock(&[&["run"], options, &[&self.name, "sh", &self.script]].concat())
    }

    /// Waits until the worker runs, and returns the pids of the command and of the worker.
    pub(crate) fn pids(run: &mut Running) -> [i32; 2] {
        [(); 2].map(|()| run.line().parse().unwrap())
    }

    fn start(&self, options: &[&str]) -> (Running, [i32; 2]) {
        let mut run = Running::start(self.command(options));
        let pids = Job::pids(&mut run);
        (run, pids)
    }

    /// Starts a waiter whose command fails unless the worker has finished.
    pub(crate) fn rival(&self, worker: i32) -> Running {
        let check = format!("! grep -qs '^State:.[^Z]' /proc/{worker}/status");
        let rival = self.fixture.start(&["run", &self.name, "sh", "-c", &check]);
        self.fixture.wait_for_queue(&self.name, 1);
        rival
    }

    /// Checks that the lock outlasts the command, and then lets the worker finish.
    pub(crate) fn finish_after(&self, command: i32) {
        until(|| !is_alive(command));
        self.fixture
            .run(&["run", "-w", "0.1", &self.name, "true"])
            .assert_failed(1, "not acquired");
        fs::write(self.fixture.path("done"), "").unwrap();
    }
}

pub(crate) fn signal_group(leader: i32, signal: Signal) {
    kill_process_group(Pid::from_raw(leader).unwrap(), signal).unwrap();
}

on_each_backend! {
    #[ignore = "slow: make test-cli"]
    fn g13_a_deploy_lets_the_rival_in_only_when_the_work_has_ended_slow(fixture) {
        let ttl = Duration::from_secs(2);
        let job = Job::new(fixture, "");
        let (mut run, [command, worker]) = job.start(&["--ttl", "2s", "--grace", "1m"]);
        let rival = job.rival(worker);
        run.signal(Signal::TERM);
        assert_eq!(run.line(), "TERM");
        // A real pause, because only renewals can keep the lock for this long.
        thread::sleep(3 * ttl);
        job.finish_after(command);
        let finished = Instant::now();
        rival.end().assert_silent(0);
        // Without a release, the lease would last for at least two thirds of its ttl.
        assert!(finished.elapsed() < ttl / 2, "{:?}", finished.elapsed());
        run.wait().assert_silent(143);
    }
}

/// Checks that the worker gets the signal once, and keeps the lock until it has finished.
fn check_wind_down(prefix: &str, send: fn(i32, Signal), which: Signal, name: &str) {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, prefix);
    let (mut run, [command, worker]) = job.start(&["--grace", "1h"]);
    let rival = job.rival(worker);
    send(run.pid(), which);
    assert_eq!(run.line(), name);
    job.finish_after(command);
    rival.end().assert_silent(0);
    run.wait().assert_silent(128 + which.as_raw());
}

#[test]
fn g13_a_worker_keeps_the_lock_after_term_has_ended_its_script() {
    check_wind_down("", signal_group, Signal::TERM, "TERM");
}

#[test]
fn g13_a_worker_whose_name_is_not_utf8_keeps_the_lock() {
    // Linux cuts the name of this link after 15 bytes, which is inside a character.
    let renamed = r#"sh -c 'to=$2/db数据库备份; ln -s "$(command -v $0)" $to; exec $to "$@"'"#;
    check_wind_down(renamed, signal, Signal::TERM, "TERM");
}

#[test]
#[ignore = "slow: make test-cli"]
fn g13_each_signal_reaches_a_worker_once_in_any_group_or_session_slow() {
    for (which, name) in
        [(Signal::TERM, "TERM"), (Signal::INT, "INT"), (Signal::HUP, "HUP"), (Signal::QUIT, "QUIT")]
    {
        for prefix in ["", "setsid"] {
            check_wind_down(prefix, signal, which, name);
            check_wind_down(prefix, signal_group, which, name);
        }
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn g13_a_worker_gets_term_if_another_signal_has_ended_its_script_slow() {
    check_wind_down("", signal, Signal::USR2, "TERM");
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "");
    let (mut run, [command, _]) = job.start(&["--grace", "1h"]);
    signal(command, Signal::KILL);
    assert_eq!(run.line(), "TERM");
    job.finish_after(command);
    run.wait().assert_silent(137);
}

#[test]
#[ignore = "slow: make test-cli"]
fn g13_a_script_that_handles_the_signal_keeps_its_exit_code_and_the_lock_slow() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "trap 'exit 0' TERM;");
    let script = fs::read_to_string(&job.script).unwrap().replace("exec sleep 600", "wait");
    fs::write(&job.script, script).unwrap();
    let (mut run, [command, _]) = job.start(&["--grace", "1h"]);
    run.signal(Signal::TERM);
    assert_eq!(run.line(), "TERM");
    job.finish_after(command);
    run.wait().assert_silent(0);
}

#[test]
fn g13_term_reaches_a_worker_only_when_its_script_has_ended() {
    for (send, prefix) in [(signal as fn(i32, Signal), "setsid"), (signal_group, "")] {
        let fixture = Fixture::file();
        let job = Job::new(&fixture, prefix);
        let drain = r#"exec perl -e '$| = 1; $SIG{TERM} = sub { print "draining\n" }; print "ready\n"; <STDIN>'"#;
        let script = fs::read_to_string(&job.script).unwrap().replace("exec sleep 600", drain);
        fs::write(&job.script, script).unwrap();
        let mut run = Running::start(job.command(&["--grace", "1h"]));
        let lines = [(); 3].map(|()| run.line());
        let pids: Vec<i32> = lines.iter().filter_map(|line| line.parse().ok()).collect();
        send(run.pid(), Signal::TERM);
        assert_eq!(run.line(), "draining");
        // An early TERM would be printed before this signal, or right after it.
        for _ in 0..2 {
            signal(pids[1], Signal::USR1);
            assert_eq!(run.line(), "USR1");
        }
        run.write_input("end\n");
        assert_eq!(run.line(), "TERM");
        // Without a command, the next TERM goes to the worker.
        send(run.pid(), Signal::TERM);
        assert_eq!(run.line(), "TERM");
        job.finish_after(pids[0]);
        run.wait().assert_silent(0);
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn g1_max_hold_also_ends_the_wind_down_under_the_lock_slow() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "");
    let (mut run, [command, worker]) = job.start(&["--max-hold", "3s", "--grace", "1h"]);
    let rival = job.rival(worker);
    run.signal(Signal::INT);
    assert_eq!([run.line(), run.line()], ["INT", "TERM"]);
    job.finish_after(command);
    rival.end().assert_silent(0);
    run.wait().assert_failed(75, "--max-hold");
}

/// timeout(1) signals its child, and then its own process group.
#[test]
#[ignore = "slow: make test-cli"]
fn the_two_signals_of_timeout_reach_the_job_as_one_slow() {
    for _ in 0..10 {
        let fixture = Fixture::file();
        let job = Job::new(&fixture, "");
        let mut timeout = Command::new("setsid");
        timeout.args(["timeout", "1h", env!("CARGO_BIN_EXE_fencelock"), "run", "--grace", "1h"]);
        timeout.args([&job.name, "sh", &job.script]).env("FENCELOCK_URL", &fixture.url);
        let mut run = Running::start(timeout);
        let [command, _] = Job::pids(&mut run);
        run.signal(Signal::ALARM);
        assert_eq!(run.line(), "TERM");
        job.finish_after(command);
        run.wait().assert_silent(124);
    }
}

#[test]
fn g13_a_worker_that_outlasts_the_grace_period_is_killed_before_the_release() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "setsid");
    let (run, [_, worker]) = job.start(&["--grace", "100ms"]);
    let rival = job.rival(worker);
    run.signal(Signal::TERM);
    rival.end().assert_silent(0);
    run.wait().assert_failed(143, "still running after --grace");
}

#[test]
#[ignore = "slow: make test-cli"]
fn g13_the_grace_period_does_not_limit_the_command_itself_slow() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "");
    let (worker, folder) = (fixture.path("worker"), fixture.path(""));
    let mut run = fixture.start(&["run", "--grace", "0", &job.name, "perl", &worker, &folder]);
    run.line();
    // A later signal is no duplicate, so the command gets both.
    for _ in 0..2 {
        run.signal(Signal::TERM);
        assert_eq!(run.line(), "TERM");
    }
    fixture.run(&["run", "-w", "0.5", &job.name, "true"]).assert_failed(1, "not acquired");
    fs::write(fixture.path("done"), "").unwrap();
    run.wait().assert_silent(0);
}

/// Each process starts the next one and ends, so a list of all processes is outdated at once.
#[test]
#[ignore = "slow: make test-cli"]
fn g13_a_chain_of_short_processes_keeps_the_lock_slow() {
    let fixture = Fixture::file();
    let (name, done) = (fixture.name(), fixture.path("done"));
    let script = r#"$| = 1; $SIG{TERM} = sub { fork and exit for 1..500; open F, ">", $ARGV[0]; exit };
        print "ready\n"; sleep 1 while 1"#;
    let mut run = fixture.start(&["run", "--grace", "1h", &name, "perl", "-e", script, &done]);
    assert_eq!(run.line(), "ready");
    let rival = fixture.start(&["run", &name, "test", "-e", &done]);
    fixture.wait_for_queue(&name, 1);
    run.signal(Signal::TERM);
    rival.end().assert_silent(0);
    run.wait().assert_silent(0);
}

#[test]
#[ignore = "slow: make test-cli"]
fn g2_a_loss_during_the_wind_down_stops_the_worker_slow() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "");
    let (mut run, [command, worker]) = job.start(&["--ttl", "1s", "--grace", "4s"]);
    run.signal(Signal::INT);
    assert_eq!(run.line(), "INT");
    until(|| !is_alive(command));
    let ended = Instant::now();
    // A real pause, to show that the loss doesn't restart the grace period.
    thread::sleep(Duration::from_secs(2));
    fixture.run(&["break", "--yes", &job.name]).assert_silent(0);
    assert_eq!(run.line(), "TERM");
    run.wait().assert_failed(75, "is lost");
    assert!(!is_alive(worker));
    assert!(ended.elapsed() < Duration::from_secs(6), "{:?}", ended.elapsed());
}

#[test]
fn g4_a_kill_for_fencelock_or_its_group_ends_the_whole_job() {
    for send in [signal, signal_group] {
        for is_winding_down in [false, true] {
            let fixture = Fixture::file();
            let (mut run, [command, worker]) = Job::new(&fixture, "").start(&["--grace", "1h"]);
            if is_winding_down {
                send(run.pid(), Signal::TERM);
                assert_eq!(run.line(), "TERM");
                until(|| !is_alive(command));
            }
            send(run.pid(), Signal::KILL);
            until(|| !is_alive(command) && !is_alive(worker));
        }
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn the_processes_of_the_caller_get_no_signal_and_are_not_awaited_slow() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "");
    let run =
        format!("{} run --grace 0 {} sh {}", env!("CARGO_BIN_EXE_fencelock"), job.name, job.script);
    // fencelock shares its group with a script and a pipeline, and inherits a child.
    let helper = "sleep 600 >/dev/null 2>&1 & echo $! $$";
    let script = format!("sh -c '{helper}; exec {run}' | {{ cat; echo piped; }}; echo after");
    let mut caller = Command::new("setsid");
    caller.args(["sh", "-c", &script]).env("FENCELOCK_URL", &fixture.url);
    let mut caller = Running::start(caller);
    let line = caller.line();
    let (helper, fencelock) = line.split_once(' ').unwrap();
    let (helper, [_, worker]) = (helper.parse().unwrap(), Job::pids(&mut caller));
    signal(fencelock.parse().unwrap(), Signal::TERM);
    let finished = caller.wait();
    assert!(finished.code() == 0 && finished.output.ends_with("piped\nafter\n"), "{finished:?}");
    assert!(is_alive(helper) && !is_alive(worker));
    signal(helper, Signal::KILL);
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_daemon_outlives_a_command_that_fails_after_a_harmless_signal_slow() {
    let fixture = Fixture::file();
    let script = "trap 'exit 3' USR1; sleep 600 >/dev/null 2>&1 & echo $!; wait";
    let mut run = fixture.start(&["run", "--grace", "0", &fixture.name(), "sh", "-c", script]);
    let daemon = run.line().parse().unwrap();
    run.signal(Signal::USR1);
    run.wait().assert_silent(3);
    assert!(is_alive(daemon));
    signal(daemon, Signal::KILL);
}

#[test]
fn g13_an_orphan_of_the_job_is_stopped_but_not_one_of_an_inherited_child() {
    let fixture = Fixture::file();
    let job = Job::new(&fixture, "setsid");
    let helper = "exec 3<&0; { read go <&3; echo $(sleep 600 >/dev/null 2>&1 & echo $!); } &";
    let mut caller = Command::new("setsid");
    caller.args(["sh", "-c", &format!(r#"{helper} exec "$@""#), "sh"]);
    caller.args(job.command(&["--grace", "0"]).get_args()).env("FENCELOCK_URL", &fixture.url);
    let mut run = Running::start(caller);
    let [_, worker] = Job::pids(&mut run);
    run.write_input("\n");
    let orphan = run.line().parse().unwrap();
    run.signal(Signal::TERM);
    until(|| !is_alive(run.pid()));
    assert!(is_alive(orphan));
    signal(orphan, Signal::KILL);
    assert!(!is_alive(worker));
}
