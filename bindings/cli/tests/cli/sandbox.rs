//! Emulators, sandboxes and old kernels reject some system calls. A seccomp filter imitates them.

use std::io;
use std::mem::offset_of;
use std::os::unix::process::CommandExt;
use std::process::Command;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, c_int, c_long, seccomp_data};
use rustix::process::Signal;

use crate::fixture::{Fixture, Running, is_alive, until};
use crate::shutdown::{Job, signal_group};

/// Makes a system call fail in the command: always, or only with this first argument.
fn reject(command: &mut Command, call: c_long, argument: Option<c_int>) {
    let step = |code: u32, k: u32, jf: u8| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = [
        step(BPF_LD | BPF_ABS, offset_of!(seccomp_data, nr) as u32, 0),
        step(BPF_JMP | BPF_JEQ, call as u32, 3),
        step(BPF_LD | BPF_ABS, offset_of!(seccomp_data, args) as u32, 0),
        step(BPF_JMP | BPF_JEQ, argument.unwrap_or(0) as u32, argument.is_some().into()),
        step(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32, 0),
        step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    // SAFETY: runs between fork and exec. It makes system calls that neither allocate nor lock.
    unsafe {
        command.pre_exec(move || {
            let program =
                libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
            let failed = libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize)
                != 0
                || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &program)
                    != 0;
            if failed { Err(io::Error::last_os_error()) } else { Ok(()) }
        });
    }
}

/// Breaks the lock of a command that obeys TERM, while its child doesn't. Returns the messages.
fn lose_the_lock_without(call: c_long, argument: Option<c_int>) -> String {
    let fixture = Fixture::file();
    let name = fixture.name();
    let script = r#"sh -c 'trap "" TERM; echo $$; exec sleep 100 >&- 2>&-' & wait"#;
    let mut command =
        fixture.fencelock(&["run", "--grace", "200ms", &name, "--", "sh", "-c", script]);
    reject(&mut command, call, argument);
    let mut run = Running::start(command);
    let orphan = run.line().parse().unwrap();
    fixture.run(&["break", "--yes", &name]).assert_silent(0);
    let finished = run.wait();
    assert_eq!(finished.code(), 75, "{finished:?}");
    until(|| !is_alive(orphan));
    finished.errors
}

#[test]
fn g2_without_a_subreaper_a_loss_stops_the_process_group() {
    let errors = lose_the_lock_without(libc::SYS_prctl, Some(libc::PR_SET_CHILD_SUBREAPER));
    assert!(errors.contains("can't track orphaned processes"), "{errors}");
}

#[test]
fn g2_without_pidfd_a_loss_stops_the_process_group() {
    lose_the_lock_without(libc::SYS_pidfd_open, None);
}

#[test]
fn g2_without_a_parent_death_signal_the_command_runs_with_a_warning() {
    let errors = lose_the_lock_without(libc::SYS_prctl, Some(libc::PR_SET_PDEATHSIG));
    assert!(errors.contains("if fencelock is killed"), "{errors}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn g13_without_these_calls_the_job_still_winds_down_or_is_killed_slow() {
    for (call, argument) in [
        (libc::SYS_prctl, Some(libc::PR_SET_CHILD_SUBREAPER)),
        (libc::SYS_pidfd_open, None),
        (libc::SYS_prctl, Some(libc::PR_SET_PDEATHSIG)),
    ] {
        for which in [Signal::TERM, Signal::KILL] {
            let fixture = Fixture::file();
            let job = Job::new(&fixture, "");
            let mut command = job.command(&["--grace", "1h"]);
            reject(&mut command, call, argument);
            let mut run = Running::start(command);
            let [command, worker] = Job::pids(&mut run);
            signal_group(run.pid(), which);
            if which == Signal::TERM {
                job.finish_after(command);
            }
            until(|| !is_alive(command) && !is_alive(worker));
            assert_eq!(run.wait().code(), 128 + which.as_raw());
        }
    }
}

/// The system rejects the signals, as it does for a worker behind sudo(8).
#[test]
fn g13_a_worker_that_cannot_be_stopped_is_reported() {
    for is_lost in [true, false] {
        let fixture = Fixture::file();
        let job = Job::new(&fixture, "setsid");
        let mut command = job.command(&["--grace", "0"]);
        reject(&mut command, libc::SYS_pidfd_send_signal, None);
        let mut run = Running::start(command);
        let [_, worker] = Job::pids(&mut run);
        if is_lost {
            fixture.run(&["break", "--yes", &job.name]).assert_silent(0);
        } else {
            run.signal(Signal::TERM);
        }
        until(|| !is_alive(run.pid()));
        signal_group(worker, Signal::KILL);
        let errors = run.wait().errors;
        assert!(errors.contains(&format!("cannot stop it; pid {worker}\n")), "{errors}");
    }
}
