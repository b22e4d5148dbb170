//! The processes below this one: the command, and all processes that it started.

#[cfg(target_os = "linux")]
pub(super) use linux::{Process, Tree, die_with_us};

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

    use crate::output::complain;

    /// The command and all processes that it started.
    pub(crate) struct Tree {
        /// Children from before fencelock's own exec, as in `helper & exec fencelock run …`.
        others: Vec<i32>,
        /// True if [`Tree::processes`] finds every descendant.
        is_complete: bool,
    }

    /// A process that was alive a moment ago.
    pub(crate) struct Process {
        pub(crate) id: Pid,
        pub(crate) group: i32,
        /// A pidfd, because another process may get the number before the signal is sent.
        descriptor: OwnedFd,
    }

    impl Process {
        pub(crate) fn tell(&self, signal: Signal) {
            let _ = pidfd_send_signal(&self.descriptor, signal);
        }

        fn open(id: i32, parent: i32) -> Option<Self> {
            let descriptor = pidfd_open(Pid::from_raw(id)?, PidfdFlags::empty()).ok()?;
            // Check the number after opening the descriptor. If the number is below this process
            // then, so is the process of the descriptor.
            let stat = Stat::read(id)?;
            let below = stat.parent == parent || stat.parent == us();
            below.then_some(Process { id: Pid::from_raw(id)?, group: stat.group, descriptor })
        }
    }

    impl Tree {
        /// Notes the existing children. Call this function before the command starts.
        pub(crate) fn plant() -> Self {
            let children = waitid(
                WaitId::All,
                WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT,
            );
            let of_us = |(id, stat): (i32, Stat)| (stat.parent == us()).then_some(id);
            let others = match children {
                Err(Errno::CHILD) => Vec::new(),
                _ => processes().into_iter().filter_map(of_us).collect(),
            };
            // An orphaned descendant then becomes a child of this process and stays in sight. If
            // there are other children, fencelock couldn't tell their descendants from the
            // command's.
            let adopts = others.is_empty() && adopt_orphans();
            let is_complete = adopts && pidfd_open(getpid(), PidfdFlags::empty()).is_ok();
            Tree { others, is_complete }
        }

        /// Returns true if the group has living members that [`Tree::processes`] may not find.
        pub(crate) fn may_miss_members_of(&self, group: Pid) -> bool {
            let group = group.as_raw_nonzero().get();
            !self.is_complete && processes().iter().any(|(_, stat)| stat.group == group)
        }

        /// Returns all living processes, parents before their children. When a child ends, its
        /// parent may start the next one, so the parent must get the signal first.
        pub(crate) fn processes(&self) -> Vec<Process> {
            let all = processes();
            let mut found = vec![us()];
            let mut living = Vec::new();
            let mut seen = 0;
            while let Some(&parent) = found.get(seen) {
                let children = all.iter().filter(|(_, stat)| stat.parent == parent);
                for (id, _) in children.filter(|(id, _)| !self.others.contains(id)) {
                    found.push(*id);
                    living.extend(Process::open(*id, parent));
                }
                seen += 1;
            }
            living
        }

        /// Forgets a child that has ended, because another process may get its number.
        pub(crate) fn forget(&mut self, id: Pid) {
            self.others.retain(|other| *other != id.as_raw_nonzero().get());
        }
    }

    /// Makes the system kill the command when fencelock dies. The lock of a killed fencelock becomes
    /// free, at once or after its ttl, and the command would continue without it. The system does not
    /// do this for a program that gains privileges.
    pub(crate) fn die_with_us(command: &mut Command) {
        // Setting the current value changes nothing, but shows whether the system allows the call.
        if let Err(error) = parent_process_death_signal().and_then(set_parent_process_death_signal)
        {
            return complain(&format!(
                "this system can't stop the command if fencelock is killed: {error}"
            ));
        }
        let us = getpid();
        // SAFETY: runs between fork and exec. It makes two system calls, and neither allocates nor
        // locks.
        unsafe {
            command.pre_exec(move || {
                set_parent_process_death_signal(Some(Signal::KILL))?;
                // If fencelock died before that call, the system would not send the signal.
                if getppid() == Some(us) { Ok(()) } else { Err(Errno::SRCH.into()) }
            });
        }
    }

    /// Returns false, with a warning, if the system rejects a subreaper. Some emulators do.
    fn adopt_orphans() -> bool {
        let Err(error) = set_child_subreaper(Some(getpid())) else { return true };
        complain(&format!(
            "this system can't track orphaned processes, so they may outlive a lost lock: {error}"
        ));
        false
    }

    fn us() -> i32 {
        getpid().as_raw_nonzero().get()
    }

    struct Stat {
        parent: i32,
        group: i32,
    }

    impl Stat {
        /// Returns `None` for a process that has ended and still has an entry for its exit code.
        fn read(id: i32) -> Option<Self> {
            let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
            // The fields start after the name, which is in brackets and may contain anything.
            let (_, fields) = stat.rsplit_once(')')?;
            let mut fields = fields.split_whitespace();
            let state = fields.next()?;
            let (parent, group) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
            (!matches!(state, "Z" | "X")).then_some(Stat { parent, group })
        }
    }

    fn processes() -> Vec<(i32, Stat)> {
        let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
        let process = |entry: fs::DirEntry| {
            let id = entry.file_name().to_str()?.parse().ok()?;
            Some((id, Stat::read(id)?))
        };
        entries.flatten().filter_map(process).collect()
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) use elsewhere::{Process, Tree, die_with_us};

/// Finds no processes. On these systems, only the command's group gets signals.
#[cfg(not(target_os = "linux"))]
mod elsewhere {
    use std::process::Command;

    use rustix::process::{Pid, Signal, test_kill_process_group};

    /// Does nothing, because these systems have no parent death signal.
    pub(crate) fn die_with_us(_: &mut Command) {}

    pub(crate) struct Tree;

    pub(crate) struct Process {
        pub(crate) id: Pid,
        pub(crate) group: i32,
    }

    impl Process {
        pub(crate) fn tell(&self, _: Signal) {}
    }

    impl Tree {
        pub(crate) fn plant() -> Self {
            Tree
        }

        pub(crate) fn may_miss_members_of(&self, group: Pid) -> bool {
            test_kill_process_group(group).is_ok()
        }

        pub(crate) fn processes(&self) -> Vec<Process> {
            Vec::new()
        }

        pub(crate) fn forget(&mut self, _: Pid) {}
    }
}
