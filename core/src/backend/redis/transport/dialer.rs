//! Opens connections to the servers of a deployment.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisConnectionInfo};

use super::socket::Socket;
use super::tls::Tls;
use crate::backend::redis::error::Fault;

/// The settings to connect to any server of a deployment. Clones share them.
#[derive(Clone)]
pub(crate) struct Dialer {
    shared: Arc<Shared>,
}

struct Shared {
    settings: RedisConnectionInfo,
    tls: Option<Tls>,
    limit: Duration,
}

impl Dialer {
    /// Creates a dialer. `limit` is the time for one connection, including its handshakes.
    pub(crate) fn new(settings: RedisConnectionInfo, tls: Option<Tls>, limit: Duration) -> Self {
        Dialer { shared: Arc::new(Shared { settings, tls, limit }) }
    }

    /// Returns the same dialer, with at most this time for one connection.
    pub(crate) fn within(&self, limit: Duration) -> Self {
        let Shared { settings, tls, .. } = &*self.shared;
        Dialer::new(settings.clone(), tls.clone(), limit.min(self.shared.limit))
    }

    pub(crate) fn settings(&self) -> &RedisConnectionInfo {
        &self.shared.settings
    }

    pub(crate) fn limit(&self) -> Duration {
        self.shared.limit
    }

    pub(crate) async fn open(&self, address: &ConnectionAddr) -> Result<Socket, Fault> {
        // The handshake gets less than the whole limit, so that its own error comes first.
        let handshake = self.shared.limit * 4 / 5;
        Socket::open(address, self.shared.tls.as_ref(), handshake).await
    }
}
