//! Connections to Redis: sockets, TLS, reconnecting, script calls and the subscription.

mod connection;
pub(super) mod connector;
pub(super) mod manager;
mod reply_limits;
pub(super) mod script_runner;
mod socket;
pub(super) mod subscription;
pub(super) mod tls;
mod unix;
