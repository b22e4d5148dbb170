//! The parts for bindings that run in a process with threads.

pub(crate) mod callbacks;
pub mod clients;
pub mod exit;
pub mod handles;
pub mod log;
pub mod operation;
pub mod panic;
pub mod runtime;
#[cfg_attr(unix, path = "unix/mod.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

pub use clients::OpenClient;
pub use operation::{CancelToken, Output};
pub use runtime::Runtime;
pub use system::signals;
