//! The clock, timers, tasks, randomness, lookups, threads and forks of this process.
//!
//! Each platform has a module. `system` is that of this build, and all export the same items.

pub(crate) mod clock;
pub mod engine;
pub(crate) mod exit;
pub(crate) mod fork;
#[cfg_attr(not(feature = "host"), allow(unreachable_pub))]
pub mod host;
#[cfg(any(not(target_os = "linux"), test))]
mod polling_alarm;
#[cfg(not(unix))]
mod portable;
pub(crate) mod random;
pub(crate) mod resolver;
pub(crate) mod task;

#[cfg(unix)]
pub(crate) mod unix;
#[cfg(target_os = "wasi")]
pub(crate) mod wasm;
#[cfg(windows)]
pub(crate) mod windows;

#[cfg(unix)]
pub(crate) use unix as system;
#[cfg(target_os = "wasi")]
pub(crate) use wasm as system;
#[cfg(windows)]
pub(crate) use windows as system;

#[cfg(not(any(target_os = "linux", target_vendor = "apple", windows, target_env = "p2")))]
compile_error!("fencelock supports only Linux, macOS, Windows and wasm32-wasip2");
