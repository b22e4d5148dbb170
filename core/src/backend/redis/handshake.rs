//! The handshake: finds out what the server and the user lack when the client connects.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::{Cmd, Value, cmd, from_redis_value};

use super::error::{RequestError, mentions_missing_command, mentions_missing_permission};
use super::guarantees::ServerInfo;
use super::keys::slot;
use super::runs::{Answer, Primary};
use super::topology::cluster::NODE_REPLY_TIMEOUT;
use super::transport::manager::ConnectionManager;
use super::{RedisInner, Route, scripts};
use crate::config::replicas::Replicas;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::{Instant, with_timeout};

/// The oldest supported major version of Redis. Older servers replicate scripts verbatim, so a
/// script that writes can't call TIME. They also lack commands that the queue needs.
const MIN_MAJOR_VERSION: u32 = 5;

impl RedisInner {
    /// Connects, and checks the server's version and the user's permissions. In a cluster, this
    /// checks each primary. The caller must apply a timeout.
    pub(super) async fn handshake(&self) -> Result<()> {
        if let Route::Single(manager) = &self.route {
            let checked = self.check_server(manager, None).await;
            // The URL is right if its sentinels name a primary, even a dead one.
            let is_named = manager.has_named_primary();
            return checked.map_err(|it| if is_named { it.mark_failover() } else { it });
        }
        let primaries = retry_until_reply(|| self.servers_of_prefix())
            .await
            .map_err(|error| self.server.translate_error(&error))?;
        let checks = primaries.iter().map(|(manager, slot)| self.check_server(manager, *slot));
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

    /// Returns the primaries that can have keys of the prefix, each with its first slot if keys need one.
    pub(super) async fn servers_of_prefix(
        &self,
    ) -> Result<Vec<(ConnectionManager, Option<u16>)>, RequestError> {
        Ok(match &self.route {
            Route::Single(manager) => vec![(manager.clone(), None)],
            // The prefix puts all keys in one slot.
            Route::Cluster(cluster) if self.prefix.has_hash_tag() => {
                let slot = slot(self.prefix.permission_test_key(None).as_bytes());
                vec![(cluster.manager_for_slot(slot).await?, None)]
            }
            Route::Cluster(cluster) => {
                let primaries = cluster.primaries().await?.into_iter();
                primaries.map(|(manager, slot)| (manager, Some(slot))).collect()
            }
        })
    }

    /// Returns the script call that lists the commands which a server rejects.
    pub(super) fn permission_test(&self, slot: Option<u16>) -> Cmd {
        self.permission_test_on(&self.prefix.permission_test_key(slot))
    }

    fn permission_test_on(&self, key: &str) -> Cmd {
        let mut call = scripts::CHECK_PERMISSIONS.call(1);
        call.arg(key).arg(self.prefix.channel(self.client));
        scripts::CHECK_PERMISSIONS.to_eval_with_source(&call)
    }

    /// Checks one server. A node of a cluster needs its first `slot`.
    async fn check_server(&self, manager: &ConnectionManager, slot: Option<u16>) -> Result<()> {
        let (key, replica_commands) = (self.prefix.run_key(slot), self.replica_commands());
        let mut commands = redis::pipe();
        commands.add_command(self.runs.question(&key, true));
        commands.add_command(self.permission_test(slot));
        for words in replica_commands {
            commands.cmd(words[0]).arg(&words[1..]);
        }
        let translate_error = |error| self.server.translate_error(&error);
        let replies = retry_until_reply(|| async {
            let connection = manager.connection().await?;
            Ok((manager.send_all_on(&connection, &commands).await?, connection))
        });
        let replies = replies.await;
        // Some proxies close the connection when they get a command that they don't know.
        if let Err(error @ RequestError::Redis(cause)) = &replies
            && error.is_rejection()
        {
            for words in replica_commands {
                if let Ok(None) = manager.send_optional(cmd(words[0]).arg(&words[1..])).await {
                    let missing = RequestError::NoReplicaCommand(words[0], Some(cause.clone()));
                    self.replicas.give_up(translate_error(missing))?;
                    return Box::pin(self.check_server(manager, slot)).await;
                }
            }
        }
        let (replies, connection) = replies.map_err(translate_error)?;
        let mut replies = replies.into_iter();
        let run = replies.next().and_then(Result::ok);
        let primary = run.and_then(|run| {
            self.runs.record(&connection, key.as_bytes(), Answer::parse(&run), true).ok()
        });
        let tested = match replies.next().transpose() {
            Err(error) if error.may_be_from_proxy() && slot.is_none() => {
                let test = |key: &str| self.permission_test_on(key);
                let spare = self.ask_other_shards(manager, &connection, test).await;
                spare.map(|(_, reply)| Some(reply)).ok_or(error)
            }
            tested => tested,
        };
        let rejections = tested.map_err(translate_error).and_then(|reply| {
            let rejections = reply.and_then(|reply| from_redis_value::<Vec<String>>(reply).ok());
            rejections.ok_or_else(|| self.server.unexpected_reply_error("the handshake"))
        });
        // A server that passes the test is new enough. For any other, INFO may tell the reason.
        if !rejections.as_ref().is_ok_and(Vec::is_empty)
            && let Ok(info) = self.server_info(manager).await
        {
            self.check_version(&info)?;
        }
        let rejections = rejections?;
        self.check_rejections(&rejections)?;
        // A replica rejects WAIT, which says nothing about its primary.
        if !replica_commands.is_empty() && rejections.iter().any(|it| it.contains("READONLY")) {
            return Err(self.server.replica_error());
        }
        self.check_replica_commands(replies.next(), replies.next(), &primary.unwrap_or_default())
    }

    /// Checks the replies to [`replica_commands`](Self::replica_commands). The server has just run a
    /// script, so an error is no outage, in whichever words a proxy puts it.
    fn check_replica_commands(
        &self,
        wait: Option<Result<Value, RequestError>>,
        role: Option<Result<Value, RequestError>>,
        primary: &Primary,
    ) -> Result<()> {
        let error = match (wait, role) {
            (Some(Err(RequestError::Redis(cause))), _) => {
                RequestError::NoReplicaCommand("WAIT", Some(cause))
            }
            (_, Some(Err(RequestError::Redis(cause)))) => {
                RequestError::NoReplicaCommand("ROLE", Some(cause))
            }
            (_, role) => match role.map(|role| primary.observe(role)) {
                Some(Err(error)) => error,
                _ => return Ok(()),
            },
        };
        self.replicas.give_up(self.server.translate_error(&error))
    }

    /// Returns a harmless call of each command that the option `replicas` needs.
    fn replica_commands(&self) -> &'static [&'static [&'static str]] {
        match self.replicas.get() {
            Replicas::NONE => &[],
            Replicas::Count(_) => &[&["WAIT", "0", "1"]],
            Replicas::Auto => &[&["WAIT", "0", "1"], &["ROLE"]],
        }
    }

    fn check_version(&self, info: &ServerInfo) -> Result<()> {
        if [info.field("redis_mode"), info.field("server_mode")].contains(&"sentinel") {
            return Err(self.server.unsupported("is a Sentinel, not a data server"));
        }
        let version = info.field("redis_version");
        match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
            Some(major) if major < MIN_MAJOR_VERSION => Err(self
                .server
                .unsupported(&format!("is version {version}; locks need 5.0 or later"))),
            _ => Ok(()),
        }
    }

