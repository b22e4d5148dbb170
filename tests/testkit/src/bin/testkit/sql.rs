//! PostgreSQL and MariaDB, each with a user `shop`. Their data needn't survive a crash.

use std::io::Read;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fencelock_testkit::process::{ServerProcess, start_with_retries};
use fencelock_testkit::{DataDir, Port, programs};
use rustix::process::{Signal, geteuid};

use crate::services::{Service, fetch};

pub(crate) fn postgresql() -> Service {
    fetch("postgresql");
    let postgres = std::fs::canonicalize(programs::find("postgres")).unwrap();
    start_with_retries(|| {
        let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
        let (number, data) = (port.number().to_string(), dir.path().join("data"));
        let mut initdb = without_root(&postgres.with_file_name("initdb"), dir.path());
        initdb.args(["--username=shop", "--auth=trust", "--encoding=UTF8", "--locale=C"]);
        run(initdb.arg("--no-sync").arg(&data));
        let mut command = without_root(&postgres, dir.path());
        command
            .args(["-p", &number, "--listen_addresses=127.0.0.1", "--unix_socket_directories="])
            .args(["--fsync=off", "--full_page_writes=off", "--synchronous_commit=off"])
            .args(["--max_connections=300", "-D"])
            .arg(data);
        // After SIGKILL, the server's shared memory would stay allocated.
        let mut process = ServerProcess::start_with_stop_signal(command, dir, Signal::QUIT);
        let mut probe = Command::new(postgres.with_file_name("pg_isready"));
        probe.args(["-q", "-h", "127.0.0.1", "-p", &number]);
        process.wait_until(|| probe.status().unwrap().success())?;
        let url = format!("postgresql://shop@{}/postgres", port.host());
        let variables = vec![("FENCELOCK_TEST_POSTGRESQL_URL", url)];
        Ok(Service { variables, _servers: Box::new((process, port)) })
    })
}

pub(crate) fn mariadb() -> Service {
    fetch("mariadb");
    let (mariadbd, install_db) = (programs::find("mariadbd"), programs::find("mariadb-install-db"));
    start_with_retries(|| {
        let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
        let path = dir.path().display();
        let init = "CREATE DATABASE shop;\nCREATE USER shop;\nGRANT ALL ON *.* TO shop;\n";
        std::fs::write(dir.path().join("init.sql"), init).unwrap();
        // In a shared tmpdir, a starting server would delete the temporary tables of the others.
        let common =
            ["--no-defaults", &format!("--datadir={path}/data"), &format!("--tmpdir={path}")];
        run(without_root(install_db.as_ref(), dir.path()).args(common).arg("--skip-test-db"));
        let mut command = without_root(mariadbd.as_ref(), dir.path());
        command
            .args(common)
            .args([format!("--init-file={path}/init.sql"), format!("--socket={path}/sock")])
            .args([&format!("--port={}", port.number()), "--bind-address=127.0.0.1"])
            .args(["--skip-name-resolve", "--max-connections=300", "--skip-log-bin"])
            .args(["--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=16M"]);
        let mut process = ServerProcess::start(command, dir);
        process.wait_until(|| greeting(&port).is_some_and(|text| text.contains("MariaDB")))?;
        let url = format!("mysql://shop@{}/shop", port.host());
        let variables = vec![("FENCELOCK_TEST_MARIADB_URL", url)];
        Ok(Service { variables, _servers: Box::new((process, port)) })
    })
}

/// Returns the first data that the server sends on a new connection.
fn greeting(port: &Port) -> Option<String> {
    let mut socket = TcpStream::connect(port.host()).ok()?;
    socket.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    let mut greeting = [0; 1024];
    let len = socket.read(&mut greeting).ok()?;
    Some(String::from_utf8_lossy(&greeting[..len]).into_owned())
}

/// Returns a command for a program that won't run as root. For root, it switches to an
/// unprivileged user, who then owns `dir`.
fn without_root(program: &Path, dir: &Path) -> Command {
    if !geteuid().is_root() {
        return Command::new(program);
    }
    let id = |flag| run(Command::new("id").args([flag, "nobody"])).trim().parse().unwrap();
    let (user, group) = (id("-u"), id("-g"));
    std::os::unix::fs::chown(dir, Some(user), Some(group)).unwrap();
    let setpriv = |capability: Option<&str>| {
        let mut command = Command::new("setpriv");
        command.args([&format!("--reuid={user}"), &format!("--regid={group}"), "--clear-groups"]);
        if let Some(capability) = capability {
            command.args(["--inh-caps", capability, "--ambient-caps", capability]);
            command.arg("--securebits=+no_setuid_fixup");
        }
        command
    };
    // A program in a clone below /root needs a capability to find its files. Docker only allows
    // `dac_override`.
    for capability in [None, Some("+dac_read_search"), Some("+dac_override")] {
        let probe = setpriv(capability).args(["test", "-x"]).arg(program).output();
        if probe.expect("root needs setpriv from util-linux").status.success() {
            let mut command = setpriv(capability);
            command.arg(program);
            return command;
        }
    }
    panic!("only root can run {}; move the clone to a world-readable folder", program.display());
}

/// Runs a command and returns its output. Panics with that output if the command fails.
fn run(command: &mut Command) -> String {
    let output = command.current_dir("/").output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(output.status.success(), "{command:?} failed:\n{stdout}{stderr}");
    stdout.into_owned()
}
