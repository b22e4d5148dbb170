//! The clock and the name of a Windows machine.

pub(crate) use std::process::id as process_id;
use std::sync::OnceLock;

use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};

pub(crate) use super::polling_alarm::Alarm;
pub use super::portable::EventLoop;
pub(super) use super::portable::block_on;

pub(crate) const DEFAULT_HOST: Option<super::host::HostRef> = None;

/// Reads a monotonic clock that keeps running while the machine sleeps. All processes share it.
///
/// `std::time::Instant` reads the same counter, but hides its value.
#[allow(unsafe_code)]
pub(crate) fn nanos_since_boot() -> u64 {
    static FREQUENCY: OnceLock<i64> = OnceLock::new();
    let read = |query: unsafe extern "system" fn(*mut i64) -> i32| {
        let mut value = 0;
        // SAFETY: both functions only write `value`. Since Windows XP, they can't fail.
        unsafe { query(&raw mut value) };
        value
    };
    let frequency = *FREQUENCY.get_or_init(|| read(QueryPerformanceFrequency));
    (read(QueryPerformanceCounter) as u128 * 1_000_000_000 / frequency as u128) as u64
}

/// Returns the name of this machine.
pub(crate) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "unknown".to_owned())
}

/// Returns an empty string, which means that the boot id is unknown.
#[cfg(feature = "file")]
pub(crate) fn boot_id() -> String {
    String::new()
}

/// Returns `None`, because Windows has no time namespaces.
#[cfg(feature = "file")]
pub(crate) fn time_namespace_offsets() -> Option<String> {
    None
}

/// Does nothing, because Windows has no `TCP_USER_TIMEOUT`.
#[cfg(feature = "redis")]
pub(crate) fn set_tcp_user_timeout(
    _: &redis::io::tcp::socket2::Socket,
    _: std::time::Duration,
) -> std::io::Result<()> {
    Ok(())
}
