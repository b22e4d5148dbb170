//! Opens connections to the servers of a deployment.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisConnectionInfo};

use super::socket::Socket;
use super::tls::Tls;
use crate::backend::redis::error::RequestError;

/// The settings to connect to any server of a deployment. Clones share them.
#[derive(Clone)]
pub(crate) struct Connector {
    inner: Arc<ConnectorSettings>,
}

struct ConnectorSettings {
    settings: RedisConnectionInfo,
    tls: Option<Tls>,
    limit: Duration,
}

impl Connector {
    /// Creates a connector. `limit` is the timeout for one connection, including its handshakes.
    pub(crate) fn new(settings: RedisConnectionInfo, tls: Option<Tls>, limit: Duration) -> Self {
        Connector { inner: Arc::new(ConnectorSettings { settings, tls, limit }) }
    }

    /// Returns a copy of this connector whose timeout is at most `limit`.
    pub(crate) fn with_max_timeout(&self, limit: Duration) -> Self {
        let ConnectorSettings { settings, tls, .. } = &*self.inner;
        Connector::new(settings.clone(), tls.clone(), limit.min(self.inner.limit))
    }

    pub(crate) fn settings(&self) -> &RedisConnectionInfo {
        &self.inner.settings
    }

    pub(crate) fn limit(&self) -> Duration {
        self.inner.limit
    }

    pub(crate) async fn open(&self, address: &ConnectionAddr) -> Result<Socket, RequestError> {
        // The TLS handshake times out first, because its error is more specific.
        let handshake = self.inner.limit * 4 / 5;
        Socket::open(address, self.inner.tls.as_ref(), handshake).await
    }
}
