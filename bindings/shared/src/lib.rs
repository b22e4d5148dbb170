//! The parts that all bindings share: operations and the ways to wait for them, the runtime, open
//! clients, handles, error codes, panics, durations, logging, and the model of lock info.
//!
//! A binding translates types, errors and cancellation. The core makes all decisions about locks.

pub mod clients;
pub mod codes;
pub mod duration;
pub mod exit;
pub mod handles;
pub mod log;
pub mod model;
pub mod operation;
pub mod panic;
pub mod runtime;
pub mod signals;

pub use clients::OpenClient;
pub use operation::{CancelToken, Output};
pub use runtime::Runtime;
