//! Connects to the primary that the sentinels name, and checks that it still has that role.

use std::pin::pin;

use futures_util::future::join;
use redis::ConnectionAddr;

use super::{CONFIRMATION_TIMEOUT, PRIMARY_CACHE_TTL, Sentinels};
use crate::backend::redis::error::RequestError;
use crate::backend::redis::link::connection::Connection;
use crate::backend::redis::link::connector::Connector;
use crate::backend::redis::script::replies::is_not_primary;
use crate::protocol::link::SENTINEL_OUTAGE_TIMEOUT;
use crate::protocol::replicas::Backing;
use crate::runtime::clock::{Instant, sleep, with_timeout};

impl Sentinels {
    /// Returns a connection to the primary, and the number of its replicas.
    pub(crate) async fn open_primary(
        &self,
        connector: &Connector,
    ) -> Result<(Connection, usize), RequestError> {
        let address = self.primary().await?;
        let opening = Box::pin(async {
            let connection = Connection::open(address.clone(), connector).await?;
            let replicas = count_replicas(&connection).await?;
            Ok((connection, replicas))
        });
        // A silent old primary must not hide its successor for a whole connect timeout.
        tokio::select! {
            biased;
            opened = opening => opened,
            error = self.poll_until_replaced(&address) => Err(error),
        }
    }

    /// Returns true if the sentinels still name the server of this connection as the primary.
    ///
    /// If the sentinels don't reply or disagree, this asks the server instead. It counts as the
    /// primary only if it still has all its `replicas`, because a failover would have promoted one of
    /// them. While the server doesn't reply either, this keeps asking the sentinels.
    pub(crate) async fn is_primary(&self, connection: &Connection, replicas: usize) -> bool {
        let (address, deadline) =
            (connection.address(), Instant::now().plus(SENTINEL_OUTAGE_TIMEOUT));
        let mut count = pin!(count_replicas(connection));
        while Instant::now() < deadline {
            if let Ok(primary) = self.confirm_primary().await {
                return primary == *address;
            }
            if let Some(count) = with_timeout(PRIMARY_CACHE_TTL, count.as_mut()).await {
                return count.is_ok_and(|it| it >= replicas.max(1)) && !self.has_replaced(address);
            }
        }
        false
    }

    /// Returns true if sentinels reply, and their primary is being replaced or fails the `opening` of
    /// a connection. A brand new primary counts too, because pending requests still have to reach it.
    pub(crate) async fn is_failing_over<T>(
        &self,
        opening: impl Future<Output = Result<T, RequestError>>,
    ) -> bool {
        let (started, limit) = (Instant::now(), CONFIRMATION_TIMEOUT);
        match join(self.primary_within(limit), with_timeout(limit, opening)).await {
            (Ok(primary), Some(Ok(_))) => {
                let is_new = self.state.lock().replaced_at >= Some(started.minus(limit));
                is_new || self.opinion(&primary, started).0.backing == Backing::Failover
            }
            (Ok(_) | Err(RequestError::SentinelsDisagree(_)), _) => true,
            (Err(_), _) => false,
        }
    }

    /// Queries the sentinels until they name another server, and returns the error for that case.
    async fn poll_until_replaced(&self, primary: &ConnectionAddr) -> RequestError {
        loop {
            sleep(PRIMARY_CACHE_TTL / 2).await;
            if self.primary().await.is_ok_and(|named| named != *primary) {
                return RequestError::replaced_primary();
            }
        }
    }
}

/// Returns the server's replica count, or fails if the server isn't a primary. During a
/// failover, the sentinels may report a server that is no longer, or not yet, the primary.
async fn count_replicas(connection: &Connection) -> Result<usize, RequestError> {
    let role = connection.send(&redis::cmd("ROLE")).await?;
    if is_not_primary(&role) {
        return Err(RequestError::Sentinel {
            is_auth_failure: false,
            text: "the server that the sentinels name is not the primary (yet)".into(),
        });
    }
    // The user may lack permission for ROLE. A replica is then detected when it rejects the
    // first write.
    let replicas = role.as_sequence().and_then(|fields| fields.get(2)?.as_sequence());
    Ok(replicas.map_or(0, <[_]>::len))
}
