//! Kills the command's process group if fencelock dies.
//!
//! In fencelock's own group, the job would get each signal for that group twice, once from the
//! sender and once from fencelock. In a separate group it gets each signal once, but misses a KILL,
//! which fencelock can't forward. So a shell in a third group waits for fencelock to die.

use std::io::{self, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::process::{self, Command, Stdio};

use rustix::process::Pid;

/// Reads the id of the group, and then waits for the end of its input.
const SCRIPT: &str =
    r#"trap '' HUP INT QUIT TERM; read -r group || exit; read -r _; kill -s KILL -- "-$group""#;

/// A process that kills the command's group when fencelock dies. Dropping the guard disarms it.
pub(super) struct Guard {
    /// `None` once the shell was reaped, because another process may then get its pid.
    shell: Option<process::Child>,
    /// The shell's input, which the system closes when fencelock dies.
    _input: PipeWriter,
}

impl Guard {
    /// Starts the guard, and makes the command lead a guarded process group. Fails without changing
    /// the command if the system has no `/bin/sh`.
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let (reader, input) = io::pipe()?;
        let mut writer = input.try_clone()?;
        let shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .env_clear()
            .process_group(0)
            .stdin(reader)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        // The command reports its own pid, so that it is guarded before it can start a process.
        // SAFETY: runs between fork and exec. Writing a number to a pipe neither allocates nor locks.
        unsafe { command.process_group(0).pre_exec(move || writeln!(writer, "{}", process::id())) };
        Ok(Guard { shell: Some(shell), _input: input })
    }

    pub(super) fn id(&self) -> Option<Pid> {
        self.shell.as_ref().map(Pid::from_child)
    }

    /// Notes that a child of fencelock was reaped.
    pub(super) fn forget(&mut self, id: Pid) {
        self.shell.take_if(|shell| Pid::from_child(shell) == id);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(shell) = &mut self.shell {
            let _ = shell.kill().and_then(|()| shell.wait());
        }
    }
}
