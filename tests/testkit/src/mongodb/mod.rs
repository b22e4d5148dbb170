//! MongoDB: a single server and a replica set.

mod replica_set;
mod server;

pub use self::replica_set::MongoReplicaSet;
pub use self::server::MongoServer;

/// The user with all permissions, on servers that require authentication.
pub const USER: &str = "root";
/// The password of [`USER`].
pub const PASSWORD: &str = "sesame";
