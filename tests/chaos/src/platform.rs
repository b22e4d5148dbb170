//! All code that differs between operating systems.

pub(crate) use system::{die_with_parent, nanos_since_boot};

#[cfg(target_os = "linux")]
mod system {
    use rustix::process::{Signal, set_parent_process_death_signal};
    use rustix::time::{ClockId, clock_gettime};

    pub(crate) fn nanos_since_boot() -> u64 {
        let now = clock_gettime(ClockId::Boottime);
        now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
    }

    pub(crate) fn die_with_parent() {
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
    }
}

#[cfg(target_vendor = "apple")]
mod system {
    pub(crate) fn nanos_since_boot() -> u64 {
        let now = nix::time::ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW).now();
        std::time::Duration::from(now.expect("macOS has this clock")).as_nanos() as u64
    }

    /// Does nothing, because macOS has no such signal.
    pub(crate) fn die_with_parent() {}
}
