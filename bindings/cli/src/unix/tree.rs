//! The descendants of this process: the command, and all processes that it started.

#[cfg(target_os = "linux")]
pub(super) use linux::{Process, ProcessTree, kill_on_parent_death};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs;
    use std::os::fd::OwnedFd;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use rustix::io::Errno;
    use rustix::process::{
        Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, getpid, getppid,
        parent_process_death_signal, pidfd_open, pidfd_send_signal, set_child_subreaper,
        set_parent_process_death_signal, waitid,
    };

    use crate::output::report;

    /// The command and all processes that it started.
    pub(crate) struct ProcessTree {
        /// The pids and start times of processes that aren't part of the job: the guard, and those
        /// from before fencelock's own exec, as in `helper & exec fencelock run …`.
        others: Vec<(i32, u64)>,
        /// fencelock's own process group, if the job runs outside it.
        other_group: Option<i32>,
        /// True if [`ProcessTree::processes`] finds every descendant.
        is_complete: bool,
    }

    /// A process that was alive a moment ago.
    pub(crate) struct Process {
        pub(crate) id: Pid,
        pub(crate) group: i32,
        /// A pidfd, because another process may get the pid before the signal is sent.
        descriptor: OwnedFd,
    }

    impl Process {
        pub(crate) fn send_signal(&self, signal: Signal) {
            let _ = pidfd_send_signal(&self.descriptor, signal);
        }

        fn open(id: i32, parent: i32) -> Option<Self> {
            let descriptor = pidfd_open(Pid::from_raw(id)?, PidfdFlags::empty()).ok()?;
            // Check the parent after opening the pidfd. If the pid still names a descendant, the
            // pidfd refers to that descendant.
            let stat = ProcStat::read(id)?;
            let below = stat.parent == parent || stat.parent == own_pid();
            below.then_some(Process { id: Pid::from_raw(id)?, group: stat.group, descriptor })
        }
    }

    impl ProcessTree {
        /// Notes the existing processes. Call this function before the command starts.
        pub(crate) fn new() -> Self {
            let others = match has_unreaped_child() {
                Err(Errno::CHILD) => Vec::new(),
                _ => all_processes().iter().map(|(id, stat)| (*id, stat.start_time)).collect(),
            };
            // An orphaned descendant then becomes a child of this process and can still be found.
            // Linux doesn't say whose orphan it is, so in doubt it counts as a part of the job.
            let is_complete = adopt_orphans() && pidfd_open(getpid(), PidfdFlags::empty()).is_ok();
            ProcessTree { others, other_group: None, is_complete }
        }

        /// Returns true if the group has living members that [`ProcessTree::processes`] may not
        /// find.
        pub(crate) fn may_miss_members_of(&self, group: Pid) -> bool {
            let group = group.as_raw_nonzero().get();
            !self.is_complete && all_processes().iter().any(|(_, stat)| stat.group == group)
        }

        /// Returns all living processes, parents before their children. When a child ends, its
        /// parent may start the next one, so the parent must get the signal first.
        pub(crate) fn processes(&self) -> Vec<Process> {
            let all = all_processes();
            let mut found = vec![own_pid()];
            let mut living = Vec::new();
            let mut seen = 0;
            while let Some(&parent) = found.get(seen) {
                let children = all.iter().filter(|(_, stat)| stat.parent == parent);
                for (id, _) in children.filter(|(id, stat)| !self.is_excluded(*id, stat)) {
                    found.push(*id);
                    living.extend(Process::open(*id, parent));
                }
                seen += 1;
            }
            living
        }

        /// Returns true if no process is left. A process that starts a child and ends during the
        /// search can hide that child, but then fencelock has a child to reap.
        pub(crate) fn is_empty(&self) -> bool {
            self.processes().is_empty() && has_unreaped_child() != Ok(true)
        }

        /// Excludes the guard from the job, and fencelock's group, which a guarded job leaves.
        pub(crate) fn exclude_guard(&mut self, id: Pid) {
            let id = id.as_raw_nonzero().get();
            self.others.extend(ProcStat::read(id).map(|stat| (id, stat.start_time)));
            self.other_group = ProcStat::read(own_pid()).map(|stat| stat.group);
        }

        fn is_excluded(&self, id: i32, stat: &ProcStat) -> bool {
            self.other_group == Some(stat.group) || self.others.contains(&(id, stat.start_time))
        }
    }

    /// Makes the system kill the command when fencelock dies. The lock of a killed fencelock
    /// becomes free, at once or after its ttl, and the command would continue without it. The
    /// system does not do this for a program that gains privileges.
    pub(crate) fn kill_on_parent_death(command: &mut Command) {
        // Setting the current value changes nothing, but shows whether the system allows the call.
        if let Err(error) = parent_process_death_signal().and_then(set_parent_process_death_signal)
        {
            return report(&format!(
                "this system can't stop the command if fencelock is killed: {error}"
            ));
        }
        let parent = getpid();
        // SAFETY: runs between fork and exec. It makes two system calls, and neither allocates nor
        // locks.
        unsafe {
            command.pre_exec(move || {
                set_parent_process_death_signal(Some(Signal::KILL))?;
                // If fencelock died before that call, the system would not send the signal.
                if getppid() == Some(parent) { Ok(()) } else { Err(Errno::SRCH.into()) }
            });
        }
    }

    /// Returns false, with a warning, if the system rejects a subreaper. Some emulators do.
    fn adopt_orphans() -> bool {
        let Err(error) = set_child_subreaper(Some(getpid())) else { return true };
        report(&format!(
            "this system can't track orphaned processes, so they may outlive the lock: {error}"
        ));
        false
    }

    /// Returns true if a child has ended and wasn't reaped yet. Fails if there are no children.
    fn has_unreaped_child() -> Result<bool, Errno> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::All, options)?.is_some())
    }

    fn own_pid() -> i32 {
        getpid().as_raw_nonzero().get()
    }

    struct ProcStat {
        parent: i32,
        group: i32,
        /// Distinguishes the process from a later one with the same pid.
        start_time: u64,
    }

    impl ProcStat {
        /// Returns `None` for a process whose threads have all ended.
        fn read(id: i32) -> Option<Self> {
            let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
            // Linux cuts the name after 15 bytes, even inside a character.
            let stat = String::from_utf8_lossy(&stat);
            // The fields start after the name, which is in brackets and may contain anything.
            let (_, fields) = stat.rsplit_once(')')?;
            let mut fields = fields.split_whitespace();
            let state = fields.next()?;
            let (parent, group) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
            let threads: u32 = fields.nth(14)?.parse().ok()?; // field 20 in proc_pid_stat(5)
            let start_time = fields.nth(1)?.parse().ok()?;
            // The state is that of the main thread, which may end before the others.
            let is_alive = threads > 1 || !matches!(state, "Z" | "X");
            is_alive.then_some(ProcStat { parent, group, start_time })
        }
    }

    fn all_processes() -> Vec<(i32, ProcStat)> {
        let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
        let process = |entry: fs::DirEntry| {
            let id = entry.file_name().to_str()?.parse().ok()?;
            Some((id, ProcStat::read(id)?))
        };
        entries.flatten().filter_map(process).collect()
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) use fallback::{Process, ProcessTree, kill_on_parent_death};

/// Finds no processes. On these systems, only the command's group gets signals.
#[cfg(not(target_os = "linux"))]
mod fallback {
    use std::process::Command;

    use rustix::process::{Pid, Signal, test_kill_process_group};

    /// Does nothing, because these systems have no parent death signal.
    pub(crate) fn kill_on_parent_death(_: &mut Command) {}

    pub(crate) struct ProcessTree;

    pub(crate) struct Process {
        pub(crate) id: Pid,
        pub(crate) group: i32,
    }

    impl Process {
        pub(crate) fn send_signal(&self, _: Signal) {}
    }

    impl ProcessTree {
        pub(crate) fn new() -> Self {
            ProcessTree
        }

        pub(crate) fn may_miss_members_of(&self, group: Pid) -> bool {
            test_kill_process_group(group).is_ok()
        }

        pub(crate) fn processes(&self) -> Vec<Process> {
            Vec::new()
        }

        pub(crate) fn is_empty(&self) -> bool {
            true
        }

        pub(crate) fn exclude_guard(&mut self, _: Pid) {}
    }
}
