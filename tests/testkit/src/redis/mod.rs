//! Redis: a single server, a primary with a replica, Sentinel and Cluster.

mod cluster;
mod command_proxy;
mod pair;
pub mod sentinel;
mod server;

use redis::aio::MultiplexedConnection;
use redis::{Connection, InfoDict, RedisResult};

pub use self::cluster::RedisCluster;
pub use self::command_proxy::{Command, CommandProxy};
pub use self::pair::RedisPair;
pub use self::sentinel::RedisSentinel;
pub use self::server::{RUN_KEY, RedisServer, SECOND_PORT};
use crate::process::wait_for;

/// The arguments that make a replica sync at once.
const FAST_REPLICATION: &[&str] =
    &["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"];

/// Opens a connection without fencelock.
pub async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    redis::Client::open(url)?.get_multiplexed_async_connection().await
}

/// Makes a server's run look old to the clients that use `run_key`, so that their first lock doesn't
/// wait for 1.5 s.
pub fn skip_grace_period(url: &str, run_key: &str) -> RedisResult<()> {
    let mut connection = redis::Client::open(url)?.get_connection()?;
    let info: InfoDict = redis::cmd("INFO").query(&mut connection)?;
    let name = ["run_id", "master_replid2"].map(|it| info.get::<String>(it).unwrap_or_default());
    redis::cmd("SET").arg(run_key).arg(name.concat() + " 1").exec(&mut connection)
}

/// Returns how often the server has run these lower-case commands, also inside scripts.
pub async fn calls(connection: &mut MultiplexedConnection, commands: &[&str]) -> RedisResult<u64> {
    let stats: String = redis::cmd("INFO").arg("commandstats").query_async(connection).await?;
    let count = |line: &str| -> Option<u64> {
        let (command, fields) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        commands.contains(&command).then(|| fields.split(',').next().unwrap().parse().unwrap())
    };
    Ok(stats.lines().filter_map(count).sum())
}

/// Returns all keys but the run key, sorted.
pub async fn keys(connection: &mut MultiplexedConnection) -> RedisResult<Vec<String>> {
    let mut keys: Vec<String> = redis::cmd("KEYS").arg("*").query_async(connection).await?;
    keys.retain(|key| key != RUN_KEY);
    keys.sort();
    Ok(keys)
}

/// Waits until this many replicas have all data that was written to the server so far, and count
/// for `replicas=auto`.
///
/// It writes `key` first, so that the offset of a new primary is above 0. WAIT wouldn't do, because
/// it can succeed while ROLE still shows a new replica with the offset 0.
pub fn wait_for_replicas(connection: &mut Connection, key: &str, replicas: usize) {
    let mut write_and_read_offsets = || {
        let mut commands = redis::pipe();
        commands.cmd("SET").arg(key).arg("in sync").ignore();
        // WAIT makes the replicas acknowledge at once, instead of within a second.
        commands.cmd("WAIT").arg(replicas).arg(100).ignore().cmd("ROLE");
        type Role = (String, u64, Vec<(String, u16, u64)>);
        let ((_, written, online),): (Role,) = commands.query(connection).unwrap();
        (written, Vec::from_iter(online.into_iter().map(|(_, _, offset)| offset)))
    };
    let written = write_and_read_offsets().0.max(1);
    wait_for("the replicas", || {
        let offsets = write_and_read_offsets().1;
        (offsets.iter().filter(|offset| **offset >= written).count() >= replicas).then_some(())
    });
}
