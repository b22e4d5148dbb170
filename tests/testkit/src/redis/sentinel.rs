//! A primary with replicas and three sentinels.

use std::collections::HashMap;
use std::process::Command;

use redis::{Connection, FromRedisValue, RedisResult};

use super::{FAST_REPLICATION, RedisServer};
use crate::process::{EarlyExit, ServerProcess, start_with_retries, wait_for};
use crate::{DataDir, Port, programs};

/// The name under which the sentinels monitor the primary.
pub const SERVICE: &str = "orders";
/// The password of the sentinels that [`RedisSentinel::start_with_auth`] starts.
pub const PASSWORD: &str = "sesame";
const SENTINELS: usize = 3;

/// A Redis Sentinel deployment.
pub struct RedisSentinel {
    /// The data servers. The first one is the initial primary.
    pub servers: Vec<RedisServer>,
    sentinels: Vec<Member>,
}

impl RedisSentinel {
    /// Starts a deployment, and waits until all sentinels know each other and the replicas.
    pub fn start(replicas: usize) -> Self {
        Self::start_with(replicas, &fast_failover())
    }

    /// Starts a deployment whose sentinels wait for the default 30 s before a failover.
    pub fn start_with_default_times(replicas: usize) -> Self {
        Self::start_with(replicas, "")
    }

    /// Starts a primary without replicas, and sentinels that require [`PASSWORD`].
    pub fn start_with_auth() -> Self {
        Self::start_with(0, &format!("{}requirepass {PASSWORD}", fast_failover()))
    }

    fn start_with(replicas: usize, config: &str) -> Self {
        let mut servers = vec![RedisServer::start_with(FAST_REPLICATION)];
        let port = servers[0].port();
        let primary = port.to_string();
        let arguments = [FAST_REPLICATION, &["--replicaof", "127.0.0.1", &primary]].concat();
        servers.extend((0..replicas).map(|_| RedisServer::start_with(&arguments)));
        for replica in &servers[1..] {
            replica.wait_for_replication_info("master_link_status:up");
        }
        let sentinels = start_sentinels(SERVICE, port, replicas, config);
        RedisSentinel { servers, sentinels }
    }

    /// Returns a URL with all sentinels.
    pub fn url(&self) -> String {
        url(&self.sentinels, SERVICE)
    }

    /// Returns the sentinels' ports.
    pub fn sentinel_ports(&self) -> Vec<u16> {
        self.sentinels.iter().map(|sentinel| sentinel.port.number()).collect()
    }

    /// Returns the port of the primary, according to the first sentinel that replies.
    pub fn primary(&self) -> u16 {
        let command = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE];
        let mut replies = self.sentinels.iter().map(|s| query(s.port.number(), &command));
        let (_host, port): (String, u16) = replies.find_map(Result::ok).unwrap();
        port
    }

    /// Returns true if every sentinel names the primary on this port. The leader of a failover names
    /// a new primary before the others do.
    pub fn all_name_primary(&self, port: u16) -> bool {
        let command = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE];
        let mut replies = self.sentinels.iter().map(|s| query(s.port.number(), &command));
        replies.all(|reply| reply.is_ok_and(|(_, named): (String, u16)| named == port))
    }

    /// Changes an option of the service on all sentinels.
    pub fn set_option(&self, option: &str, value: &str) {
        self.query_sentinels(&["SENTINEL", "SET", SERVICE, option, value]);
    }

    /// Sends a command to all sentinels.
    pub fn query_sentinels(&self, command: &[&str]) {
        self.sentinels.iter().for_each(|s| query(s.port.number(), command).unwrap());
    }

    /// Sends SIGSTOP to all sentinels.
    pub fn freeze_sentinels(&self) {
        self.sentinels.iter().for_each(|sentinel| sentinel.process.freeze());
    }

    /// Sends SIGSTOP to one sentinel.
    pub fn freeze_sentinel(&self, index: usize) {
        self.sentinels[index].process.freeze();
    }

    /// Sends SIGCONT to all sentinels.
    pub fn thaw_sentinels(&self) {
        self.sentinels.iter().for_each(|sentinel| sentinel.process.thaw());
    }

    /// Sends a command to the first sentinel.
    pub fn query_sentinel<T: FromRedisValue>(&self, command: &[&str]) -> T {
        let reply = query(self.sentinels[0].port.number(), command);
        reply.unwrap_or_else(|e| panic!("{command:?}: {e}"))
    }
}

/// A primary, two replicas and three sentinels that only have the settings of their test.
pub struct CustomSentinel {
    /// The URL with all sentinels, and without passwords.
    pub url: String,
    /// The initial primary, the replicas and the sentinels, in this order.
    pub members: Vec<Member>,
}

