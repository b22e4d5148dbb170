//! The locking rules as pure logic, without I/O, clocks or tokio.

pub(crate) mod contact;
pub(crate) mod detached;
pub(crate) mod instant;
pub(crate) mod lease;
pub(crate) mod link;
pub(crate) mod local_queue;
pub(crate) mod loss;
pub(crate) mod messages;
pub(crate) mod owner;
pub(crate) mod replicas;
pub(crate) mod runs;
pub(crate) mod table;
pub(crate) mod timeouts;
pub(crate) mod timing;
pub(crate) mod turn;
pub(crate) mod waiter;
