//! ZooKeeper: a single server, an ensemble, and a proxy that knows the protocol.

mod ensemble;
mod proxy;
mod server;

pub use self::ensemble::ZooKeeperEnsemble;
pub use self::proxy::{Action, Frame, Op, ZooKeeperProxy};
pub use self::server::ZooKeeperServer;
