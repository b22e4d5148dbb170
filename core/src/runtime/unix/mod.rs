//! Linux and macOS. Their two modules export the same items.

pub(crate) mod blocked;
pub(crate) mod event_loop;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub(crate) use linux::*;

#[cfg(target_vendor = "apple")]
mod apple;
pub(crate) use std::process::id as process_id;

#[cfg(target_vendor = "apple")]
pub(crate) use apple::*;
pub(super) use blocked::block_on;
pub use event_loop::EventLoop;

pub(crate) const DEFAULT_HOST: Option<super::host::HostRef> = None;

/// Returns the name of this machine.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
