//! fencelock for C. `header/` generates `include/fencelock.h` from this crate, comments included.
//! The crate translates types, errors and cancellation between C and the core.
//!
//! C never holds an address. Each opaque pointer is a handle (`fencelock_shared::handles`) in the
//! form of a pointer, so a wrong pointer gives an error and not a crash.
//!
//! A function with a result is `#[must_use]`, which becomes `[[nodiscard]]`. Closing a client and
//! cancelling are the exceptions, because they only fail for an invalid object or after a fork.
//!
//! A callback never runs on the engine's thread, because a slow callback would stop all renewals.
//! The library is never unloaded, because its threads would lose their code.

// The names follow the conventions of C.
#![allow(non_camel_case_types)]
// The comment of each function states the caller's duties, for readers of C. The rules about memory
// are the same everywhere, so they are in `header/preamble.h`.
#![allow(clippy::missing_safety_doc)]

mod call;
pub mod client;
pub mod errors;
mod exit;
pub mod info;
pub mod json;
pub mod lease;
pub mod lock;
pub mod log;
#[cfg(unix)]
mod loss_pipe;
pub mod operation;
pub mod options;
mod pointer;
mod text;
pub mod version;

#[cfg(debug_assertions)]
pub mod test_hooks;
