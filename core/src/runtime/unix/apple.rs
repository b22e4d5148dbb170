//! The macOS clock and named pipes. They use nix, because rustix supports neither on macOS.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::time::ClockId;

pub(crate) use crate::runtime::polling_alarm::Alarm;

/// Reads a monotonic clock that keeps running while the machine is suspended.
pub(crate) fn nanos_since_boot() -> u64 {
    // Use the raw clock. Apple derives CLOCK_MONOTONIC from the wall clock, so it can jump
    // backwards.
    let now = ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW).now();
    Duration::from(now.expect("macOS has this clock since 10.12")).as_nanos() as u64
}

/// Returns an empty string, which means that the boot id is unknown.
#[cfg(feature = "file")]
pub(crate) fn boot_id() -> String {
    String::new()
}

/// Returns `None`, because macOS has no time namespaces.
#[cfg(feature = "file")]
pub(crate) fn time_namespace_offsets() -> Option<String> {
    None
}

/// Creates a named pipe in a directory.
#[cfg(feature = "file")]
pub(crate) fn make_pipe(
    directory: impl std::os::fd::AsFd,
    name: &str,
    mode: rustix::fs::Mode,
) -> io::Result<()> {
    // Build the full path for `mkfifo`, because `mkfifoat` requires macOS 13.
    let path = [rustix::fs::getpath(directory)?.as_bytes(), b"/", name.as_bytes()].concat();
    Ok(nix::unistd::mkfifo(&path[..], nix::sys::stat::Mode::from_bits_truncate(mode.bits()))?)
}

/// Does nothing, because macOS has no `TCP_USER_TIMEOUT`.
#[cfg(feature = "redis")]
pub(crate) fn set_tcp_user_timeout(
    _: &redis::io::tcp::socket2::Socket,
    _: Duration,
) -> io::Result<()> {
    Ok(())
}

/// A placeholder, because macOS has no `eventfd`. Without one, a thread in a blocking call can't
/// read its own replies, so the engine reads them.
pub(crate) enum WakeupFd {}

impl WakeupFd {
    pub(crate) fn new() -> Option<Self> {
        None
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        match *self {}
    }

    pub(crate) fn wake(&self) {
        match *self {}
    }

    pub(crate) fn reset(&self) {
        match *self {}
    }
}

/// A placeholder, because macOS has no `epoll`. Without it, event loops don't read their own
/// replies, and the engine does it for them.
pub(crate) enum Poller {}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        match *self {}
    }

    pub(crate) fn add(&self, _: &OwnedFd, _: u64) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn remove(&self, _: &OwnedFd) {
        match *self {}
    }

    pub(crate) fn ready_ids(&self) -> std::iter::Empty<u64> {
        match *self {}
    }
}
