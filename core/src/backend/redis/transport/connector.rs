//! Opens connections to the servers of a deployment.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisConnectionInfo};

use super::socket::Socket;
use super::tls::Tls;
use crate::backend::redis::error::RequestError;
use crate::config::passwords::Passwords;

/// The settings to connect to any server of a deployment. Clones share them.
#[derive(Clone)]
pub(crate) struct Connector {
    inner: Arc<ConnectorSettings>,
}

struct ConnectorSettings {
    settings: RedisConnectionInfo,
    passwords: Passwords,
    tls: Option<Tls>,
    timeout: Duration,
}

impl Connector {
    /// Creates a connector. `timeout` is the timeout for one connection, including its handshakes.
    pub(crate) fn new(
        settings: RedisConnectionInfo,
        passwords: Passwords,
        tls: Option<Tls>,
        timeout: Duration,
    ) -> Self {
        Connector { inner: Arc::new(ConnectorSettings { settings, passwords, tls, timeout }) }
    }

    /// Returns a copy of this connector whose timeout is at most `timeout`.
    pub(crate) fn with_max_timeout(&self, timeout: Duration) -> Self {
        let ConnectorSettings { settings, passwords, tls, .. } = &*self.inner;
        Connector::new(
            settings.clone(),
            passwords.clone(),
            tls.clone(),
            timeout.min(self.inner.timeout),
        )
    }

    pub(crate) fn settings(&self) -> &RedisConnectionInfo {
        &self.inner.settings
    }

    pub(crate) fn passwords(&self) -> &Passwords {
        &self.inner.passwords
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.inner.timeout
    }

    pub(crate) async fn open(&self, address: &ConnectionAddr) -> Result<Socket, RequestError> {
        // Give the TLS handshake a shorter timeout than the whole connect, so that the user sees
        // the more specific TLS error.
        let handshake = self.inner.timeout * 4 / 5;
        Socket::open(address, self.inner.tls.as_ref(), handshake).await
    }
}
