//! MySQL and MariaDB, each with a user `shop` who may do anything. No data needs to survive a crash.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fencelock_testkit::process::{EarlyExit, ServerProcess, start_with_retries};
use fencelock_testkit::{DataDir, Port, programs};

use crate::commands::{run, without_root};
use crate::services::{Service, fetch};

const INIT_SQL: &str = "\
CREATE DATABASE shop;
CREATE USER shop;
GRANT ALL ON *.* TO shop WITH GRANT OPTION;
";

pub(crate) fn mariadb() -> Service {
    fetch("mariadb");
    start_with_retries(|| {
        let dir = DataDir::prefer_memory();
        run(command(&programs::find("mariadb-install-db"), &dir).arg("--skip-test-db"));
        let mut server = command(&programs::find("mariadbd"), &dir);
        server.arg("--innodb-log-file-size=16M");
        serve("FENCELOCK_TEST_MARIADB_URL", server, dir)
    })
}

pub(crate) fn mysql() -> Service {
    fetch("mysql");
    let options = ["--innodb-redo-log-capacity=16M", "--innodb-doublewrite=OFF", "--mysqlx=OFF"];
    start_with_retries(|| {
        let dir = DataDir::prefer_memory();
        run(command(&programs::mysqld(), &dir).args(options).arg("--initialize-insecure"));
        let mut server = command(&programs::mysqld(), &dir);
        server.args(options);
        serve("FENCELOCK_TEST_MYSQL_URL", server, dir)
    })
}

/// Returns a command for a program that keeps all its files in `dir`.
fn command(program: &str, dir: &DataDir) -> Command {
    let mut command = without_root(Path::new(program), dir.path());
    let path = dir.path().display();
    // In a shared tmpdir, a starting server would delete the temporary tables of the others.
    command.args(["--no-defaults", &format!("--datadir={path}/data"), &format!("--tmpdir={path}")]);
    command
}

fn serve(variable: &'static str, mut server: Command, dir: DataDir) -> Result<Service, EarlyExit> {
    let (port, path) = (Port::reserve(), dir.path().display());
    std::fs::write(dir.path().join("init.sql"), INIT_SQL).unwrap();
    server
        .args([format!("--init-file={path}/init.sql"), format!("--socket={path}/sock")])
        .args([&format!("--port={}", port.number()), "--bind-address=127.0.0.1"])
        .args(["--skip-name-resolve", "--max-connections=300", "--skip-log-bin"])
        .arg("--innodb-flush-log-at-trx-commit=0");
    let mut process = ServerProcess::start(server, dir);
    // The greeting names the plugin for passwords. Until `shop` exists, the reply is an error.
    process.wait_until(|| greeting(&port).is_some_and(|text| text.contains("_password")))?;
    let variables = vec![(variable, format!("mysql://shop@{}/shop", port.host()))];
    Ok(Service { variables, _servers: Box::new((process, port)) })
}

/// Returns the first data that the server sends on a new connection.
fn greeting(port: &Port) -> Option<String> {
    let mut socket = TcpStream::connect(port.host()).ok()?;
    socket.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    let mut greeting = [0; 1024];
    let len = socket.read(&mut greeting).ok()?;
    Some(String::from_utf8_lossy(&greeting[..len]).into_owned())
}
