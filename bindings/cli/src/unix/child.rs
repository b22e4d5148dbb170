//! The child process that runs the command: spawning, signalling and reaping it.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getsid, kill_process, kill_process_group, wait,
};
use tokio::time::Instant;

use super::guard::Guard;
use super::signals::ReceivedSignal;
use super::tree::{Process, ProcessTree, kill_on_parent_death};
use crate::exit::CliError;
use crate::run::spawn;

pub(crate) struct Child {
    id: Pid,
    tree: ProcessTree,
    /// Present if the command leads a process group of its own. With a terminal, such a group would
    /// cut the command off from Ctrl-C, from typed input and from its pipeline. So it then stays in
    /// fencelock's group, as it does if no guard can start.
    guard: Option<Guard>,
    status: Option<ExitStatus>,
    is_stopped: bool,
    is_stop_requested: bool,
    pub(super) signalled: Signalled,
    /// True if fencelock itself has received TERM.
    pub(super) has_received_term: bool,
    /// The start of the grace period. A loss or `--max-hold` in that period doesn't extend it.
    pub(super) grace_start: Option<Instant>,
}

/// The processes that have received a signal which asks them to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Signalled {
    None,
    /// Only the command has got this TERM or HUP. The other processes get it when the command ends.
    Command(Signal),
    All,
}

impl Child {
    /// Starts the command. Call this function on the main thread, because the system kills the
    /// command when the thread that started it ends.
    pub(crate) fn start(mut command: Command) -> Result<Self, CliError> {
        let mut tree = ProcessTree::new();
        let guard = if has_terminal() { None } else { Guard::start(&mut command).ok() };
        if let Some(id) = guard.as_ref().and_then(Guard::id) {
            tree.exclude_guard(id);
        }
        kill_on_parent_death(&mut command);
        // The handle is not kept: `try_wait` waits for the command and for orphaned descendants.
        let process = spawn(&mut command)?;
        let id = Pid::from_child(&process);
        Ok(Child {
            id,
            tree,
            guard,
            status: None,
            is_stopped: false,
            is_stop_requested: false,
            signalled: Signalled::None,
            has_received_term: false,
            grace_start: None,
        })
    }

    fn leads_a_group(&self) -> bool {
        self.guard.is_some()
    }

    /// Returns true if the sender of this signal has sent it to the group in which the command
    /// started.
    pub(super) fn already_received(&self, received: ReceivedSignal) -> bool {
        if self.leads_a_group() {
            return false;
        }
        match (received.sender, received.signal) {
            // The command signals its whole group.
            (Some(sender), _) => sender == self.id.as_raw_nonzero().get(),
            // The kernel sent it. A terminal signals the whole group, but a hang-up goes to the
            // session leader.
            (None, Signal::INT | Signal::QUIT | Signal::TSTP | Signal::CONT | Signal::WINCH) => {
                true
            }
            (None, Signal::HUP) => getsid(None) != Ok(getpid()),
            (None, _) => false,
        }
    }

    /// Signals the process group that the command has created on a terminal, as timeout(1) does.
    /// The terminal itself only signals fencelock's group.
    pub(super) fn send_signal_to_new_group(&self, signal: Signal) {
        if self.status.is_none() && !self.leads_a_group() {
            let _ = kill_process_group(self.id, signal);
        }
    }

    /// Signals the command alone.
    pub(super) fn send_signal(&self, signal: Signal) {
        // Until the command's status is read, no other process can get its pid.
        if self.status.is_none() {
            let _ = kill_process(self.id, signal);
        }
    }

    /// Signals the command and all processes that it started.
    pub(super) fn send_signal_to_all(&self, signal: Signal) {
        let group = self.group();
        match group {
            Some(group) => drop(kill_process_group(group, signal)),
            None => self.send_signal(signal),
        }
        let group = group.map(|group| group.as_raw_nonzero().get());
        let command = self.status.is_none().then_some(self.id);
        let is_signalled =
            |process: &Process| Some(process.id) == command || Some(process.group) == group;
        self.tree
            .processes()
            .iter()
            .filter(|process| !is_signalled(process))
            .for_each(|p| p.send_signal(signal));
    }

    /// Returns true if processes that the command started are still running.
    pub(super) fn has_live_descendants(&self) -> bool {
        self.group().is_some() || !self.tree.is_empty()
    }

    /// Returns the pids of the job's running processes, as far as this system can list them.
    pub(super) fn live_pids(&self) -> Vec<i32> {
        self.tree.processes().iter().map(|process| process.id.as_raw_nonzero().get()).collect()
    }

    /// Returns the command's own process group, while it has members that need a signal. No other
    /// process can get its id during that time.
    fn group(&self) -> Option<Pid> {
        let is_needed = || self.status.is_none() || self.tree.may_miss_members_of(self.id);
        (self.leads_a_group() && is_needed()).then_some(self.id)
    }

    /// Returns the exit status of the command, once it has ended.
    pub(super) fn try_wait(&mut self) -> Result<Option<ExitStatus>, CliError> {
        let options = WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED;
        loop {
            match wait(options) {
                Ok(Some((id, status))) if id == self.id => self.update_status(status),
                // Another child has ended, and `wait` has removed it from the process table.
                Ok(Some((id, status))) if has_terminated(status) => {
                    self.guard.iter_mut().for_each(|guard| guard.forget(id));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(Errno::CHILD) => return Ok(self.status),
                Err(Errno::INTR) => {}
                Err(error) => return Err(CliError::system("waiting for the command", error)),
            }
        }
    }

    fn update_status(&mut self, status: WaitStatus) {
        self.is_stopped = status.stopped();
        if has_terminated(status) {
            self.status = Some(ExitStatus::from_raw(status.as_raw()));
        }
    }

    /// Notes that the command was asked to stop. It may stop now, later or never.
    pub(super) fn request_stop(&mut self) {
        self.is_stop_requested = true;
    }

    /// Returns true once for each requested stop, when the command has stopped as a part of
    /// fencelock's job.
    pub(super) fn take_requested_stop(&mut self) -> bool {
        let stopped = self.is_stop_requested && self.is_stopped && !self.leads_a_group();
        self.is_stop_requested &= !stopped;
        stopped
    }
}

fn has_terminated(status: WaitStatus) -> bool {
    status.exited() || status.signaled()
}

fn has_terminal() -> bool {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    open("/dev/tty", flags, Mode::empty()).is_ok()
}
