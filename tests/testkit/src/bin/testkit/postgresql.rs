//! PostgreSQL with a superuser `shop`, its replica, and PgBouncer.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use fencelock_testkit::process::{EarlyExit, ServerProcess, start_with_retries};
use fencelock_testkit::{DataDir, Port, programs};
use rustix::process::Signal;

use crate::commands::{run, without_root};
use crate::services::{Service, fetch};

pub(crate) fn primary() -> Service {
    fetch("postgresql");
    start_with_retries(|| {
        let dir = DataDir::prefer_memory();
        let mut initdb = without_root(&program("initdb"), dir.path());
        initdb.args(["--username=shop", "--auth=trust", "--encoding=UTF8", "--locale=C"]);
        run(initdb.arg("--no-sync").arg(dir.path().join("data")));
        serve("FENCELOCK_TEST_POSTGRESQL_URL", dir)
    })
}

/// Starts a streaming replica. It is asynchronous, so a test must wait for its own changes there.
pub(crate) fn replica(primary_url: &str) -> Service {
    fetch("postgresql");
    start_with_retries(|| {
        let dir = DataDir::prefer_memory();
        let mut backup = without_root(&program("pg_basebackup"), dir.path());
        backup.args(["--dbname", primary_url, "--write-recovery-conf", "--checkpoint=fast"]);
        backup.args(["--no-sync", "--no-manifest", "--pgdata"]).arg(dir.path().join("data"));
        // The unprivileged user can't look for certificates in root's home folder.
        run(backup.env("PGSSLMODE", "disable"));
        serve("FENCELOCK_TEST_POSTGRESQL_REPLICA_URL", dir)
    })
}

/// Starts PgBouncer in transaction mode. It accepts every database and user of the server.
pub(crate) fn pgbouncer(primary_url: &str) -> Service {
    fetch("pgbouncer");
    let pgbouncer = PathBuf::from(programs::find("pgbouncer"));
    let address = primary_url
        .split(['@', '/'])
        .find_map(|part| part.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()));
    let (server_host, server_port) = address.expect("the URL of PostgreSQL needs a host and port");
    start_with_retries(|| {
        let (port, dir) = (Port::reserve(), DataDir::prefer_memory());
        // Round robin moves a client between connections, which exposes any use of session state.
        let settings = format!(
            "[databases]
* = host={server_host} port={server_port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {}
unix_socket_dir =
pool_mode = transaction
server_round_robin = 1
server_idle_timeout = 5
max_client_conn = 300
ignore_startup_parameters = extra_float_digits
auth_type = trust
auth_file = users.txt
auth_user = shop
auth_query = SELECT usename, 'unused' FROM pg_user WHERE usename = $1
",
            port.number()
        );
        std::fs::write(dir.path().join("pgbouncer.ini"), settings).unwrap();
        std::fs::write(dir.path().join("users.txt"), "\"shop\" \"\"\n").unwrap();
        let mut command = without_root(&pgbouncer, dir.path());
        command.arg("pgbouncer.ini");
        let mut process = ServerProcess::start(command, dir);
        process.wait_until(|| TcpStream::connect(port.host()).is_ok())?;
        let variables = vec![("FENCELOCK_TEST_PGBOUNCER_URL", url(&port))];
        Ok(Service { variables, _servers: Box::new((process, port)) })
    })
}

/// Starts a server on the folder `data` in `dir`.
fn serve(variable: &'static str, dir: DataDir) -> Result<Service, EarlyExit> {
    let port = Port::reserve();
    let number = port.number().to_string();
    let mut command = without_root(&program("postgres"), dir.path());
    command
        .args(["-p", &number, "--listen_addresses=127.0.0.1", "--unix_socket_directories="])
        // The slot makes the primary keep its log until a slow replica has received it.
        .args(["--wal_receiver_create_temp_slot=on", "--max_connections=300", "-D"])
        .arg(dir.path().join("data"));
    if !DataDir::is_durable() {
        command.args(["--fsync=off", "--full_page_writes=off", "--synchronous_commit=off"]);
    }
    // After SIGKILL, the server's shared memory would stay allocated.
    let mut process = ServerProcess::start_with_stop_signal(command, dir, Signal::QUIT);
    let mut probe = Command::new(program("pg_isready"));
    probe.args(["-q", "-h", "127.0.0.1", "-p", &number]);
    process.wait_until(|| probe.status().unwrap().success())?;
    Ok(Service { variables: vec![(variable, url(&port))], _servers: Box::new((process, port)) })
}

fn url(port: &Port) -> String {
    format!("postgresql://shop@{}/postgres", port.host())
}

/// Returns the path of a program of the same installation as `postgres`.
fn program(name: &str) -> PathBuf {
    std::fs::canonicalize(programs::postgres()).unwrap().with_file_name(name)
}