    /// Fails if a rejection is permanent. Others, such as those of a full or read-only server, may
    /// end before the first acquire. Each rejection has the form `COMMAND: error`.
    fn check_rejections(&self, rejections: &[String]) -> Result<()> {
        let texts = rejections.iter().map(String::as_str);
        let (publish, needed): (Vec<_>, Vec<_>) =
            texts.partition(|text| text.starts_with("PUBLISH:"));
        let matching = |matches: fn(&str) -> bool| {
            let texts = needed.iter().copied().filter(|text| matches(text));
            Some(texts.collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
        };
        if let Some(denied) = matching(mentions_missing_permission) {
            return Err(Error::new(
                ErrorKind::AuthFailed,
                format!(
                    "{} denies this user permissions that locks need on keys that begin with the prefix: {denied}",
                    self.server,
                ),
            ));
        }
        if let Some(missing) =
            matching(|text| text.starts_with("TIME:") || mentions_missing_command(text))
        {
            return Err(self.server.unsupported(&format!(
                "doesn't let scripts call all commands that locks need ({missing}); allow them, or use another server"
            )));
        }
        if needed.is_empty() {
            // The server accepts writes, so it can only become a replica through a failover.
            self.observe_token(1);
        }
        // Only PUBLISH has no key, so it fails alone if the reason is its own.
        if let [error] = publish[..]
            && (needed.is_empty()
                || mentions_missing_command(error)
                || mentions_missing_permission(error))
        {
            self.subscription.poll_instead(error);
        }
        Ok(())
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
            Err(RequestError::TimedOut(_) | RequestError::SentinelsDisagree(_)) => {}
            reply => return reply,
        }
    }
}
