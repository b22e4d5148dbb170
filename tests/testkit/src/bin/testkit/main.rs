//! The command `testkit`, which starts real servers for tests in any language.

#![allow(clippy::unwrap_used, reason = "a panic prints its message and ends the servers")]

mod commands;
mod deployments;
mod mysql;
mod postgresql;
mod services;

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

const USAGE: &str = "\
usage: testkit run SERVICE[,SERVICE...] COMMAND [ARGUMENT...]
       testkit serve redis [sentinel|cluster|tls]
       testkit serve sentinel NAME SERVER_CONFIG SENTINEL_CONFIG
       testkit serve proxy PORT
       testkit serve single|replicated redis|mongodb|zookeeper

run    Runs a command with its own servers, and ends them however the command ends.
       The services are redis, mongodb, zookeeper, postgresql, postgresql_replica, pgbouncer,
       mariadb, mysql, and all. The replica and PgBouncer also start postgresql.
       The command finds each one in FENCELOCK_TEST_<SERVICE>_URL, and this program in
       FENCELOCK_TEST_KIT. If a service's variable is already set, the service isn't started.

serve  Starts a server for one test, and prints its URL. Each input line is a request, and
       the reply is `ok`. The server ends when the input closes.
       Redis takes `freeze`, `thaw` and `restart`. The proxy stands in front of the Redis at this
       port, and takes `delay MILLISECONDS`, `cut` and `heal`.
       Sentinel (with the password `sesame`), the cluster and the TLS server take no requests.
       `serve sentinel` starts a primary, two replicas and three sentinels with these lines in
       their configuration files, and prints their ports in that order after the URL. It takes
       `stop PORT` (SIGTERM), `kill PORT`, and `start PORT`, which first waits for the exit.
       A single server takes `freeze`, `thaw`, `delay MILLISECONDS` for its replies, and
       `close SECONDS` for connections that idle so long.
       Replicated servers have their default election times. `kill` ends the leader, and waits for
       the next one. ZooKeeper's leader can also `freeze`, and Sentinel takes `set OPTION VALUE`.
       MongoDB takes `isolate` for its primary, and `lag MILLISECONDS` for its secondaries.";

fn main() -> ExitCode {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("testkit: {}", panic.payload_as_str().unwrap_or("failed"));
    }));
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let outcome = std::panic::catch_unwind(|| match arguments.as_slice() {
        [verb, services, program, arguments @ ..] if verb == "run" => {
            run(&services.to_string_lossy(), program, arguments)
        }
        [verb, service] if verb == "serve" && service == "redis" => serve_redis(),
        [verb, service, kind] if verb == "serve" && service == "redis" => {
            deployments::serve_redis(&kind.to_string_lossy())
        }
        [verb, kind, name, servers, sentinels] if verb == "serve" && kind == "sentinel" => {
            let [name, servers, sentinels] =
                [name, servers, sentinels].map(|it| it.to_string_lossy());
            deployments::serve_custom_sentinel(&name, &servers, &sentinels)
        }
        [verb, service, port] if verb == "serve" && service == "proxy" => {
            serve_proxy(port.to_string_lossy().parse().expect("PORT must be a number"))
        }
        [verb, size, backend] if verb == "serve" && size == "single" => {
            deployments::serve_single(&backend.to_string_lossy())
        }
        [verb, size, backend] if verb == "serve" && size == "replicated" => {
            deployments::serve_replicated(&backend.to_string_lossy())
        }
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    });
    outcome.unwrap_or(ExitCode::FAILURE)
}

fn run(names: &str, program: &OsString, arguments: &[OsString]) -> ExitCode {
    let services = services::start(names);
    // SIGINT is caught and ignored. The terminal sends Ctrl-C to the command too, and the servers
    // must outlive the command's cleanup.
    let mut signals = Signals::new([SIGCHLD, SIGINT, SIGTERM]).unwrap();
    let mut child = Command::new(program)
        .args(arguments)
        .env("FENCELOCK_TEST_KIT", std::env::current_exe().unwrap())
        .envs(services.iter().flat_map(|service| service.variables.clone()))
        .spawn()
        .unwrap_or_else(|e| panic!("can't run {}: {e}", program.display()));
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap());
            return ExitCode::from(code as u8);
        }
        if signals.wait().any(|signal| signal == SIGTERM) {
            kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        }
    }
}

fn serve_redis() -> ExitCode {
    let mut server = RedisServer::start();
    serve(&server.url(), |request| match request {
        ["freeze"] => server.freeze(),
        ["thaw"] => server.thaw(),
        ["restart"] => server.restart(),
        other => panic!("unknown request {other:?}; expected freeze, thaw or restart"),
    })
}

fn serve_proxy(server_port: u16) -> ExitCode {
    let proxy = Proxy::to(server_port);
    serve(&proxy.redis_url(), |request| match request {
        ["delay", ms] => proxy.delay(Duration::from_millis(ms.parse().expect("milliseconds"))),
        ["cut"] => proxy.cut(),
        ["heal"] => proxy.heal(),
        other => panic!("unknown request {other:?}; expected delay MILLISECONDS, cut or heal"),
    })
}

/// Prints the URL, and then passes the words of each input line to `handle`.
fn serve(url: &str, mut handle: impl FnMut(&[&str])) -> ExitCode {
    println!("{url}");
    for line in std::io::stdin().lines() {
        handle(&line.unwrap().split_whitespace().collect::<Vec<_>>());
        println!("ok");
    }
    ExitCode::SUCCESS
}
