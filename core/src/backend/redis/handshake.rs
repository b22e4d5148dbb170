//! The handshake: checks the server's version and the user's permissions when the client connects.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::{Value, from_redis_value};

use super::error::{RequestError, mentions_missing_permission};
use super::keys::slot;
use super::topology::cluster::NODE_REPLY_TIMEOUT;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route, scripts};
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::{Instant, with_timeout};

/// The oldest supported major version of Redis. Older servers replicate scripts verbatim, so a
/// script that writes can't call TIME. They also lack commands that the queue needs.
const MIN_MAJOR_VERSION: u32 = 5;

impl RedisInner {
    /// Connects, and checks the server's version and the user's permissions. In a cluster, this
    /// checks each primary. The caller must apply a timeout.
    pub(super) async fn handshake(&self) -> Result<()> {
        let cluster = match &self.route {
            Route::Single(manager) => {
                return self.check_server(manager, &self.prefix.permission_test_key()).await;
            }
            Route::Cluster(cluster) => cluster,
        };
        let primaries = retry_until_reply(|| cluster.primaries())
            .await
            .map_err(|error| self.server.translate_error(&error))?;
        let Some(test_keys) =
            primaries.iter().map(|(_, s)| self.prefix.permission_test_key_in_slot(*s)).collect()
        else {
            // The prefix puts all keys in one slot, so only the node of that slot needs a check.
            let permission_test_key = self.prefix.permission_test_key();
            let manager = cluster.manager_for_slot(slot(permission_test_key.as_bytes())).await;
            return self
                .check_server(
                    &manager.map_err(|error| self.server.translate_error(&error))?,
                    &permission_test_key,
                )
                .await;
        };
        let test_keys: Vec<String> = test_keys;
        let checks = primaries
            .iter()
            .zip(&test_keys)
            .map(|((manager, _), key)| self.check_server(manager, key));
        let mut checks: FuturesUnordered<_> = checks.collect();
        // One reachable node is enough, because a failover may soon replace an unavailable node.
        // Any other kind of error is permanent and fails the handshake.
        let (mut is_any_up, mut last_error, mut deadline) = (false, None, Instant::NEVER);
        while let Some(Some(result)) =
            with_timeout(Instant::now().until(deadline), checks.next()).await
        {
            match result {
                Ok(()) => (is_any_up, deadline) = (true, Instant::now().plus(NODE_REPLY_TIMEOUT)),
                Err(error) if error.kind() == ErrorKind::Unavailable => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }
        last_error.filter(|_| !is_any_up).map_or(Ok(()), Err)
    }

    async fn check_server(
        &self,
        manager: &ConnectionManager,
        permission_test_key: &str,
    ) -> Result<()> {
        let mut permissions = scripts::CHECK_PERMISSIONS.call(1);
        permissions.arg(permission_test_key).arg(self.prefix.channel(self.client));
        let mut commands = redis::pipe();
        commands.cmd("INFO").arg("server");
        commands.add_command(scripts::CHECK_PERMISSIONS.to_eval_with_source(&permissions));
        if self.replicas > 0 {
            commands.cmd("WAIT").arg(0).arg(1);
        }
        let replies = retry_until_reply(|| manager.send_all(&commands))
            .await
            .map_err(|error| self.server.translate_error(&error))?;
        let mut replies = replies.into_iter();
        let (Some(info), Some(permissions)) = (replies.next(), replies.next()) else {
            return Err(self.server.unexpected_reply_error("the handshake"));
        };
        match info {
            Ok(info) => self.check_version(info)?,
            // Skip the version check if the user may not run INFO. The check only serves to give a
            // clearer error on old servers.
            Err(error) if error.is_permission_denied() => {}
            Err(error) => return Err(self.server.translate_error(&error)),
        }
        self.check_permissions(permissions)?;
        match replies.next() {
            Some(Err(error)) => Err(self.server.translate_error(&error)),
            _ => Ok(()),
        }
    }

    fn check_version(&self, info: Value) -> Result<()> {
        let info: String = from_redis_value(info).unwrap_or_default();
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name));
        let unsupported = |what: String| {
            Err(Error::new(ErrorKind::Unsupported, format!("{} {what}", self.server)))
        };
        if field("redis_mode:").is_some_and(|mode| mode.trim() == "sentinel") {
            return unsupported("is a Sentinel, not a server that keeps data".to_owned());
        }
        let version = field("redis_version:").unwrap_or_default().trim();
        match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
            Some(major) if major < MIN_MAJOR_VERSION => {
                unsupported(format!("is version {version}; locks need 5.0 or later"))
            }
            _ => Ok(()),
        }
    }

    fn check_permissions(&self, reply: Result<Value, RequestError>) -> Result<()> {
        let rejected = reply.map_err(|error| self.server.translate_error(&error))?;
        let rejected: Vec<String> = from_redis_value(rejected)
            .map_err(|_| self.server.unexpected_reply_error("the handshake"))?;
        // Report only missing permissions. Other problems, such as a full or read-only server, may
        // clear up before the first acquire.
        let missing: Vec<&str> = rejected
            .iter()
            .map(String::as_str)
            .filter(|text| mentions_missing_permission(text))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::AuthFailed,
            format!(
                "{} denies this user permissions that locks need on keys and channels that begin with the prefix: {}",
                self.server,
                missing.join("; ")
            ),
        ))
    }
}

/// Retries a request while it times out, or while the sentinels disagree.
///
/// With Sentinel and Cluster, each attempt has a much shorter timeout than the whole handshake. A
/// retry can therefore reach another server if the first one hangs.
async fn retry_until_reply<T, F>(request: impl Fn() -> F) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, RequestError>>,
{
    loop {
        match request().await {
            Err(RequestError::TimedOut(_) | RequestError::SentinelsDisagree) => {}
            reply => return reply,
        }
    }
}
