//! A server that `run` can't reach, at its start or while the command runs.

use std::fs;
use std::time::{Duration, Instant};

use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use rustix::process::Signal;

use crate::fixture::{Fixture, Running, on_each_backend, until};

const UNAVAILABLE: i32 = 69;
const LOST: i32 = 75;
const WAITS: &str = "cannot connect yet";

/// Two hosts of one server. The remote one reaches the server through the proxy.
struct Hosts {
    proxy: Proxy,
    remote: Fixture,
    local: Fixture,
}

impl Hosts {
    fn new(scheme: &str, port: u16, query: &str) -> Self {
        let url = |port| format!("{scheme}://127.0.0.1:{port}/?fl.connect_timeout_ms=2000{query}");
        let (host, proxy) = (|port| Fixture { url: url(port), ..Fixture::file() }, Proxy::to(port));
        Hosts { remote: host(proxy.port()), local: host(port), proxy }
    }

    fn drop_all_data(&self) {
        for direction in [Direction::Requests, Direction::Replies] {
            self.proxy.inject(direction, Fault::Discard);
        }
    }
}

macro_rules! on_each_server {
    ($(fn $test:ident($hosts:ident) $body:block)*) => {$(
        mod $test {
            use super::*;

            fn check($hosts: &Hosts) $body

            #[test]
            #[ignore = "slow: make test-cli"]
            fn redis_slow() {
                let server = RedisServer::start();
                check(&Hosts::new("redis", server.port(), ""));
            }

            #[test]
            #[ignore = "slow: make test-cli"]
            fn mongodb_slow() {
                let server = MongoServer::start();
                check(&Hosts::new("mongodb", server.port(), "&directConnection=true"));
            }

            #[test]
            #[ignore = "slow: make test-cli"]
            fn zookeeper_slow() {
                let server = ZooKeeperServer::start();
                check(&Hosts::new("zookeeper", server.port(), ""));
            }
        }
    )*};
}

/// Starts a command that prints its pid, and runs `on_term` at a TERM.
fn start(host: &Fixture, options: &[&str], on_term: &str) -> (Running, String) {
    let script =
        format!("exec 2>/dev/null; trap '{on_term}' TERM; echo $$; while :; do sleep 0.05; done");
    let mut run = host.start(&[&["run"], options, &["a", "--", "sh", "-c", &script]].concat());
    let pid = run.line();
    (run, pid)
}

/// Checks that the next holder no longer finds this process.
fn assert_ends_before_successor(hosts: &Hosts, pid: &str) {
    let has_ended = format!("! test -e /proc/{pid}");
    hosts.local.run(&["run", "-w", "50", "a", "sh", "-c", &has_ended]).assert_silent(0);
}

