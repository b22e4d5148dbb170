//! Connections to Redis: sockets, TLS, direct reads and reconnecting. They know no sentinel and no run.

pub(super) mod connection;
pub(super) mod connector;
pub(super) mod listener;
pub(super) mod reconnect;
mod reply_limits;
mod socket;
#[cfg(not(target_family = "wasm"))]
mod tcp;
#[cfg_attr(target_family = "wasm", path = "host_tls.rs")]
mod tls;
#[cfg(not(target_family = "wasm"))]
mod verifier;

#[cfg(not(unix))]
mod portable;
#[cfg(unix)]
mod unix;
#[cfg(not(unix))]
use portable as system;
#[cfg(unix)]
use unix as system;
