//! A real ZooKeeper server for one test: alone, or a member of a `ZooKeeperEnsemble`. It ends when
//! it is dropped.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::ports::Port;
use crate::server_process::{ServerProcess, data_dir};

/// The unit of the limits below. Session timeouts are rounded to it too.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// The shortest session timeout.
pub(crate) const MIN_SESSION: Duration = Duration::from_millis(200);
/// The time after which a silent leader and its follower part.
pub(crate) const SYNC_LIMIT: Duration = Duration::from_secs(2);

pub(crate) struct ZooKeeperServer {
    pub(crate) process: ServerProcess,
    port: Port,
    dir: TempDir,
}

impl ZooKeeperServer {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a server with more lines in `zoo.cfg`.
    pub(crate) fn start_with(lines: &[String]) -> Self {
        let mut server = Self::launch(1, lines);
        server.wait_until_it_serves();
        server
    }

    fn wait_until_it_serves(&mut self) {
        let port = self.port.number();
        self.process.until("a ZooKeeper that serves", || mode(port).is_some());
    }

    /// Starts the member `id` of an ensemble, but doesn't wait until it answers.
    pub(crate) fn launch(id: usize, lines: &[String]) -> Self {
        let (port, dir) = (Port::reserve(), data_dir());
        let path = dir.path().display();
        let limit = |limit: Duration| limit.as_millis() / TICK.as_millis();
        let config = format!(
            "dataDir={path}\nclientPort={}\nclientPortAddress=127.0.0.1\nmaxClientCnxns=0\n\
             tickTime={}\ninitLimit={}\nsyncLimit={}\nminSessionTimeout={}\nmaxSessionTimeout=60000\n\
             admin.enableServer=false\n4lw.commands.whitelist=*\n{}\n",
            port.number(),
            TICK.as_millis(),
            // A member that believes in a dead leader waits this long for it. Then it votes again.
            limit(Duration::from_secs(2)),
            limit(SYNC_LIMIT),
            MIN_SESSION.as_millis(),
            lines.join("\n"),
        );
        let file = dir.path().join("zoo.cfg");
        std::fs::write(&file, config).unwrap();
        std::fs::write(dir.path().join("myid"), id.to_string()).unwrap();
        let mut command = java();
        command
            // A killed process loses no page that it has written.
            .arg("-Dzookeeper.forceSync=no")
            // Otherwise, a member may need up to a minute to repeat a vote that was lost with a
            // link.
            .arg("-Dzookeeper.fastleader.maxNotificationInterval=400")
            .arg("-Dzookeeper.cnxTimeout=1000")
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(file);
        let process = ServerProcess::start(command, &dir.path().join("log"));
        ZooKeeperServer { process, port, dir }
    }

    /// Waits until the server answers, even if it only reports a missing quorum.
    pub(crate) fn wait(&mut self) {
        let port = self.port.number();
        self.process.until("a ZooKeeper that answers", || ask(port, "srvr").is_some());
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.number()
    }

    /// Returns HOST:PORT for clients.
    pub(crate) fn host(&self) -> String {
        self.port.host()
    }

    pub(crate) fn url(&self) -> String {
        format!("zookeeper://{}/", self.host())
    }

    /// Sends SIGSTOP. The server keeps its connections but doesn't answer.
    pub(crate) fn freeze(&mut self) {
        self.process.freeze();
    }

    pub(crate) fn thaw(&mut self) {
        self.process.thaw();
    }

    /// Sends SIGKILL. The data that the server wrote survives.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Starts the server again on the same ports with the same data.
    pub(crate) fn restart(&mut self) {
        self.process.restart();
        self.wait();
    }

    /// Restarts the server as if the node had already had this many children.
    pub(crate) fn restart_with_counter(&mut self, node: &str, count: u32) {
        self.kill();
        let status = java()
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/SetCounter.java"))
            .args([self.dir.path().as_os_str(), node.as_ref(), count.to_string().as_ref()])
            .status();
        assert!(status.unwrap().success(), "the counter of {node} was not set");
        self.restart();
        self.wait_until_it_serves();
    }

    /// Returns the mode: `leader`, `follower` or `standalone`. Returns `None` if the server doesn't
    /// serve clients.
    pub(crate) fn mode(&self) -> Option<String> {
        if self.process.is_live() { mode(self.port()) } else { None }
    }

    /// Returns the answer to a four-letter word, such as `mntr` or `dump`.
    pub(crate) fn ask(&self, word: &str) -> String {
        ask(self.port(), word).unwrap_or_else(|| panic!("no answer to {word}"))
    }
}

/// Returns a command that runs Java with the server's classes.
fn java() -> Command {
    let of = |variable| std::env::var(variable).expect("run the tests with tests/services/run");
    let mut command = Command::new(of("FENCELOCK_TEST_JAVA"));
    command
        .args(["-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(of("FENCELOCK_TEST_ZOOKEEPER_CLASSPATH"));
    command
}

fn mode(port: u16) -> Option<String> {
    let answer = ask(port, "srvr")?;
    answer.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
}

fn ask(port: u16, word: &str) -> Option<String> {
    let mut link = TcpStream::connect(("127.0.0.1", port)).ok()?;
    link.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    link.write_all(word.as_bytes()).ok()?;
    let mut answer = String::new();
    link.read_to_string(&mut answer).ok()?;
    Some(answer)
}
