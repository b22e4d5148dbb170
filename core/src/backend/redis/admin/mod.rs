//! Inspects, lists and force-releases locks, and judges the settings of the servers.

use std::sync::Arc;

use redis::Value;

use super::node::Node;
use super::router::Router;
use super::script::{self, Call};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::token::Token;

mod guarantees;
mod inspect;

impl Router {
    pub(super) async fn force_release(&self, name: &Name) -> Result<bool> {
        if self.context.runs.may_need_deadlines() {
            // This call matches no holder, but gives an evicted lock a value that can be released.
            self.run(&self.force_release_call(name, b"")).await?;
        }
        // Retry once, because the lock may change hands between the read and the release.
        for _ in 0..2 {
            let values = self.holder_values(name).await?;
            if values.is_empty() {
                return Ok(false);
            }
            let calls = Vec::from_iter(values.iter().map(|it| self.force_release_call(name, it)));
            let mut has_released = false;
            for reply in self.run_all(&calls).await {
                let reply = reply.map_err(|error| self.context.server.translate_error(&error))?;
                has_released |= self.has_released(reply.value)?;
            }
            if has_released {
                return Ok(true);
            }
        }
        Err(Error::unavailable(
            "the lock changed hands meanwhile; nothing was released, so inspect it and retry",
        ))
    }

    pub(super) async fn force_release_lease(&self, name: &Name, token: Token) -> Result<bool> {
        self.has_released(self.run(&self.force_release_call(name, b"").arg(token.get())).await?)
    }

    pub(super) fn force_release_call(&self, name: &Name, value: &[u8]) -> Call {
        let keys = self.context.prefix.keys(name);
        let tombstones = keys.tombstones();
        let call = script::FORCE_RELEASE.call(keys.common().into_iter().chain([tombstones]));
        call.arg(value).arg(&self.context.channel_prefix)
    }

    fn has_released(&self, reply: Value) -> Result<bool> {
        match reply {
            Value::Int(released) => Ok(released == 1),
            _ => Err(self.context.server.unexpected_reply_error("a forced release")),
        }
    }

    /// Returns the nodes that store locks, after asking a cluster for its layout. Nodes never
    /// redirect SCAN or INFO, so their replies wouldn't show a new shard or a failover.
    async fn current_primaries(&self) -> Result<Vec<(Arc<Node>, Option<u16>)>> {
        if let Some(cluster) = self.cluster() {
            cluster.try_refresh_layout(self.context.request_timeout / 2).await;
        }
        self.primaries().await.map_err(|error| self.context.server.translate_error(&error))
    }
}
