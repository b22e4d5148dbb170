//! A single MongoDB server.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use mongodb::Client;
use mongodb::bson::{Document, bson, doc};
use mongodb::options::ClientOptions;

use super::{PASSWORD, USER};
use crate::background::block_on;
use crate::process::{EarlyExit, ServerProcess, in_own_session, start_with_retries};
use crate::{DataDir, Port, programs};

/// A standalone `mongod`, or a member of a replica set.
pub struct MongoServer {
    pub(super) process: ServerProcess,
    port: Port,
    /// True if admin commands authenticate as [`USER`].
    pub(super) has_root_user: bool,
}

impl MongoServer {
    /// Starts a standalone server, and waits until it listens.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a standalone server with more command-line arguments.
    pub fn start_with(arguments: &[&str]) -> Self {
        start_with_retries(|| {
            let mut server = Self::spawn(arguments, false);
            server.wait_until_listening().map(|()| server)
        })
    }

    /// Starts a standalone server that requires authentication.
    pub fn start_with_auth() -> Self {
        let mut server = Self::start_with(&["--auth"]);
        server.create_root_user();
        server
    }

    /// Starts a server without waiting for it. Members with a key file require authentication.
    pub(super) fn spawn(arguments: &[&str], has_key_file: bool) -> Self {
        let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
        // Next to busy tests in one session, contended writes took thirty times as long.
        let mut command = in_own_session(programs::mongod());
        command
            .args(["--bind_ip", "127.0.0.1", "--nounixsocket", "--wiredTigerCacheSizeGB", "0.25"])
            // This enables fail points, and makes members name themselves in their handshakes.
            .args(["--setParameter", "enableTestCommands=1"])
            .args(["--setParameter", "diagnosticDataCollectionEnabled=false"])
            .args(["--port", &port.number().to_string(), "--dbpath"])
            .arg(dir.path())
            .args(arguments);
        if !DataDir::is_durable() {
            // A journal starts with 300 MB by default, which a memory file system would really use.
            command.args(["--wiredTigerEngineConfigString", "log=(prealloc=false,file_max=8MB)"]);
        }
        if has_key_file {
            let file = dir.path().join("key");
            std::fs::write(&file, "c2VzYW1lLXNlc2FtZQ==").unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
            command.arg("--keyFile").arg(file);
        }
        MongoServer { process: ServerProcess::start(command, dir), port, has_root_user: false }
    }

    pub(super) fn wait_until_listening(&mut self) -> Result<(), EarlyExit> {
        self.process.wait_until(|| TcpStream::connect(self.port.host()).is_ok())
    }

    /// Creates the first user. The server allows that without a password from its own host.
    pub(super) fn create_root_user(&mut self) {
        self.create_user(USER, PASSWORD, doc! { "role": "root", "db": "admin" });
        self.has_root_user = true;
    }

    /// Creates a user in the `admin` database.
    pub fn create_user(&self, name: &str, password: &str, role: Document) {
        self.admin(doc! { "createUser": name, "pwd": password, "roles": [role] });
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port.number()
    }

    /// Returns `HOST:PORT`.
    pub fn host(&self) -> String {
        self.port.host()
    }

    /// Returns the URL of this server alone, with [`USER`] if the server requires authentication.
    pub fn url(&self) -> String {
        if self.has_root_user {
            self.url_as(USER, PASSWORD)
        } else {
            format!("mongodb://{}/", self.host())
        }
    }

    /// Returns the URL of this server alone, for another user.
    pub fn url_as(&self, user: &str, password: &str) -> String {
        format!("mongodb://{user}:{password}@{}/", self.host())
    }

    /// Sends SIGSTOP. The server keeps its connections but doesn't reply.
    pub fn freeze(&self) {
        self.process.freeze();
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.process.thaw();
    }

    /// Sends SIGKILL. The data in the journal survives.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Restarts the server with its port and data.
    pub fn restart(&mut self) {
        self.process.restart();
        self.wait_until_listening().unwrap();
    }

    /// Runs a command on the `admin` database, and panics if it fails.
    pub fn admin(&self, command: Document) -> Document {
        self.try_admin(command.clone()).unwrap_or_else(|e| panic!("{command}: {e}"))
    }

    /// Runs a command on the `admin` database.
    ///
    /// Each call connects again, so a fault in one step of a test can't affect the next step.
    pub fn try_admin(&self, command: Document) -> mongodb::error::Result<Document> {
        let url = format!("{}?directConnection=true", self.url());
        block_on(async move {
            let mut options = ClientOptions::parse(url).await?;
            options.server_selection_timeout = Some(Duration::from_secs(10));
            options.connect_timeout = Some(Duration::from_secs(10));
            let client = Client::with_options(options)?;
            let reply = client.database("admin").run_command(command).await;
            client.shutdown().immediate(true).await;
            reply
        })
    }

    /// Sets MongoDB's fail point `failCommand` for the next `times` commands. Zero turns it off.
    pub fn fail_commands(&self, times: i32, data: Document) {
        let mode = if times == 0 { "off".into() } else { bson!({ "times": times }) };
        self.admin(doc! { "configureFailPoint": "failCommand", "mode": mode, "data": data });
    }
}
