//! Finds out what a server and its user lack when the client connects.

use std::collections::HashMap;

use redis::{Cmd, FromRedisValue, Value, cmd, from_redis_value};

use super::Node;
use super::primary::{Answer, Primary};
use crate::backend::redis::error::{
    RequestError, mentions_missing_command, mentions_missing_permission,
};
use crate::backend::redis::script;
use crate::config::replicas::Replicas;
use crate::diagnostics::ADVICE;
use crate::error::{Error, ErrorKind, Result};

/// The oldest supported major version of Redis. Older servers replicate scripts verbatim, so a
/// script that writes can't call TIME. They also lack commands that the queue needs.
const MIN_MAJOR_VERSION: u32 = 5;

/// The fields of a reply to `INFO`.
pub(crate) struct ServerInfo(HashMap<String, String>);

impl ServerInfo {
    /// Parses the lines of `INFO`.
    pub(crate) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.trim_end().split_once(':'));
        ServerInfo(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(crate) fn field(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    pub(crate) fn numeric_field(&self, field: &str) -> u64 {
        self.field(field).parse().unwrap_or(0)
    }
}

impl Node {
    /// Connects, and checks the server's version and the user's permissions. A node of a cluster
    /// needs its first `slot`.
    pub(crate) async fn handshake(&self, slot: Option<u16>) -> Result<()> {
        let (key, replica_commands) = (self.context.prefix.run_key(slot), self.replica_commands());
        let mut commands = redis::pipe();
        commands.add_command(self.context.runs.question(&key, true));
        commands.add_command(self.permission_test(slot));
        for words in replica_commands {
            commands.cmd(words[0]).arg(&words[1..]);
        }
        let translate_error = |error| self.context.server.translate_error(&error);
        let replies = retry_until_reply(|| async {
            let session = self.session().await?;
            Ok((session.request(&commands).await?, session))
        });
        let replies = replies.await;
        // Some proxies close the connection when they get a command that they don't know.
        if let Err(error @ RequestError::Redis(cause)) = &replies
            && error.is_rejection()
        {
            for words in replica_commands {
                if let Ok(None) = self.send_optional(cmd(words[0]).arg(&words[1..])).await {
                    let missing = RequestError::NoReplicaCommand(words[0], Some(cause.clone()));
                    self.context.replicas.give_up(translate_error(missing))?;
                    return Box::pin(self.handshake(slot)).await;
                }
            }
        }
        let (replies, session) = replies.map_err(translate_error)?;
        let mut replies = replies.into_iter();
        let run = replies.next().and_then(Result::ok);
        let primary =
            run.and_then(|run| self.record_run(&session, &key, Answer::parse(&run), true).ok());
        let tested = match replies.next().transpose() {
            Err(error) if error.may_be_from_proxy() && slot.is_none() => {
                let test = |key: &str| self.permission_test_on(key);
                let spare = self.ask_other_shards(&session, test).await;
                spare.map(|(_, reply)| Some(reply)).ok_or(error)
            }
            tested => tested,
        };
        let rejections = tested.map_err(translate_error).and_then(|reply| {
            let rejections = reply.and_then(|reply| from_redis_value::<Vec<String>>(reply).ok());
            rejections.ok_or_else(|| self.context.server.unexpected_reply_error("the handshake"))
        });
        // A server that passes the test is new enough. For any other, INFO may tell the reason.
        if !rejections.as_ref().is_ok_and(Vec::is_empty)
            && let Ok(info) = self.server_info().await
        {
            self.check_version(&info)?;
        }
        let rejections = rejections?;
        self.check_rejections(&rejections)?;
        // A replica rejects WAIT, which says nothing about its primary.
        if !replica_commands.is_empty() && rejections.iter().any(|it| it.contains("READONLY")) {
            return Err(self.context.server.replica_error());
        }
        self.check_replica_commands(replies.next(), replies.next(), &primary.unwrap_or_default())
    }

    /// Returns the script call that lists the commands which a server rejects.
    pub(crate) fn permission_test(&self, slot: Option<u16>) -> Cmd {
        self.permission_test_on(&self.context.prefix.permission_test_key(slot))
    }

    fn permission_test_on(&self, key: &str) -> Cmd {
        script::CHECK_PERMISSIONS.call([key.to_owned()]).arg(self.context.channel()).eval()
    }

    /// Returns the reply to INFO, which has no fields if the server rejects the command.
    pub(crate) async fn server_info(&self) -> Result<ServerInfo> {
        let text: Option<String> = self.ask(&cmd("INFO")).await?;
        Ok(ServerInfo::parse(&text.unwrap_or_default()))
    }

    /// Sends a command that managed services and proxies may lack.
    pub(crate) async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> Result<Option<T>> {
        let reply = self.send_optional(command).await;
        let reply = reply.map_err(|error| self.context.server.translate_error(&error))?;
        Ok(reply.and_then(|reply| from_redis_value(reply).ok()))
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
        self.context.replicas.give_up(self.context.server.translate_error(&error))
    }

    /// Returns a harmless call of each command that the option `replicas` needs.
    fn replica_commands(&self) -> &'static [&'static [&'static str]] {
        match self.context.replicas.get() {
            Replicas::NONE => &[],
            Replicas::Count(_) => &[&["WAIT", "0", "1"]],
            Replicas::Auto => &[&["WAIT", "0", "1"], &["ROLE"]],
        }
    }

    fn check_version(&self, info: &ServerInfo) -> Result<()> {
        if [info.field("redis_mode"), info.field("server_mode")].contains(&"sentinel") {
            return Err(self.context.server.unsupported("is a Sentinel, not a data server"));
        }
        let version = info.field("redis_version");
        match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
            Some(major) if major < MIN_MAJOR_VERSION => Err(self
                .context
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
                    self.context.server,
                ),
            ));
        }
        if let Some(missing) =
            matching(|text| text.starts_with("TIME:") || mentions_missing_command(text))
        {
            return Err(self.context.server.unsupported(&format!(
                "doesn't let scripts call all commands that locks need ({missing}); allow them, or use another server"
            )));
        }
        if needed.is_empty() {
            // The server accepts writes, so it can only become a replica through a failover.
            self.context.observe_token(1);
        }
        // Only PUBLISH has no key, so it fails alone if the reason is its own.
        if let [error] = publish[..]
            && (needed.is_empty()
                || mentions_missing_command(error)
                || mentions_missing_permission(error))
            && self.context.publish_fallback.begin()
        {
            tracing::warn!(
                target: ADVICE,
                error,
                "scripts cannot publish, so waiters poll; allow this user PUBLISH and the channels that begin with the prefix, or on ElastiCache Serverless use a prefix with a hash tag such as {{fencelock}}:"
            );
        }
        Ok(())
    }
}

/// Retries a request while it times out, or while the sentinels disagree.
///
/// With Sentinel and Cluster, each attempt has a much shorter timeout than the whole handshake. A
/// retry can therefore reach another server if the first one hangs.
pub(crate) async fn retry_until_reply<T, F>(request: impl Fn() -> F) -> Result<T, RequestError>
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
