//! Commands that cron starts on several hosts.

use fencelock_testkit::redis::RedisServer;

use crate::fixture::{Fixture, Running};

#[test]
#[ignore = "slow: make test-cli"]
fn a_job_runs_once_after_a_stall_slow() {
    let server = RedisServer::start();
    let fixture = Fixture { url: server.url(), ..Fixture::file() };
    fixture.run(&["run", "first", "true"]).assert_silent(0);
    // The first stall meets the connection, and the second only the attempt.
    for (paused, name) in [("ALL", "a"), ("WRITE", "b")] {
        server.query::<()>(&["CLIENT", "PAUSE", "3000", paused]);
        let cron = || fixture.start(&["run", "-n", "-E", "99", "--min-hold", "30s", name, "true"]);
        let (hosts, alone) = ([cron(), cron()], fixture.start(&["run", "-n", "alone", "true"]));
        let mut codes = hosts.map(|host| host.end().code());
        codes.sort_unstable();
        assert_eq!((codes, alone.end().code()), ([0, 99], 0), "{paused}");
    }
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn g1_the_prefix_comes_from_the_environment() {
    let shared = Fixture::server("REDIS");
    let prefixed = Fixture { url: format!("{}&fl.prefix=shop:", shared.url), ..Fixture::file() };
    let name = shared.name();
    let holder = prefixed.hold(&name, &[]);
    let mut rival = shared.fencelock(&["run", "-n", &name, "true"]);
    rival.env("FENCELOCK_PREFIX", "shop:");
    Running::start(rival).end().assert_silent(1);
    assert_eq!(holder.end().code(), 0);
}
