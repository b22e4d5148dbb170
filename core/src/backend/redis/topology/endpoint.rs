//! The server that a new connection goes to.

use std::sync::Arc;

use redis::ConnectionAddr;

use super::cluster::Cluster;
use super::sentinel::Sentinels;
use crate::backend::redis::error::RequestError;

/// The server to connect to. Each new connection resolves its address again.
#[derive(Clone)]
pub(crate) enum Endpoint {
    Fixed(ConnectionAddr),
    /// The current primary, as reported by the sentinels.
    Primary(Arc<Sentinels>),
    /// Any cluster node, chosen round-robin. This suits subscriptions, because a cluster broadcasts
    /// published messages to all nodes.
    AnyNode(Arc<Cluster>),
}

impl Endpoint {
    pub(crate) async fn address(&self) -> Result<ConnectionAddr, RequestError> {
        match self {
            Endpoint::Fixed(address) => Ok(address.clone()),
            Endpoint::Primary(sentinels) => sentinels.primary().await,
            Endpoint::AnyNode(cluster) => Ok(cluster.next_node()),
        }
    }

    /// Waits until a failover has replaced the server at this address.
    pub(crate) async fn wait_until_replaced(&self, address: &ConnectionAddr) {
        match self {
            Endpoint::Primary(sentinels) => sentinels.wait_until_replaced(address).await,
            Endpoint::Fixed(_) | Endpoint::AnyNode(_) => std::future::pending().await,
        }
    }
}
