//! A backend for one test, and the command that runs there.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The longest time that a slow machine may take for an expected event.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a test for each backend. Attributes apply to `file:`, as the others are always ignored.
macro_rules! on_each_backend {
    ($($(#[$meta:meta])* fn $test:ident($fixture:ident) $body:block)*) => {$(
        mod $test {
            #[allow(unused_imports)]
            use super::*;

            fn check($fixture: &crate::fixture::Fixture) $body

            #[test]
            $(#[$meta])*
            fn file() {
                check(&crate::fixture::Fixture::file());
            }

            #[test]
            #[ignore = "needs a server: make test-cli"]
            fn redis() {
                check(&crate::fixture::Fixture::server("REDIS"));
            }

            #[test]
            #[ignore = "needs a server: make test-cli"]
            fn mongodb_slow() {
                check(&crate::fixture::Fixture::server("MONGODB"));
            }

            #[test]
            #[ignore = "needs a server: make test-cli"]
            fn zookeeper_slow() {
                check(&crate::fixture::Fixture::server("ZOOKEEPER"));
            }
        }
    )*};
}
pub(crate) use on_each_backend;

pub(crate) struct Fixture {
    pub(crate) url: String,
    /// Has the locks, if files keep them, and the files that commands write.
    pub(crate) folder: TempDir,
}

impl Fixture {
    pub(crate) fn file() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Fixture {
            url: with_long_timeouts(&format!("file://{}/locks", folder.path().display())),
            folder,
        }
    }

    pub(crate) fn server(backend: &str) -> Self {
        let variable = format!("FENCELOCK_TEST_{backend}_URL");
        let url = std::env::var(&variable).unwrap_or_else(|_| {
            panic!("{variable} is not set; `testkit run all COMMAND` starts servers and sets it")
        });
        Fixture { url: with_long_timeouts(&url), folder: tempfile::tempdir().unwrap() }
    }

    /// Returns a lock name that no other test uses.
    pub(crate) fn name(&self) -> String {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        format!("cli/{}/{count}", self.folder.path().file_name().unwrap().display())
    }

    /// Returns the command `fencelock` with these arguments and the URL of this fixture. It runs in
    /// a session of its own, as in cron and services, even if the tests run on a terminal.
    pub(crate) fn fencelock(&self, args: &[&str]) -> Command {
        // setsid replaces itself with fencelock, so the process id is fencelock's.
        let mut command = Command::new("setsid");
        command.arg(env!("CARGO_BIN_EXE_fencelock")).args(args).env("FENCELOCK_URL", &self.url);
        command
    }

    pub(crate) fn start(&self, args: &[&str]) -> Running {
        Running::start(self.fencelock(args))
    }

    /// Runs the command to its end.
    pub(crate) fn run(&self, args: &[&str]) -> Finished {
        self.start(args).end()
    }

    /// Starts a command that holds the lock until its standard input ends.
    pub(crate) fn hold(&self, name: &str, options: &[&str]) -> Running {
        let args = [&["run"], options, &[name, "--", "sh", "-c", "echo held; cat"]].concat();
        let mut holder = self.start(&args);
        assert_eq!(holder.line(), "held");
        holder
    }

    pub(crate) fn inspect(&self, name: &str) -> Value {
        let finished = self.run(&["inspect", "--json", name]);
        assert_eq!(finished.code(), 0, "{finished:?}");
        serde_json::from_str(&finished.output).unwrap()
    }

    /// Waits until the lock has this number of waiters.
    pub(crate) fn wait_for_queue(&self, name: &str, count: usize) {
        until(|| self.inspect(name)["queue"].as_array().unwrap().len() == count);
    }

    /// Returns the path of a file that belongs to this fixture.
    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

/// Returns the URL with timeouts that only a hang exceeds.
fn with_long_timeouts(url: &str) -> String {
    let (separator, limit) = (if url.contains('?') { '&' } else { '?' }, HANG_TIMEOUT.as_millis());
    format!("{url}{separator}fl.connect_timeout_ms={limit}&fl.request_timeout_ms={limit}")
}

/// Waits until the condition is true.
#[track_caller]
pub(crate) fn until(mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + HANG_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < end, "it never happened");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Returns true if there is such a process, and it has not ended.
pub(crate) fn is_alive(pid: i32) -> bool {
    state(pid).is_some_and(|state| state != 'Z')
}

/// Returns the state of a process from /proc: T is stopped, Z has ended.
pub(crate) fn state(pid: i32) -> Option<char> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.chars().next()
}

pub(crate) fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// A started process. Dropping it kills the process.
pub(crate) struct Running {
    child: Child,
    lines: Receiver<String>,
    errors: Option<thread::JoinHandle<String>>,
}

impl Running {
    pub(crate) fn start(command: Command) -> Self {
        Running::start_with_errors(command, Stdio::piped())
    }

    /// Starts a process that writes its standard error to `errors`.
    pub(crate) fn start_with_errors(mut command: Command, errors: Stdio) -> Self {
        reset_signal_handlers(&mut command);
        let streams = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
        let mut child = streams.spawn().unwrap();
        let (sender, lines) = channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            for line in output.split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).trim_end_matches('\r').to_owned();
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        let stderr = child.stderr.take();
        let errors = thread::spawn(move || {
            let mut text = String::new();
            let _ = stderr.map(|mut stderr| stderr.read_to_string(&mut text));
            text
        });
        Running { child, lines, errors: Some(errors) }
    }

    pub(crate) fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    /// Returns the next line of the process's standard output.
    #[track_caller]
    pub(crate) fn line(&mut self) -> String {
        self.lines.recv_timeout(HANG_TIMEOUT).expect("a line")
    }

    pub(crate) fn signal(&self, which: Signal) {
        signal(self.pid(), which);
    }

    /// Writes to the process's standard input, which stays open.
    pub(crate) fn write_input(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Closes the process's standard input, and waits for its end.
    #[track_caller]
    pub(crate) fn end(mut self) -> Finished {
        drop(self.child.stdin.take());
        self.wait()
    }

    /// Waits for the end of the process.
    #[track_caller]
    pub(crate) fn wait(mut self) -> Finished {
        let end = Instant::now() + HANG_TIMEOUT;
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(Instant::now() < end, "it does not end");
            thread::sleep(Duration::from_millis(5));
        };
        let mut output = String::new();
        loop {
            // A background process of the command may keep the pipe open.
            match self.lines.recv_timeout(HANG_TIMEOUT) {
                Ok(line) => output += &format!("{line}\n"),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("its output has no end"),
            }
        }
        let errors = self.errors.take().unwrap().join().unwrap();
        Finished { status, output, errors }
    }
}

