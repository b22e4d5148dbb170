//! A single Redis server.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use redis::aio::MultiplexedConnection;
use redis::{Connection, FromRedisValue, RedisResult};

use crate::process::{EarlyExit, ServerProcess, start_with_retries, wait_for};
use crate::{DataDir, Port, programs};

/// A placeholder in a server's arguments for [`RedisServer::second_port`].
pub const SECOND_PORT: &str = "<second port>";

/// The key with the start of a server's run, for the default prefix and outside a cluster.
pub const RUN_KEY: &str = "fencelock:~fl1:r";

/// The file with the seconds by which a server's clock is ahead.
const CLOCK_FILE: &str = "clock";
const SOCKET_FILE: &str = "redis.sock";

/// A Redis server without persistence, on a TCP port and a Unix socket.
pub struct RedisServer {
    process: ServerProcess,
    port: Port,
    second_port: Port,
}

impl RedisServer {
    /// Starts a server, and waits until it replies.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with more command-line arguments.
    pub fn start_with(arguments: &[&str]) -> Self {
        start_with_retries(|| Self::try_start(arguments, false))
    }

    /// Starts a server with a clock that [`step_clock`](Self::step_clock) can set.
    pub fn start_with_clock() -> Self {
        start_with_retries(|| Self::try_start(&[], true))
    }

    fn try_start(arguments: &[&str], has_fake_clock: bool) -> Result<Self, EarlyExit> {
        let (port, second_port) = (Port::reserve(), Port::reserve());
        // A memory file system may forbid executable files, such as the fake clock's library.
        let dir = if has_fake_clock { DataDir::on_disk() } else { DataDir::prefer_memory() };
        let second = second_port.number().to_string();
        let mut command = Command::new(programs::redis_server());
        command
            .args(["--port", &port.number().to_string(), "--bind", "127.0.0.1"])
            .args(["--unixsocket", SOCKET_FILE, "--unixsocketperm", "700"])
            .args(["--save", "", "--appendonly", "no"])
            .args(arguments.iter().map(|argument| argument.replace(SECOND_PORT, &second)));
        if has_fake_clock {
            preload_fake_clock(&mut command, dir.path());
        }
        let process = ServerProcess::start(command, dir);
        let mut server = RedisServer { process, port, second_port };
        server.wait_until_ready()?;
        // A server that demands a login, or isn't ready for keys, keeps its grace period.
        let _ = server.skip_grace_period(RUN_KEY);
        Ok(server)
    }

    /// Calls [`skip_grace_period`](super::skip_grace_period). Each new server gets this for
    /// [`RUN_KEY`], but not after a restart.
    pub fn skip_grace_period(&self, run_key: &str) -> RedisResult<()> {
        super::skip_grace_period(&self.unix_url(), run_key)
    }

    fn wait_until_ready(&mut self) -> Result<(), EarlyExit> {
        // This uses the socket, because another server may have taken the port.
        let socket = self.process.dir().join(SOCKET_FILE);
        self.process.wait_until(|| replies_to_ping(&socket))
    }

    /// Returns the TCP port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// Returns another reserved port, for TLS.
    pub fn second_port(&self) -> u16 {
        self.second_port.number()
    }

    /// Returns `HOST:PORT`.
    pub fn host(&self) -> String {
        self.port.host()
    }

    /// Returns the URL of the TCP port.
    pub fn url(&self) -> String {
        format!("redis://{}/", self.host())
    }

    /// Returns the URL of the Unix socket.
    pub fn unix_url(&self) -> String {
        format!("redis+unix://{}", self.process.dir().join(SOCKET_FILE).display())
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Opens an async connection without fencelock.
    pub async fn connection(&self) -> RedisResult<MultiplexedConnection> {
        super::connect(&self.url()).await
    }

    /// Opens a blocking connection without fencelock.
    pub fn blocking_connection(&self) -> Connection {
        redis::Client::open(self.url()).unwrap().get_connection().unwrap()
    }

    /// Sends a command on a new connection, and returns the reply.
    pub fn query<T: FromRedisValue>(&self, command: &[&str]) -> T {
        let reply = redis::Cmd::new().arg(command).query(&mut self.blocking_connection());
        reply.unwrap_or_else(|e| panic!("{command:?}: {e}"))
    }

    /// Waits until the output of `INFO replication` contains `text`.
    pub fn wait_for_replication_info(&self, text: &str) {
        wait_for(text, || self.query::<String>(&["INFO", "replication"]).find(text));
    }

    /// Sends SIGSTOP. The server keeps its connections but doesn't reply.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// Sends SIGKILL. The data in memory is lost.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills the server, and starts it again on the same port.
    pub fn restart(&mut self) {
        self.process.restart();
        self.wait_until_ready().unwrap();
    }

    /// Adds command-line arguments, which take effect at the next restart.
    pub fn add_arguments(&mut self, arguments: &[&str]) {
        self.process.add_arguments(arguments);
    }

    /// Sets the server's clock to the true time plus these seconds.
    pub fn step_clock(&self, seconds: i32) {
        let new = self.process.dir().join("new clock");
        std::fs::write(&new, format!("{seconds:+}")).unwrap();
        std::fs::rename(new, self.process.dir().join(CLOCK_FILE)).unwrap();
    }
}

/// Returns true if the server is ready. A server with a password is ready when it rejects PING.
fn replies_to_ping(socket: &Path) -> bool {
    let Ok(mut socket) = UnixStream::connect(socket) else { return false };
    let mut reply = [0; 64];
    socket.write_all(b"PING\r\n").is_ok()
        && socket.read(&mut reply).is_ok_and(|len| {
            len > 0 && !reply.starts_with(b"-LOADING") && !reply.starts_with(b"-MASTERDOWN")
        })
}

fn preload_fake_clock(command: &mut Command, dir: &Path) {
    let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
    std::fs::write(&source, include_str!("clock.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
    assert!(compiler.status().unwrap().success());
    std::fs::write(dir.join(CLOCK_FILE), "+0").unwrap();
    command.env("LD_PRELOAD", library).env("TEST_CLOCK", dir.join(CLOCK_FILE));
}
