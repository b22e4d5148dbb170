//! Tests the command. It must leave no server behind, however it ends.

#![allow(clippy::unwrap_used, reason = "a test fails if its helper fails")]

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use fencelock_testkit::process::wait_for;
use fencelock_testkit::redis::RedisServer;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

fn testkit(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_testkit"));
    command.args(arguments).env_remove("FENCELOCK_TEST_REDIS_URL");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    command
}

fn read_line(child: &mut Child) -> String {
    BufReader::new(child.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
}

/// Runs a script with Redis. Returns the command, the server's socket, and a connection to it.
fn run_with_redis(setup: &str, script: &str) -> (Child, PathBuf, UnixStream) {
    let script = format!("{setup}\necho ${{FENCELOCK_TEST_REDIS_UNIX_URL#*://}}\n{script}");
    let mut child = testkit(&["run", "redis", "sh", "-c", &script]).spawn().unwrap();
    let socket = PathBuf::from(read_line(&mut child));
    let connection = UnixStream::connect(&socket).unwrap();
    (child, socket, connection)
}

fn replies(mut connection: &UnixStream) -> bool {
    connection.write_all(b"PING\r\n").is_ok()
        && BufReader::new(connection).lines().next().is_some_and(|line| line.is_ok())
}

#[test]
#[ignore = "needs a server: make test-core"]
fn sigterm_reaches_the_command_and_ends_the_servers() {
    let (mut child, socket, connection) = run_with_redis("", "read line");
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let _open_input = child.stdin.take();
    assert_eq!(child.wait().unwrap().code(), Some(128 + 15));
    assert!(!replies(&connection) && !socket.parent().unwrap().exists());
}

#[test]
#[ignore = "needs a server: make test-core"]
fn servers_outlive_the_cleanup_of_the_command_after_ctrl_c() {
    let cleanup = "trap 'echo cleanup; read line; exit 7' INT";
    let (mut child, socket, connection) = run_with_redis(cleanup, "while :; do sleep 0.1; done");
    kill_process_group(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(read_line(&mut child), "cleanup");
    assert!(replies(&connection));
    assert_eq!(child.wait().unwrap().code(), Some(7));
    assert!(!replies(&connection) && !socket.parent().unwrap().exists());
}

#[test]
#[ignore = "needs a server: make test-core"]
fn sigkill_leaves_no_server_and_no_folder() {
    let (mut child, socket, connection) = run_with_redis("", "read line");
    kill_process_group(Pid::from_child(&child), Signal::KILL).unwrap();
    child.wait().unwrap();
    wait_for("the end of the server", || (!replies(&connection)).then_some(()));
    wait_for("the removal of its folder", || (!socket.parent().unwrap().exists()).then_some(()));
}

#[test]
fn a_service_that_the_environment_names_is_not_started() {
    let mut command = testkit(&["run", "redis", "printenv", "FENCELOCK_TEST_REDIS_URL"]);
    let output = command.env("FENCELOCK_TEST_REDIS_URL", "redis://outer/").output().unwrap();
    assert_eq!(output.stdout, b"redis://outer/\n");
}

#[test]
fn a_server_that_exits_is_reported_with_its_log() {
    let mut command = testkit(&["run", "redis", "true"]);
    let output = command.env("FENCELOCK_TEST_REDIS_SERVER", "echo").output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(error.contains("echo has exited; the end of its log:\n--port "), "{error}");
}

#[test]
#[ignore = "needs a server: make test-core"]
fn a_served_proxy_cuts_and_heals_on_request() {
    let server = RedisServer::start();
    let mut child = testkit(&["serve", "proxy", &server.port().to_string()]).spawn().unwrap();
    let url = read_line(&mut child);
    for (request, is_reachable) in [("cut", false), ("heal", true), ("delay 1", true)] {
        writeln!(child.stdin.as_ref().unwrap(), "{request}").unwrap();
        assert_eq!(read_line(&mut child), "ok");
        let ping = redis::Client::open(url.as_str())
            .and_then(|mut client| redis::cmd("PING").exec(&mut client));
        assert_eq!(ping.is_ok(), is_reachable, "after {request}");
    }
    assert!(child.wait().unwrap().success());
}

#[test]
#[ignore = "slow: make test-core"]
fn a_replica_starts_the_server_that_it_follows_slow() {
    let variables = ["FENCELOCK_TEST_POSTGRESQL_URL", "FENCELOCK_TEST_POSTGRESQL_REPLICA_URL"];
    let mut command = testkit(&["run", "postgresql_replica", "printenv"]);
    let output = command.env_remove(variables[0]).env_remove(variables[1]).output().unwrap();
    let environment = String::from_utf8(output.stdout).unwrap();
    for variable in variables {
        assert!(environment.contains(&format!("{variable}=postgresql://")), "{variable}");
    }
}
