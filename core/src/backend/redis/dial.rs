//! Opens connections to the servers of a deployment.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisConnectionInfo};

use super::cluster::Cluster;
use super::fault::Fault;
use super::sentinel::Sentinels;
use super::socket::Socket;
use super::tls::Tls;

/// The settings to connect to any server of a deployment. Clones share them.
#[derive(Clone)]
pub(super) struct Dialer {
    shared: Arc<Shared>,
}

struct Shared {
    settings: RedisConnectionInfo,
    tls: Option<Tls>,
    limit: Duration,
}

impl Dialer {
    /// Creates a dialer. `limit` is the time for one connection, including its handshakes.
    pub(super) fn new(settings: RedisConnectionInfo, tls: Option<Tls>, limit: Duration) -> Self {
        Dialer { shared: Arc::new(Shared { settings, tls, limit }) }
    }

    /// Returns the same dialer, with at most this time for one connection.
    pub(super) fn within(&self, limit: Duration) -> Self {
        let Shared { settings, tls, .. } = &*self.shared;
        Dialer::new(settings.clone(), tls.clone(), limit.min(self.shared.limit))
    }

    pub(super) fn settings(&self) -> &RedisConnectionInfo {
        &self.shared.settings
    }

    pub(super) fn limit(&self) -> Duration {
        self.shared.limit
    }

    pub(super) async fn open(&self, address: &ConnectionAddr) -> Result<Socket, Fault> {
        // The handshake gets less than the whole limit, so that its own error comes first.
        let handshake = self.shared.limit * 4 / 5;
        Socket::open(address, self.shared.tls.as_ref(), handshake).await
    }
}

/// The server to connect to. Each new connection looks it up again.
#[derive(Clone)]
pub(super) enum Endpoint {
    Fixed(ConnectionAddr),
    /// The primary that the sentinels name.
    Primary(Arc<Sentinels>),
    /// A node of the cluster, a different one each time. All nodes receive a published message.
    AnyNode(Arc<Cluster>),
}

impl Endpoint {
    pub(super) async fn address(&self) -> Result<ConnectionAddr, Fault> {
        match self {
            Endpoint::Fixed(address) => Ok(address.clone()),
            Endpoint::Primary(sentinels) => sentinels.primary().await,
            Endpoint::AnyNode(cluster) => Ok(cluster.next_node()),
        }
    }

    /// Waits until another server has taken the place of the one at this address.
    pub(super) async fn replaced(&self, address: &ConnectionAddr) {
        match self {
            Endpoint::Primary(sentinels) => sentinels.replaced(address).await,
            Endpoint::Fixed(_) | Endpoint::AnyNode(_) => std::future::pending().await,
        }
    }
}
