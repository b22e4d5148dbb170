//! Platform-specific code. The Linux and macOS modules export the same items.

pub(crate) mod blocked;
pub(crate) mod event_loop;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub(crate) use linux::*;

#[cfg(target_vendor = "apple")]
mod apple;
#[cfg(target_vendor = "apple")]
pub(crate) use apple::*;

#[cfg(any(target_vendor = "apple", test))]
mod polling_alarm;

#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
compile_error!("fencelock supports only Linux and macOS");

/// Returns the name of this machine.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
