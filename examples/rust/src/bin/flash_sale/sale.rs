//! One sale: starts the workers, and freezes them when they ask for it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use crate::AnyError;
use crate::shop::Shop;
use crate::worker::Scenario;

pub(crate) const WORKERS: usize = 8;
pub(crate) const FREEZE_DURATION: Duration = Duration::from_millis(300);

pub(crate) struct Sale {
    scenario: Scenario,
    url: String,
    /// The shop's database, and the lock if it's kept in files.
    folder: TempDir,
}

impl Sale {
    pub(crate) fn new(scenario: Scenario, stock: u64, url: Option<&str>) -> Result<Self, AnyError> {
        let folder = tempfile::tempdir()?;
        Shop::create(folder.path(), stock)?;
        let files = || format!("file://{}", folder.path().join("locks").display());
        Ok(Sale { scenario, url: url.map_or_else(files, str::to_owned), folder })
    }

    /// Returns how many units were sold, and how many are left.
    pub(crate) fn run(&self) -> Result<(u64, u64), AnyError> {
        thread::scope(|scope| {
            let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(|| self.supervise())).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("no panic"))
        })?;
        Shop::open(self.folder.path())?.audit()
    }

    /// Runs one worker until the product is sold out. Each line of its output asks for a freeze.
    fn supervise(&self) -> Result<(), AnyError> {
        let mut worker = self.start()?;
        let (input, output) = (worker.stdin.take(), worker.stdout.take());
        let (mut input, output) = (input.ok_or("no pipe")?, output.ok_or("no pipe")?);
        for line in BufReader::new(output).lines() {
            line?;
            freeze(&worker, &mut input)?;
        }
        match worker.wait()? {
            status if status.success() => Ok(()),
            status => Err(format!("a worker failed: {status}").into()),
        }
    }

    fn start(&self) -> Result<Child, AnyError> {
        Ok(Command::new(std::env::current_exe()?)
            .args(["worker", self.scenario.title()])
            .arg(self.folder.path())
            .env("FENCELOCK_URL", &self.url) // not an argument: it may hold a password
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?)
    }
}

/// Freezes the whole process, including its watchdog, as a suspended virtual machine would.
fn freeze(worker: &Child, input: &mut ChildStdin) -> Result<(), AnyError> {
    set_paused(worker, true)?;
    thread::sleep(FREEZE_DURATION);
    set_paused(worker, false)?;
    Ok(writeln!(input)?)
}

#[cfg(unix)]
fn set_paused(worker: &Child, is_paused: bool) -> Result<(), AnyError> {
    // The shell's own `kill`, because small systems have no program of that name.
    let command = format!("kill -{} {}", if is_paused { "STOP" } else { "CONT" }, worker.id());
    Command::new("sh").arg("-c").arg(command).status()?;
    Ok(())
}

#[cfg(windows)]
fn set_paused(worker: &Child, is_paused: bool) -> Result<(), AnyError> {
    use std::os::windows::io::{AsHandle, BorrowedHandle};

    #[link(name = "ntdll")]
    unsafe extern "system" {
        safe fn NtSuspendProcess(process: BorrowedHandle<'_>) -> i32;
        safe fn NtResumeProcess(process: BorrowedHandle<'_>) -> i32;
    }
    let change = if is_paused { NtSuspendProcess } else { NtResumeProcess };
    if change(worker.as_handle()) < 0 { Err("can't pause a worker".into()) } else { Ok(()) }
}
