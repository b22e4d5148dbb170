//! Direct reads: callers read their own replies from the socket, which saves a thread switch.

pub(super) mod direct;
mod readers;
pub(super) mod shared_socket;
