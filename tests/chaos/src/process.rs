//! Signals to processes, and their use of memory and processor time.

use std::fs;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Sends a signal to a process that this program started.
pub(crate) fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(pid as i32).context("no process")?;
    Ok(kill_process(pid, signal)?)
}

/// Stops a child with SIGSTOP, and waits until it has stopped. On a busy machine, that can take a
/// while.
pub(crate) fn freeze(pid: u32) -> Result<()> {
    signal(pid, Signal::STOP)?;
    // `EXITED` avoids an endless wait for a child that dies. `NOWAIT` leaves the dead child to its
    // owner.
    let change = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    let pid = Pid::from_raw(pid as i32).context("no process")?;
    waitid(WaitId::Pid(pid), change)?;
    Ok(())
}

/// Returns the resident memory of this process, in bytes.
pub fn resident_bytes() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}

/// Returns the processor time that a process has used, in seconds.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name (field 2) is in parentheses and may contain anything.
    let fields: Vec<_> = stat.rsplit(')').next().unwrap_or("").split_whitespace().collect();
    let ticks = |i: usize| -> Result<f64> { Ok(fields.get(i).context("short stat")?.parse()?) };
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    Ok((ticks(11)? + ticks(12)?) / per_second)
}
