//! Opens connections to the servers of a deployment.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionAddr, RedisConnectionInfo};

use super::socket::Socket;
use super::tls::Tls;
use crate::backend::redis::deployment::Deployment;
use crate::backend::redis::error::RequestError;
use crate::config::passwords::Passwords;
use crate::config::settings::Settings;
use crate::error::Result;
use crate::runtime::resolver::Resolver;

/// The settings to connect to any server of a deployment.
#[derive(Clone)]
pub(crate) struct Connector {
    settings: Arc<RedisConnectionInfo>,
    passwords: Passwords,
    uses_password_file: bool,
    /// The connector to use instead if a server demands a login, because this one has none.
    pub(super) with_login: Option<Arc<Connector>>,
    tls: Option<Tls>,
    resolver: Resolver,
    /// The timeout for one connection, including its handshakes.
    timeout: Duration,
    retry_interval: Duration,
}

impl Connector {
    /// Creates the connector for the servers that store locks.
    pub(crate) fn new(deployment: &Deployment, client: &Settings) -> Result<Self> {
        Ok(Connector {
            settings: Arc::new(deployment.settings.clone()),
            passwords: deployment.passwords.clone(),
            uses_password_file: true,
            with_login: None,
            tls: Tls::from_deployment_if_enabled(deployment, &client.tls)?,
            resolver: client.resolver.clone(),
            timeout: client.connect_timeout,
            retry_interval: client.retry_interval(),
        })
    }

    /// Returns a copy of this connector with other credentials. If those have no password, the
    /// present login is only sent on demand, because a server without a password rejects it.
    pub(crate) fn with_credentials(&self, settings: RedisConnectionInfo) -> Self {
        let login = self.settings().set_db(0).set_protocol(settings.protocol());
        let with_login = (settings.password().is_none() && login.password().is_some())
            .then(|| Arc::new(Connector { settings: Arc::new(login), ..self.clone() }));
        Connector {
            settings: Arc::new(settings),
            uses_password_file: false,
            with_login,
            ..self.clone()
        }
    }

    /// Returns a copy of this connector whose timeout is at most `timeout`.
    pub(crate) fn with_max_timeout(&self, timeout: Duration) -> Self {
        Connector { timeout: timeout.min(self.timeout), ..self.clone() }
    }

    /// Returns the settings for a new connection, with the current password.
    pub(crate) fn settings(&self) -> RedisConnectionInfo {
        let settings = RedisConnectionInfo::clone(&self.settings);
        match self.passwords.read_file().filter(|_| self.uses_password_file) {
            Some(password) => settings.set_password(password),
            None => settings,
        }
    }

    pub(crate) fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) async fn open(&self, address: &ConnectionAddr) -> Result<Socket, RequestError> {
        // Give the TLS handshake a shorter timeout than the whole connect, so that the user sees
        // the more specific TLS error.
        let limit = self.timeout * 4 / 5;
        Socket::open(address, &self.resolver, self.tls.as_ref(), limit, self.retry_interval).await
    }
}