impl CustomSentinel {
    /// Starts a deployment with these lines in the configuration files, and waits until all
    /// sentinels know each other and the replicas.
    pub fn start(service: &str, server_config: &str, sentinel_config: &str) -> Self {
        const REPLICAS: usize = 2;
        let mut members = vec![Member::start(server_config, &[])];
        let primary = members[0].port();
        let config = format!("{server_config}\nreplicaof 127.0.0.1 {primary}");
        members.extend((0..REPLICAS).map(|_| Member::start(&config, &[])));
        // A sentinel that starts earlier only finds the replicas after 10 s.
        for replica in &members[1..] {
            wait_for("the replicas", || {
                let info: String = replica.query(&["INFO", "replication"]).ok()?;
                info.find("master_link_status:up")
            });
        }
        let sentinels = start_sentinels(service, primary, REPLICAS, sentinel_config);
        let url = url(&sentinels, service);
        members.extend(sentinels);
        CustomSentinel { url, members }
    }
}

/// A server or a sentinel with a configuration file, in which it keeps its role across a restart.
pub struct Member {
    /// The process, which a test can terminate or kill.
    pub process: ServerProcess,
    port: Port,
    password: Option<String>,
}

impl Member {
    fn start(config: &str, arguments: &[&str]) -> Self {
        let password = config.lines().find_map(|line| line.strip_prefix("requirepass "));
        start_with_retries(|| {
            let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
            let config = format!("port {}\nbind 127.0.0.1\n{config}\n", port.number());
            std::fs::write(dir.path().join("redis.conf"), config).unwrap();
            let mut command = Command::new(programs::redis_server());
            command.arg("redis.conf").args(arguments);
            let password = password.map(|password| password.trim_matches('"').to_owned());
            let mut member = Member { process: ServerProcess::start(command, dir), port, password };
            member.wait_until_ready().map(|()| member)
        })
    }

    /// Returns the TCP port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// Waits for the exit of the process, and starts it again on the same port.
    pub fn start_again(&mut self) {
        wait_for("a server's exit", || self.process.check_alive().err());
        self.process.restart();
        self.wait_until_ready().unwrap();
    }

    fn wait_until_ready(&mut self) -> Result<(), EarlyExit> {
        wait_for("a server's start", || match self.query::<()>(&["PING"]) {
            Ok(()) => Some(Ok(())),
            Err(_) => self.process.check_alive().err().map(Err),
        })
    }

    fn query<T: FromRedisValue>(&self, command: &[&str]) -> RedisResult<T> {
        let mut connection = redis::Client::open(("127.0.0.1", self.port()))?.get_connection()?;
        if let Some(password) = &self.password {
            redis::cmd("AUTH").arg(password).exec(&mut connection)?;
        }
        redis::Cmd::new().arg(command).query(&mut connection)
    }
}

/// Starts the sentinels, and waits until they know each other and the replicas.
fn start_sentinels(service: &str, primary: u16, replicas: usize, config: &str) -> Vec<Member> {
    let config = format!("sentinel monitor {service} 127.0.0.1 {primary} 2\n{config}");
    let sentinels = Vec::from_iter((0..SENTINELS).map(|_| Member::start(&config, &["--sentinel"])));
    for sentinel in &sentinels {
        wait_for("sentinels that know each other and the replicas", || {
            let info: HashMap<String, String> =
                sentinel.query(&["SENTINEL", "MASTER", service]).ok()?;
            let is_complete = info["num-other-sentinels"] == (SENTINELS - 1).to_string()
                && info["num-slaves"] == replicas.to_string();
            is_complete.then_some(())
        });
    }
    sentinels
}

fn url(sentinels: &[Member], service: &str) -> String {
    let hosts = Vec::from_iter(sentinels.iter().map(|sentinel| sentinel.port.host()));
    format!("redis-sentinel://{}/{service}", hosts.join(","))
}

/// Returns the lines that make sentinels replace a primary within about a second.
fn fast_failover() -> String {
    format!(
        "sentinel down-after-milliseconds {SERVICE} 700\nsentinel failover-timeout {SERVICE} 3000\n"
    )
}

/// Sends a command to the server or sentinel on this port.
pub fn query<T: FromRedisValue>(port: u16, command: &[&str]) -> RedisResult<T> {
    redis::Cmd::new().arg(command).query(&mut connect(port)?)
}

/// Connects to the server or sentinel on this port, with [`PASSWORD`] if it requires one.
pub fn connect(port: u16) -> RedisResult<Connection> {
    let open = |credentials: &str| {
        redis::Client::open(format!("redis://{credentials}127.0.0.1:{port}/"))?.get_connection()
    };
    let mut connection = open("")?;
    match redis::cmd("PING").query::<String>(&mut connection) {
        Err(error) if error.code() == Some("NOAUTH") => open(&format!(":{PASSWORD}@")),
        _ => Ok(connection),
    }
}
