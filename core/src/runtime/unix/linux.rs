//! The Linux implementations of the clock, the alarm and the poller.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use rustix::time::{ClockId, clock_gettime};

use crate::runtime::clock::Instant;

/// Reads a monotonic clock that keeps running while the machine is suspended.
pub(crate) fn nanos_since_boot() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Returns the kernel's boot id, or an empty string if it can't be read.
#[cfg(feature = "file")]
pub(crate) fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Returns the clock offsets of this process, in the format of time_namespaces(7).
///
/// The string is empty if the kernel has no time namespaces. Returns `None` if they are unknown.
#[cfg(feature = "file")]
pub(crate) fn time_namespace_offsets() -> Option<String> {
    let namespace = |name| std::fs::read_link(format!("/proc/self/ns/{name}")).ok();
    // `timens_offsets` describes the namespace for child processes. It applies to this process only
    // if both namespaces are the same.
    if namespace("time") != namespace("time_for_children") {
        return None;
    }
    match std::fs::read_to_string("/proc/self/timens_offsets") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            std::fs::exists("/proc/self/stat").ok()?.then(String::new)
        }
        offsets => offsets.ok(),
    }
}

/// Creates a named pipe in a directory.
#[cfg(feature = "file")]
pub(crate) fn make_pipe(
    directory: impl AsFd,
    name: &str,
    mode: rustix::fs::Mode,
) -> io::Result<()> {
    Ok(rustix::fs::mknodat(directory, name, rustix::fs::FileType::Fifo, mode, 0)?)
}

/// Limits the time that sent bytes may stay unacknowledged.
#[cfg(feature = "redis")]
pub(crate) fn set_tcp_user_timeout(
    socket: &redis::io::tcp::socket2::Socket,
    timeout: std::time::Duration,
) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Wakes one task at an [`Instant`], counting any time that the machine spends suspended.
///
/// tokio's timers don't advance during a suspend, so they would report a lost lease too late.
pub(crate) struct Alarm {
    timer: tokio::io::unix::AsyncFd<OwnedFd>,
    armed_for: Instant,
}

impl Alarm {
    /// Creates an alarm. Call it inside a tokio runtime with I/O enabled.
    pub(crate) fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // `AsyncFd::new` is deprecated because some types can swap their descriptor after
        // registration. `OwnedFd` can't, and the replacement needs unsafe code, which this crate
        // forbids.
        #[expect(deprecated)]
        let timer = tokio::io::unix::AsyncFd::new(fd)?;
        Ok(Alarm { timer, armed_for: Instant::NEVER })
    }

    /// Waits until `when`, or forever if it is [`Instant::NEVER`]. Cancel-safe.
    pub(crate) async fn sleep_until(&mut self, when: Instant) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, timerfd_settime};
        if self.armed_for != when {
            let nanos = if when == Instant::NEVER { 0 } else { when.as_nanos().max(1) };
            let value = Timespec {
                tv_sec: (nanos / 1_000_000_000) as i64,
                tv_nsec: (nanos % 1_000_000_000) as i64,
            };
            let no_repeat = Timespec { tv_sec: 0, tv_nsec: 0 };
            let spec = Itimerspec { it_interval: no_repeat, it_value: value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec)?;
            self.armed_for = when;
        }
        while Instant::now() < when {
            let mut ready = self.timer.readable().await?;
            let mut expirations = [0; 8];
            if rustix::io::read(&self.timer, &mut expirations).is_err() {
                ready.clear_ready();
            }
        }
        Ok(())
    }
}

/// An `eventfd` that wakes a thread that is blocked in `poll(2)`.
pub(crate) struct WakeupFd(OwnedFd);

impl WakeupFd {
    pub(crate) fn new() -> Option<Self> {
        eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC).ok().map(WakeupFd)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    pub(crate) fn wake(&self) {
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    pub(crate) fn reset(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

/// The maximum number of events per call to [`Poller::ready_ids`]. The next call returns the rest.
const MAX_EVENTS: usize = 16;

/// An `epoll` instance. Its descriptor is readable when any registered socket is.
pub(crate) struct Poller(OwnedFd);

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Poller(epoll::create(epoll::CreateFlags::CLOEXEC)?))
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    pub(crate) fn add(&self, socket: &OwnedFd, id: u64) -> io::Result<()> {
        let id = epoll::EventData::new_u64(id);
        Ok(epoll::add(&self.0, socket, id, epoll::EventFlags::IN)?)
    }

    pub(crate) fn remove(&self, socket: &OwnedFd) {
        let _ = epoll::delete(&self.0, socket);
    }

    /// Returns the ids of the readable sources. Doesn't wait.
    pub(crate) fn ready_ids(&self) -> impl Iterator<Item = u64> + use<> {
        let mut buffer = [MaybeUninit::<epoll::Event>::uninit(); MAX_EVENTS];
        let mut ids = [0; MAX_EVENTS];
        let mut count = 0;
        if let Ok((events, _)) = epoll::wait(&self.0, &mut buffer, Some(&Timespec::default())) {
            for event in events.iter() {
                ids[count] = event.data.u64();
                count += 1;
            }
        }
        ids.into_iter().take(count)
    }
}
