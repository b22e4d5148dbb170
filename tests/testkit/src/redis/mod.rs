//! Redis: a single server, a primary with a replica, Sentinel and Cluster.

mod cluster;
mod command_proxy;
mod pair;
pub mod sentinel;
mod server;

use redis::aio::MultiplexedConnection;
use redis::{Connection, RedisResult};

pub use self::cluster::RedisCluster;
pub use self::command_proxy::{Command, CommandProxy};
pub use self::pair::RedisPair;
pub use self::sentinel::RedisSentinel;
pub use self::server::{RedisServer, SECOND_PORT};

/// The arguments that make a replica sync at once.
const FAST_REPLICATION: &[&str] =
    &["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"];

/// Opens a connection without fencelock.
pub async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    redis::Client::open(url)?.get_multiplexed_async_connection().await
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

/// Returns all keys, sorted.
pub async fn keys(connection: &mut MultiplexedConnection) -> RedisResult<Vec<String>> {
    let mut keys: Vec<String> = redis::cmd("KEYS").arg("*").query_async(connection).await?;
    keys.sort();
    Ok(keys)
}

/// Waits until this many replicas have all data that was written to the server so far.
///
/// It writes `key` first, because WAIT covers only the writes of its own connection.
pub fn wait_for_replicas(connection: &mut Connection, key: &str, replicas: usize) {
    let mut commands = redis::pipe();
    commands.cmd("SET").arg(key).arg("in sync").ignore();
    commands.cmd("WAIT").arg(replicas).arg(10_000);
    let (acknowledged,): (usize,) = commands.query(connection).unwrap();
    assert_eq!(acknowledged, replicas);
}
