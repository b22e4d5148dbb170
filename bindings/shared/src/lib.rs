//! The parts that all bindings share: operations and the ways to wait for them, the runtime, open
//! clients, handles, error codes, panics, arguments, logging, and the model of lock info.
//!
//! A binding translates types, errors and cancellation. The core makes all decisions about locks.

pub mod arguments;
pub mod codes;
pub mod model;
pub mod subscriber;

// The other modules need threads, which WebAssembly doesn't have.
#[cfg(not(target_family = "wasm"))]
mod native;
#[cfg(not(target_family = "wasm"))]
pub use native::*;

/// Turns the result of a `try_acquire` into that of the bindings, where a taken lock isn't an error.
///
/// # Errors
///
/// All errors of the attempt except `Timeout`.
pub fn unless_taken<T>(tried: fencelock::Result<T>) -> fencelock::Result<Option<T>> {
    match tried {
        Err(error) if error.kind() == fencelock::ErrorKind::Timeout => Ok(None),
        tried => tried.map(Some),
    }
}
