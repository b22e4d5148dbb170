//! Ctrl-C and the command's processes on Windows.
//!
//! The command runs in a job object, together with all processes that it starts. Windows ends them
//! if fencelock dies. The console sends Ctrl-C to all of them, so fencelock forwards nothing.

use std::io;
use std::os::windows::io::{AsRawHandle, HandleOrNull, OwnedHandle};
use std::os::windows::process::CommandExt;
use std::process::{Command, ExitCode, ExitStatus};
use std::ptr::null;
use std::time::Duration;

use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};
use tokio::sync::oneshot;
use tokio::time::timeout;
use windows_sys::Win32::Foundation::{HANDLE, STATUS_CONTROL_C_EXIT};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject, TerminateJobObject,
};
use windows_sys::Win32::System::Threading::CREATE_SUSPENDED;

use crate::exit::{CliError, Exit, LOST};
use crate::output;
use crate::run::{ChildOutcome, spawn};

/// The time to wait for a terminated command. One that is left after that is stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

#[link(name = "ntdll")]
unsafe extern "system" {
    /// Resumes the threads of a process. std doesn't expose the thread of a new process.
    fn NtResumeProcess(process: HANDLE) -> i32;
}

/// An exit code beyond 255, such as that of a process that Ctrl-C has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Signal(i32);

/// The events of the console: Ctrl-C, Ctrl-Break and a closed window.
pub(crate) struct Signals(CtrlC, CtrlBreak, CtrlClose);

impl Signals {
    /// Starts to handle the events. They then no longer end this process.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Signals(ctrl_c()?, ctrl_break()?, ctrl_close()?))
    }

    /// Waits for the next event. Cancel-safe.
    pub(crate) async fn next_fatal(&mut self) -> Signal {
        tokio::select! {
            biased;
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
            _ = self.2.recv() => {}
        }
        Signal(STATUS_CONTROL_C_EXIT)
    }

    /// Returns an event that has already arrived.
    pub(crate) async fn arrived_fatal(&mut self) -> Option<Signal> {
        tokio::select! {
            biased;
            signal = self.next_fatal() => Some(signal),
            () = std::future::ready(()) => None,
        }
    }
}

/// The command and all processes that it started.
pub(crate) struct Child {
    job: OwnedHandle,
    status: oneshot::Receiver<io::Result<ExitStatus>>,
}

impl Child {
    /// Starts the command. It stays suspended until it is in the job, so nothing escapes.
    pub(crate) fn start(mut command: Command) -> Result<Self, CliError> {
        let failed = |error| CliError::system("the job object for the command", error);
        // SAFETY: null asks for the defaults. The result is null or a handle that nothing else owns.
        let job = unsafe { HandleOrNull::from_raw_handle(CreateJobObjectW(null(), null())) };
        let job = OwnedHandle::try_from(job).map_err(|_| failed(io::Error::last_os_error()))?;
        set_limits(&job, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE).map_err(failed)?;
        let mut process = spawn(command.creation_flags(CREATE_SUSPENDED))?;
        // SAFETY: both handles are open.
        let is_running = unsafe {
            AssignProcessToJobObject(job.as_raw_handle(), process.as_raw_handle()) != 0
                && NtResumeProcess(process.as_raw_handle()) >= 0
        };
        if !is_running {
            let error = io::Error::last_os_error();
            let _ = process.kill();
            return Err(failed(error));
        }
        let (sender, status) = oneshot::channel();
        let waiting = std::thread::Builder::new().spawn(move || sender.send(process.wait()));
        waiting.map_err(|error| CliError::system("waiting for the command", error))?;
        Ok(Child { job, status })
    }
}

fn set_limits(job: &OwnedHandle, flags: u32) -> io::Result<()> {
    let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
    limits.BasicLimitInformation.LimitFlags = flags;
    let (class, size) = (JobObjectExtendedLimitInformation, size_of_val(&limits) as u32);
    // SAFETY: the handle is open, and the class and the size describe `limits`.
    match unsafe {
        SetInformationJobObject(job.as_raw_handle(), class, (&raw const limits).cast(), size)
    } {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Waits until the command ends or `must_stop` returns.
pub(crate) async fn watch(
    child: &mut Child,
    must_stop: impl AsyncFn(),
    _: &mut Signals,
    _: Duration,
) -> Result<ChildOutcome, CliError> {
    let status = tokio::select! {
        biased;
        status = &mut child.status => status.unwrap_or_else(|error| Err(io::Error::other(error))),
        () = must_stop() => return Ok(ChildOutcome::MustStop),
    };
    let status = status.map_err(|error| CliError::system("waiting for the command", error))?;
    // As on Unix, processes that the command has left in the background continue.
    let _ = set_limits(&child.job, 0);
    Ok(ChildOutcome::Exited(status))
}

/// Terminates all processes at once. There is no grace time, because Windows has no TERM.
pub(crate) async fn stop(child: &mut Child, _: &mut Signals, _: Duration) -> Result<(), CliError> {
    // SAFETY: the handle is open.
    unsafe { TerminateJobObject(child.job.as_raw_handle(), LOST.into()) };
    if timeout(KILL_TIMEOUT, &mut child.status).await.is_err() {
        output::report("the command is still running; fencelock cannot stop it");
    }
    Ok(())
}

/// Returns the exit of fencelock that repeats the exit of its command.
pub(crate) fn exit_for(_: &Child, status: ExitStatus) -> Exit {
    let code = status.code().unwrap_or(-1);
    u8::try_from(code).map_or(Exit::Signal(Signal(code)), Exit::Code)
}

/// Ends this process with a code beyond 255.
pub(crate) fn exit_by(signal: Signal) -> ExitCode {
    std::process::exit(signal.0)
}