/// Stops ignoring INT and QUIT. A script's background jobs ignore both, and the tests may be such a
/// job.
fn reset_signal_handlers(command: &mut Command) {
    // SAFETY: runs between fork and exec. It makes system calls that neither allocate nor lock.
    unsafe {
        command.pre_exec(|| {
            for signal in [Signal::INT, Signal::QUIT, Signal::HUP, Signal::TERM] {
                libc::signal(signal.as_raw(), libc::SIG_DFL);
            }
            Ok(())
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The exit status of a process, and its output since the last read.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    pub(crate) output: String,
    pub(crate) errors: String,
}

impl Finished {
    /// Returns the exit code as a shell has it in `$?`.
    pub(crate) fn code(&self) -> i32 {
        self.status.code().unwrap_or_else(|| 128 + self.status.signal().unwrap())
    }

    /// Checks that the process failed with this code, and printed one line that contains this
    /// reason.
    #[track_caller]
    pub(crate) fn assert_failed(&self, code: i32, why: &str) {
        assert_eq!(self.code(), code, "{self:?}");
        let is_one_line = self.errors.ends_with('\n') && self.errors.lines().count() == 1;
        assert!(is_one_line && self.errors.starts_with("fencelock: "), "{self:?}");
        assert!(self.errors.contains(why), "{self:?}");
    }

    /// Checks that the process ended with this code and printed no message.
    #[track_caller]
    pub(crate) fn assert_silent(&self, code: i32) {
        assert_eq!((self.code(), &*self.output, &*self.errors), (code, "", ""), "{self:?}");
    }
}
