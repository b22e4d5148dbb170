//! Server processes that a test can freeze, kill and restart.

use std::ffi::OsStr;
use std::fs::File;
use std::iter::once;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::DataDir;

/// The limit for each wait. On a busy machine, several elections may fail before one succeeds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_START_ATTEMPTS: u32 = 3;
const SETSID: &str = "setsid";

/// A server process with its data folder. Dropping it ends the process and removes the folder.
pub struct ServerProcess {
    command: Command,
    child: Child,
    stop_signal: Signal,
    is_running: AtomicBool,
    dir: DataDir,
}

/// The error of a server that exited before it was ready. It contains the end of the server's log.
pub struct EarlyExit(String);

impl ServerProcess {
    /// Starts a server in `dir`. Its output goes to the file `log` there.
    pub fn start(command: Command, dir: DataDir) -> Self {
        Self::start_with_stop_signal(command, dir, Signal::KILL)
    }

    /// Starts a server that would leave something behind after SIGKILL.
    pub fn start_with_stop_signal(mut command: Command, dir: DataDir, stop_signal: Signal) -> Self {
        let log = File::options().create(true).append(true).open(dir.path().join("log")).unwrap();
        command
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let child = spawn(&mut command);
        let is_running = AtomicBool::new(true);
        let server = ServerProcess { command, child, stop_signal, is_running, dir };
        server.register_pid();
        server
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the data folder.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Sends SIGSTOP. The server keeps its connections but doesn't reply.
    pub fn freeze(&self) {
        freeze(&self.child);
        self.is_running.store(false, Ordering::SeqCst);
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        thaw(&self.child);
        self.is_running.store(true, Ordering::SeqCst);
    }

    /// Sends the stop signal, and waits for the exit. The data folder stays.
    pub fn kill(&mut self) {
        if !self.has_exited() {
            let _ = kill_process(Pid::from_child(&self.child), self.stop_signal);
            let _ = self.child.wait();
        }
        self.dir.set_server(None);
        self.is_running.store(false, Ordering::SeqCst);
    }

    /// Sends SIGTERM, and doesn't wait for the exit.
    pub fn terminate(&mut self) {
        if !self.has_exited() {
            kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        }
        self.is_running.store(false, Ordering::SeqCst);
    }

    /// Kills the process, and starts it again with the same command.
    pub fn restart(&mut self) {
        self.kill();
        self.child = spawn(&mut self.command);
        self.register_pid();
        self.is_running.store(true, Ordering::SeqCst);
    }

    /// Adds arguments to the command, which take effect at the next restart.
    pub fn add_arguments(&mut self, arguments: &[&str]) {
        self.command.args(arguments);
    }

    /// Returns true if the test has neither ended nor frozen the process.
    pub fn is_running(&self) -> bool {
        self.is_running.load(Ordering::SeqCst)
    }

    /// Waits until `is_ready` returns true. Panics with the end of the log after a timeout.
    pub fn wait_until(&mut self, mut is_ready: impl FnMut() -> bool) -> Result<(), EarlyExit> {
        let start = Instant::now();
        while !is_ready() {
            self.check_alive()?;
            assert!(start.elapsed() < WAIT_TIMEOUT, "{}", self.describe("isn't ready in time"));
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Fails if the process has exited.
    pub fn check_alive(&mut self) -> Result<(), EarlyExit> {
        if !self.has_exited() {
            return Ok(());
        }
        self.is_running.store(false, Ordering::SeqCst);
        Err(EarlyExit(self.describe("has exited")))
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    fn describe(&self, problem: &str) -> String {
        let log = std::fs::read(self.dir().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let skipped = log.lines().count().saturating_sub(15);
        let tail: String = log.lines().skip(skipped).map(|line| format!("\n{line:.400}")).collect();
        let mut words = once(self.command.get_program()).chain(self.command.get_args());
        let program = words.find(|word| *word != SETSID).unwrap_or_default();
        format!("{} {problem}; the end of its log:{tail}", program.display())
    }

    fn register_pid(&self) {
        self.dir.set_server(Some((self.pid(), self.stop_signal)));
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        if self.is_running() && self.has_exited() {
            eprintln!("testkit: {}", self.describe("exited during the test"));
        }
        self.kill();
    }
}

impl std::fmt::Debug for EarlyExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns a command that runs in its own session, which Linux gives its own share of the processors.
pub(crate) fn in_own_session(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(SETSID);
    command.arg(program);
    command
}

/// Starts a process in its own group, so that Ctrl-C in the terminal doesn't reach it.
pub(crate) fn spawn(command: &mut Command) -> Child {
    // As the leader of a group, setsid would fork, and the program would get another pid.
    if command.get_program() != SETSID {
        command.process_group(0);
    }
    let child = command.spawn();
    child.unwrap_or_else(|e| panic!("can't start {}: {e}", command.get_program().display()))
}

/// Calls `start` again if a server exits early, because another program may have taken its port.
pub fn start_with_retries<T>(mut start: impl FnMut() -> Result<T, EarlyExit>) -> T {
    let started = (1..MAX_START_ATTEMPTS).find_map(|_| start().ok());
    started.unwrap_or_else(|| start().unwrap_or_else(|exit| panic!("{exit:?}")))
}

/// Sends SIGSTOP to a child, and waits until it has stopped. On a busy machine, that takes a while.
pub fn freeze(child: &Child) {
    let pid = Pid::from_child(child);
    kill_process(pid, Signal::STOP).unwrap();
    // EXITED also ends the wait if the child dies. NOWAIT leaves the child to be reaped later.
    let change = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(pid), change).unwrap();
}

/// Sends SIGCONT to a child.
pub fn thaw(child: &Child) {
    kill_process(Pid::from_child(child), Signal::CONT).unwrap();
}

/// Calls `poll` until it returns a value. Panics with `what` after a timeout.
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(2 * POLL_INTERVAL);
    }
}
