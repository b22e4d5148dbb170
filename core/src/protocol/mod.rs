//! The rules of locking, as functions of their arguments: no I/O, no clock and no tokio.

pub(crate) mod instant;
pub(crate) mod messages;
pub(crate) mod owner;
pub mod sql;
pub(crate) mod table;
pub(crate) mod timing;
pub(crate) mod waiter;
