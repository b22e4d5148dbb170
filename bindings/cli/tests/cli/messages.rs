//! `run` is silent while all is well, because cron sends a mail for each message.

use fencelock_testkit::CertificateAuthority;
use fencelock_testkit::redis::{RedisSentinel, RedisServer, SECOND_PORT};

use crate::fixture::{Fixture, on_each_backend};

/// Checks that only `doctor` gives this advice, and not a good or a skipped run.
fn check_left_to_doctor(url: String, advice: &str) {
    let fixture = Fixture { url, ..Fixture::file() };
    let name = fixture.name();
    // The command outlasts the check of the server's settings, which runs in the background.
    let cron = ["run", "-n", "-E", "99", "--min-hold", "1h", "--max-hold", "2h", &name];
    for code in [0, 99] {
        fixture.run(&[&cron[..], &["sleep", "0.3"]].concat()).assert_silent(code);
    }
    let doctor = fixture.run(&["doctor"]);
    assert!(doctor.output.contains(advice) || doctor.errors.contains(advice), "{doctor:?}");
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn advice_on_eviction_and_ignored_options_is_left_to_doctor() {
    let server =
        RedisServer::start_with(&["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"]);
    check_left_to_doctor(server.url(), "noeviction");
    check_left_to_doctor(format!("{}1?socket_timeout=5", server.url()), "socket_timeout");
}

#[test]
#[ignore = "slow: make test-cli"]
fn advice_on_replicas_is_left_to_doctor_slow() {
    let service = RedisSentinel::start_with_default_times(1);
    service.servers[0].query::<()>(&["ACL", "SETUSER", "default", "-wait"]);
    check_left_to_doctor(service.url(), "lacks WAIT");
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn advice_on_tls_is_left_to_doctor() {
    let authority = CertificateAuthority::new("test");
    let (cert, key) = authority.sign("server", "127.0.0.1", 2100);
    let (cert, key) = (cert.to_str().unwrap(), key.to_str().unwrap());
    let files = ["--tls-cert-file", cert, "--tls-key-file", key];
    let options = ["--tls-port", SECOND_PORT, "--tls-auth-clients", "no"];
    let server = RedisServer::start_with(&[files, options].concat());
    let url = format!("rediss://127.0.0.1:{}/?ssl_cert_reqs=none", server.second_port());
    check_left_to_doctor(url, "certificate");
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn advice_on_polling_is_left_to_doctor() {
    let server = RedisServer::start_with(&["--rename-command", "PUBLISH", ""]);
    check_left_to_doctor(server.url(), "waiters poll");
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn a_run_that_must_poll_while_it_waits_is_silent() {
    let server = RedisServer::start_with(&["--rename-command", "SUBSCRIBE", ""]);
    let fixture = Fixture { url: server.url(), ..Fixture::file() };
    let name = fixture.name();
    let holder = fixture.hold(&name, &[]);
    let late = fixture.run(&["run", "-w", "1", "-E", "9", &name, "true"]);
    late.assert_failed(9, "not acquired within");
    holder.end().assert_silent(0);
}

#[test]
fn advice_on_a_long_ttl_is_not_written_to_a_pipe() {
    let fixture = Fixture::file();
    fixture.run(&["run", "--ttl", "2h", &fixture.name(), "true"]).assert_silent(0);
}

on_each_backend! {
    fn only_a_wait_that_times_out_gives_a_reason(fixture) {
        let name = fixture.name();
        // ZooKeeper's sessions are shorter than this ttl.
        let holder = fixture.hold(&name, &["--ttl", "1h"]);
        let late = fixture.run(&["run", "-w", "0.2", "-E", "9", &name, "true"]);
        late.assert_failed(9, "not acquired within");
        for options in [["-w", "0"], ["-n", "-w600"]] {
            fixture.run(&[&["run"], &options[..], &[&name, "true"]].concat()).assert_silent(1);
        }
        holder.end().assert_silent(0);
    }
}
