//! Linux.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use rustix::time::{ClockId, clock_gettime};

use crate::runtime::clock::Instant;

/// Reads a clock that never steps back, and that counts while the machine is suspended.
pub(crate) fn nanos_since_boot() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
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
    limit: std::time::Duration,
) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

/// Wakes one task at an [`Instant`], even if the machine was suspended meanwhile.
///
/// tokio's own timers stand still during that time, so a lost lease would be reported too late.
pub(crate) struct Alarm {
    timer: tokio::io::unix::AsyncFd<OwnedFd>,
    armed: Instant,
}

impl Alarm {
    /// Creates an alarm. Call it inside a tokio runtime with I/O enabled.
    pub(crate) fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // The call is deprecated for types whose descriptor can change under the reactor. An
        // OwnedFd can't change, and the replacement needs unsafe code, which this crate forbids.
        #[expect(deprecated)]
        let timer = tokio::io::unix::AsyncFd::new(fd)?;
        Ok(Alarm { timer, armed: Instant::NEVER })
    }

    /// Waits until `when`; [`Instant::NEVER`] never comes. Cancel-safe.
    pub(crate) async fn until(&mut self, when: Instant) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, timerfd_settime};
        if self.armed != when {
            let nanos = if when == Instant::NEVER { 0 } else { when.as_nanos().max(1) };
            let value = Timespec {
                tv_sec: (nanos / 1_000_000_000) as i64,
                tv_nsec: (nanos % 1_000_000_000) as i64,
            };
            let once = Timespec { tv_sec: 0, tv_nsec: 0 };
            let spec = Itimerspec { it_interval: once, it_value: value };
            timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec)?;
            self.armed = when;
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

/// A descriptor that another thread can make readable.
pub(crate) struct Bell(OwnedFd);

impl Bell {
    pub(crate) fn new() -> Option<Self> {
        eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC).ok().map(Bell)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    pub(crate) fn ring(&self) {
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    pub(crate) fn silence(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

/// The maximum number of sources in one turn. The others follow in the next one.
const AT_ONCE: usize = 16;

/// A descriptor that is readable when one of its sockets is.
pub(crate) struct Poller(OwnedFd);

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Poller(epoll::create(epoll::CreateFlags::CLOEXEC)?))
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    pub(crate) fn add(&self, socket: &OwnedFd, number: u64) -> io::Result<()> {
        let number = epoll::EventData::new_u64(number);
        Ok(epoll::add(&self.0, socket, number, epoll::EventFlags::IN)?)
    }

    pub(crate) fn remove(&self, socket: &OwnedFd) {
        let _ = epoll::delete(&self.0, socket);
    }

    /// Returns the numbers of the readable sources. Doesn't wait.
    pub(crate) fn ready(&self) -> impl Iterator<Item = u64> + use<> {
        let mut room = [MaybeUninit::<epoll::Event>::uninit(); AT_ONCE];
        let mut numbers = [0; AT_ONCE];
        let mut count = 0;
        if let Ok((events, _)) = epoll::wait(&self.0, &mut room, Some(&Timespec::default())) {
            for event in events.iter() {
                numbers[count] = event.data.u64();
                count += 1;
            }
        }
        numbers.into_iter().take(count)
    }
}
