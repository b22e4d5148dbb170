//! The clock and named pipes of macOS. rustix lacks both, so they come from nix.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::time::ClockId;

pub(crate) use super::polling_alarm::Alarm;

/// Reads a clock that never steps back, and that counts while the machine is suspended.
pub(crate) fn nanos_since_boot() -> u64 {
    // Apple derives CLOCK_MONOTONIC from the wall clock, so that clock can step back.
    let now = ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW).now();
    Duration::from(now.expect("macOS has this clock since 10.12")).as_nanos() as u64
}

/// Returns an empty text, which stands for an unknown boot.
#[cfg(feature = "file")]
pub(crate) fn boot_id() -> String {
    String::new()
}

/// Returns an empty text, because macOS has no time namespaces.
#[cfg(feature = "file")]
pub(crate) fn time_namespace_offsets() -> String {
    String::new()
}

/// Creates a named pipe in a directory.
#[cfg(feature = "file")]
pub(crate) fn make_pipe(
    directory: impl std::os::fd::AsFd,
    name: &str,
    mode: rustix::fs::Mode,
) -> io::Result<()> {
    // `mkfifoat` would need macOS 13.
    let path = [rustix::fs::getpath(directory)?.as_bytes(), b"/", name.as_bytes()].concat();
    Ok(nix::unistd::mkfifo(&path[..], nix::sys::stat::Mode::from_bits_truncate(mode.bits()))?)
}

/// Does nothing, because macOS lacks the option.
#[cfg(feature = "redis")]
pub(crate) fn set_tcp_user_timeout(
    _: &redis::io::tcp::socket2::Socket,
    _: Duration,
) -> io::Result<()> {
    Ok(())
}

/// A placeholder, because macOS lacks `eventfd`. So the engine reads the replies for blocked
/// threads.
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

/// A placeholder, because macOS lacks `epoll`. So the engine reads the replies for event loops.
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

    pub(crate) fn ready(&self) -> std::iter::Empty<u64> {
        match *self {}
    }
}