on_each_server! {
    fn g1_a_command_that_is_cut_off_stops_before_its_successor_starts(hosts) {
        let (run, pid) = start(&hosts.remote, &["--ttl", "12s"], "sleep 1; echo clean; exit");
        hosts.drop_all_data();
        assert_ends_before_successor(hosts, &pid);
        let finished = run.wait();
        assert_eq!((finished.code(), &*finished.output), (LOST, "clean\n"), "{finished:?}");
        assert!(finished.errors.contains("about to expire"), "{finished:?}");
    }

    fn g1_the_deadline_cuts_the_grace_period_short(hosts) {
        let (run, pid) = start(&hosts.remote, &["--ttl", "6s", "--grace", "1h"], "echo TERM");
        hosts.drop_all_data();
        assert_ends_before_successor(hosts, &pid);
        let finished = run.wait();
        assert!(finished.code() == LOST && finished.output.starts_with("TERM"), "{finished:?}");
    }

    fn g1_the_deadline_also_ends_the_grace_period_of_max_hold(hosts) {
        let options = ["--ttl", "6s", "--grace", "1h", "--max-hold", "100ms"];
        let (mut run, pid) = start(&hosts.remote, &options, "echo TERM");
        assert_eq!(run.line(), "TERM");
        hosts.drop_all_data();
        assert_ends_before_successor(hosts, &pid);
        assert_eq!(run.wait().code(), LOST);
    }

    fn g2_a_command_survives_an_outage_of_under_a_third_of_the_ttl(hosts) {
        let holder = hosts.remote.hold("a", &["--ttl", "12s"]);
        // The outage begins just before a renewal, and the test outlasts the first deadline.
        std::thread::sleep(Duration::from_millis(3_700));
        hosts.proxy.cut();
        std::thread::sleep(Duration::from_millis(3_800));
        hosts.proxy.heal();
        assert_eq!(hosts.local.run(&["wait", "-w", "6", "a"]).code(), 1);
        let finished = holder.end();
        assert_eq!(finished.code(), 0, "{finished:?}");
    }

    fn a_first_connection_has_the_patience_of_its_call(hosts) {
        hosts.proxy.cut();
        let log = hosts.remote.path("errors");
        let calls = ["run -n a true", "run -w 50 b true", "run c true", "wait -w 50 d"];
        let runs = calls.map(|call| {
            let errors = fs::File::options().create(true).append(true).open(&log).unwrap();
            let command = hosts.remote.fencelock(&Vec::from_iter(call.split(' ')));
            Running::start_with_errors(command, errors.into())
        });
        until(|| fs::read_to_string(&log).unwrap().lines().count() >= calls.len());
        // This call gives up after the connect timeout, which the others then have outlasted.
        assert_eq!(hosts.remote.run(&["wait", "-n", "e"]).code(), UNAVAILABLE);
        hosts.proxy.heal();
        assert_eq!(runs.map(|run| run.end().code()), [0; 4]);
        assert_eq!(fs::read_to_string(&log).unwrap().matches(WAITS).count(), calls.len());
    }
}

on_each_backend! {
    // ZooKeeper's sessions are shorter than a sixth of this ttl.
    fn a_long_ttl_and_grace_period_stop_no_healthy_command(fixture) {
        let options = ["run", "--ttl", "1h", "--grace", "1h", &fixture.name(), "sleep", "0.2"];
        fixture.run(&options).assert_silent(0);
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_sudden_loss_keeps_its_grace_period_beyond_the_deadline_slow() {
    let fixture = Fixture::file();
    let (run, _) = start(&fixture, &["--ttl", "2s", "--grace", "1h"], "sleep 3; echo clean; exit");
    fixture.run(&["break", "--yes", "a"]).assert_silent(0);
    let finished = run.wait();
    assert_eq!((finished.code(), &*finished.output), (LOST, "clean\n"), "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_pause_that_ends_just_before_the_deadline_stops_no_command_slow() {
    let fixture = Fixture::file();
    let holder = fixture.hold("a", &["--ttl", "12s"]);
    holder.signal(Signal::STOP);
    // TERM is due 2 s before the deadline.
    std::thread::sleep(Duration::from_millis(10_300));
    holder.signal(Signal::CONT);
    assert_eq!(fixture.run(&["wait", "-w", "3", "a"]).code(), 1);
    let finished = holder.end();
    assert_eq!(finished.code(), 0, "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_wait_without_a_timeout_gives_up_on_a_server_that_never_comes_slow() {
    let nowhere = Fixture { url: "redis://127.0.0.1:1/".to_owned(), ..Fixture::file() };
    let finished = nowhere.run(&["run", "a", "true"]);
    assert_eq!(finished.code(), UNAVAILABLE, "{finished:?}");
    assert!(finished.errors.contains("gave up after 30"), "{finished:?}");
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_wrong_password_or_url_fails_at_once_slow() {
    let (server, started) = (RedisServer::start(), Instant::now());
    let address = format!("127.0.0.1:{}", server.port());
    for (url, code) in [
        (format!("redis://nobody:hunter2@{address}/"), 77),
        (format!("redis://{address}/?db=x"), 64),
        (format!("mongodb://{address}/?appName=a?b&hunter2=c"), 64),
    ] {
        let finished = Fixture { url, ..Fixture::file() }.run(&["run", "-w", "50", "a", "true"]);
        finished.assert_failed(code, "");
        assert!(!finished.errors.contains("hunter2"), "{finished:?}");
    }
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}
