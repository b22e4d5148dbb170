//! The handshake. If locks can't work on a server, you find out when you connect.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::{Value, from_redis_value};

use super::error::{Fault, is_missing_right};
use super::keys::slot;
use super::topology::cluster::ANSWER;
use super::transport::manager::Link;
use super::{Route, Shared, scripts};
use crate::error::{Error, ErrorKind, Result};
use crate::runtime::clock::{Instant, with_timeout};

/// The oldest supported major version. Older servers lack the commands that remove a waiter from
/// its queue. Their replication also doesn't allow scripts to ask for the time.
const OLDEST_MAJOR: u32 = 5;

impl Shared {
    /// Connects, and checks the server's version and this user's permissions. This takes one
    /// request, and in a cluster one request per node that has slots. The caller limits the time.
    pub(super) async fn handshake(&self) -> Result<()> {
        let cluster = match &self.route {
            Route::One(link) => return self.greet(link, &self.prefix.nowhere()).await,
            Route::Cluster(cluster) => cluster,
        };
        let masters = until_answered(|| cluster.masters())
            .await
            .map_err(|fault| self.server.explain(&fault))?;
        let Some(slots) = masters.iter().map(|(_, s)| self.prefix.nowhere_in(*s)).collect() else {
            // All keys are in one slot, so only its node matters.
            let nowhere = self.prefix.nowhere();
            let link = cluster.link_of(slot(nowhere.as_bytes())).await;
            return self.greet(&link.map_err(|fault| self.server.explain(&fault))?, &nowhere).await;
        };
        let slots: Vec<String> = slots;
        let greetings = masters.iter().zip(&slots).map(|((link, _), key)| self.greet(link, key));
        let mut greetings: FuturesUnordered<_> = greetings.collect();
        // A node that is down or silent may be replaced soon, so one reachable node is enough. All
        // other errors are permanent.
        let (mut up, mut trouble, mut end) = (false, None, Instant::NEVER);
        while let Some(Some(greeted)) =
            with_timeout(Instant::now().until(end), greetings.next()).await
        {
            match greeted {
                Ok(()) => (up, end) = (true, Instant::now().plus(ANSWER)),
                Err(error) if error.kind() == ErrorKind::Unavailable => trouble = Some(error),
                Err(error) => return Err(error),
            }
        }
        trouble.filter(|_| !up).map_or(Ok(()), Err)
    }

    async fn greet(&self, link: &Link, nowhere: &str) -> Result<()> {
        let mut rights = scripts::RIGHTS.call(1);
        rights.arg(nowhere).arg(self.prefix.channel(self.client));
        let mut commands = redis::pipe();
        commands.cmd("INFO").arg("server");
        commands.add_command(scripts::RIGHTS.with_source(&rights));
        if self.replicas > 0 {
            commands.cmd("WAIT").arg(0).arg(1);
        }
        let replies = until_answered(|| link.send_all(&commands))
            .await
            .map_err(|fault| self.server.explain(&fault))?;
        let mut replies = replies.into_iter();
        let (Some(info), Some(rights)) = (replies.next(), replies.next()) else {
            return Err(self.server.unexpected("the handshake"));
        };
        match info {
            Ok(info) => self.check_version(info)?,
            // The version only improves an error message. A user doesn't need the permission to ask
            // for it.
            Err(fault) if fault.is_refusal() => {}
            Err(fault) => return Err(self.server.explain(&fault)),
        }
        self.check_rights(rights)?;
        match replies.next() {
            Some(Err(fault)) => Err(self.server.explain(&fault)),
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
            Some(major) if major < OLDEST_MAJOR => {
                unsupported(format!("is version {version}; locks need 5.0 or later"))
            }
            _ => Ok(()),
        }
    }

    fn check_rights(&self, reply: Result<Value, Fault>) -> Result<()> {
        let refused = reply.map_err(|fault| self.server.explain(&fault))?;
        let refused: Vec<String> =
            from_redis_value(refused).map_err(|_| self.server.unexpected("the handshake"))?;
        // Other errors, such as that of a full or read-only server, may be gone before the first
        // lock. If not, the first acquire reports them.
        let missing: Vec<&str> =
            refused.iter().map(String::as_str).filter(|text| is_missing_right(text)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::AuthFailed,
            format!(
                "{} refuses this user rights that locks need on keys and channels that begin with the prefix: {}",
                self.server,
                missing.join("; ")
            ),
        ))
    }
}

/// Repeats a request while the servers are late, or the sentinels disagree.
///
/// With Sentinel and Cluster, one attempt is much shorter than the connect timeout. This lets a
/// client leave a silent server quickly.
async fn until_answered<T, F>(request: impl Fn() -> F) -> Result<T, Fault>
where
    F: Future<Output = Result<T, Fault>>,
{
    loop {
        match request().await {
            Err(Fault::Late(_) | Fault::Disputed) => {}
            answer => return answer,
        }
    }
}
