//! A primary with one replica.

use super::{FAST_REPLICATION, RedisServer, wait_for_replicas};
use crate::proxy::Proxy;

/// A primary and a replica behind an address that follows the primary, like a virtual IP.
///
/// Clients see a real failover, but the test needn't wait for sentinels or a cluster to decide.
pub struct RedisPair {
    /// The current primary.
    pub primary: RedisServer,
    /// The current replica.
    pub replica: RedisServer,
    virtual_ip: Proxy,
}

impl RedisPair {
    /// Starts both servers, and waits until they are in sync.
    pub fn start() -> Self {
        let primary = RedisServer::start_with(FAST_REPLICATION);
        let replica = RedisServer::start_with(FAST_REPLICATION);
        let pair = RedisPair { virtual_ip: Proxy::to(primary.port()), primary, replica };
        pair.attach_replica();
        pair
    }

    /// Returns the URL that follows the primary.
    pub fn url(&self) -> String {
        self.virtual_ip.redis_url()
    }

    /// Makes the replica follow the primary, and waits until it has all data.
    pub fn attach_replica(&self) {
        self.replica.query::<()>(&["REPLICAOF", "127.0.0.1", &self.primary.port().to_string()]);
        self.replica.wait_for_replication_info("master_link_status:up");
        wait_for_replicas(&mut self.primary.blocking_connection(), "in sync", 1);
    }

    /// Stops the replication. The replica keeps its data.
    pub fn detach_replica(&self) {
        self.replica.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
        self.primary.wait_for_replication_info("connected_slaves:0");
    }

    /// Kills the primary, and promotes the replica. The old primary restarts as a detached replica.
    pub fn fail_over(&mut self) {
        self.primary.kill();
        self.promote_replica();
        self.virtual_ip.close_connections();
        self.replica.restart();
    }

    /// Swaps the roles of the two servers. The old primary keeps its connections.
    pub fn switch_over(&mut self) {
        self.promote_replica();
        self.attach_replica();
    }

    fn promote_replica(&mut self) {
        self.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
        self.virtual_ip.redirect(self.replica.port());
        std::mem::swap(&mut self.primary, &mut self.replica);
    }
}
