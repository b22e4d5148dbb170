//! A single ZooKeeper server.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use crate::process::{EarlyExit, ServerProcess, start_with_retries};
use crate::{DataDir, Port, programs};

/// The settings of all servers. A later line with the same key overrides one of these.
const BASE_CONFIG: &str = "\
# Session timeouts are rounded to ticks, so a tick is short.
tickTime=100
minSessionTimeout=200
maxSessionTimeout=60000
# The ticks for which a member waits for a dead leader, before it votes again.
initLimit=20
# The ticks of silence after which a leader and its follower disconnect.
syncLimit=20
clientPortAddress=127.0.0.1
maxClientCnxns=0
admin.enableServer=false
4lw.commands.whitelist=*
";

/// A standalone ZooKeeper server, or a member of an ensemble.
pub struct ZooKeeperServer {
    pub(super) process: ServerProcess,
    port: Port,
}

impl ZooKeeperServer {
    /// Starts a standalone server, and waits until it serves clients.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a standalone server with more lines in `zoo.cfg`.
    pub fn start_with(config: &[String]) -> Self {
        start_with_retries(|| {
            let mut server = Self::spawn(1, config);
            server.wait_until_serving().map(|()| server)
        })
    }

    /// Returns the lines for a TLS port that asks for certificates. The PEM file `identity` has the
    /// server's key and certificate.
    pub fn tls_config(port: &Port, identity: &str, authorities: &str) -> [String; 4] {
        [
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory".to_owned(),
            format!("secureClientPort={}\nsecureClientPortAddress=127.0.0.1", port.number()),
            format!("ssl.keyStore.location={identity}\nssl.keyStore.type=PEM"),
            format!("ssl.trustStore.location={authorities}\nssl.trustStore.type=PEM"),
        ]
    }

    /// Starts a standalone server with one user for SASL. Without `is_required`, clients may skip it.
    pub fn start_with_sasl(user: &str, password: &str, is_required: bool) -> Self {
        let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
        let jaas = format!("Server {{ {module} required user_{user}=\"{password}\"; }};");
        let config = [
            "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider".to_owned(),
            format!("sessionRequireClientSASLAuth={is_required}\nfips-mode=false"),
        ];
        start_with_retries(|| {
            let mut server = Self::spawn_with_jaas(1, &config, Some(&jaas));
            server.wait_until_serving().map(|()| server)
        })
    }

    /// Starts the member `id` of an ensemble, without waiting for it.
    pub(super) fn spawn(id: usize, config: &[String]) -> Self {
        Self::spawn_with_jaas(id, config, None)
    }

    fn spawn_with_jaas(id: usize, config: &[String], jaas: Option<&str>) -> Self {
        let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
        let (path, number, config) = (dir.path().display(), port.number(), config.join("\n"));
        let config = format!("{BASE_CONFIG}dataDir={path}\nclientPort={number}\n{config}\n");
        let file = dir.path().join("zoo.cfg");
        std::fs::write(&file, config).unwrap();
        std::fs::write(dir.path().join("myid"), id.to_string()).unwrap();
        let mut command = java();
        if let Some(jaas) = jaas {
            std::fs::write(dir.path().join("jaas.conf"), jaas).unwrap();
            command.arg(format!("-Djava.security.auth.login.config={path}/jaas.conf"));
        }
        if !DataDir::is_durable() {
            // The data needn't survive a crash of the machine, and a killed process loses no write.
            command.arg("-Dzookeeper.forceSync=no");
        }
        command
            // Otherwise, a member may take a minute to repeat a vote that a partition has dropped.
            .arg("-Dzookeeper.fastleader.maxNotificationInterval=400")
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(file);
        ZooKeeperServer { process: ServerProcess::start(command, dir), port }
    }

    fn wait_until_serving(&mut self) -> Result<(), EarlyExit> {
        self.process.wait_until(|| mode(self.port.number()).is_some())?;
        // The TLS port only opens after the plain port has begun to serve.
        let config = std::fs::read_to_string(self.process.dir().join("zoo.cfg")).unwrap();
        let tls_port = config.lines().find_map(|line| line.strip_prefix("secureClientPort="));
        let is_open = |port| TcpStream::connect(format!("127.0.0.1:{port}")).is_ok();
        self.process.wait_until(|| tls_port.is_none_or(is_open))
    }

    /// Returns the port for clients.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// Returns `HOST:PORT` for clients.
    pub fn host(&self) -> String {
        self.port.host()
    }

    /// Returns the URL of this server alone.
    pub fn url(&self) -> String {
        format!("zookeeper://{}/", self.host())
    }

    /// Sends SIGSTOP. The server keeps its connections but doesn't reply.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// Sends SIGKILL. The data that the server wrote survives.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Restarts the server with its ports and data. Waits until it replies, even without a quorum.
    pub fn restart(&mut self) {
        self.process.restart();
        self.process.wait_until(|| query(self.port.number(), "srvr").is_some()).unwrap();
    }

    /// Adds a line to `zoo.cfg`, restarts the server, and waits until it serves clients.
    pub fn restart_with(&mut self, line: &str) {
        let file = std::fs::File::options().append(true).open(self.process.dir().join("zoo.cfg"));
        writeln!(file.unwrap(), "{line}").unwrap();
        self.restart();
        self.wait_until_serving().unwrap();
    }

    /// Restarts the server as if the node had already had this many children.
    pub fn restart_with_counter(&mut self, node: &str, count: u32) {
        self.kill();
        let status = java()
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/zookeeper/SetCounter.java"))
            .args([self.process.dir().as_os_str(), node.as_ref(), count.to_string().as_ref()])
            .status();
        assert!(status.unwrap().success(), "can't set the counter of {node}");
        self.restart();
        self.wait_until_serving().unwrap();
    }

    /// Returns `leader`, `follower` or `standalone`, or `None` if the server doesn't serve clients.
    pub fn mode(&self) -> Option<String> {
        if self.process.is_running() { mode(self.port()) } else { None }
    }

    /// Returns the reply to a four-letter word, such as `srvr`.
    pub fn query(&self, word: &str) -> String {
        query(self.port(), word).unwrap()
    }
}

/// Returns a command that runs Java with the server's classes.
fn java() -> Command {
    let mut command = Command::new(programs::java());
    command
        .args(["-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
        // A killed JVM would leave its file of performance data behind.
        .arg("-XX:-UsePerfData")
        .args(["-cp", &programs::zookeeper_classpath()]);
    command
}

fn mode(port: u16) -> Option<String> {
    let reply = query(port, "srvr")?;
    reply.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned)
}

/// Returns the reply to a four-letter word, such as `srvr`.
fn query(port: u16, word: &str) -> Option<String> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).ok()?;
    socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    socket.write_all(word.as_bytes()).ok()?;
    let mut reply = String::new();
    socket.read_to_string(&mut reply).ok()?;
    Some(reply)
}
