//! `doctor`. Its remedies are tested by following them as it prints them.

use std::fs::File;
use std::io::Write;

use fencelock_testkit::redis::RedisServer;
use serde_json::{Value, json};

use crate::fixture::{Fixture, until};

fn fixture_for(server: &RedisServer) -> Fixture {
    Fixture { url: format!("{}?fl.request_timeout_ms=60000", server.url()), ..Fixture::file() }
}

/// Follows the fix below the line that begins with `finding`, in this file or else in the server's
/// command line. The server isn't restarted.
fn follow(server: &mut RedisServer, finding: &str, file: Option<&File>) {
    let output = fixture_for(server).run(&["doctor"]).output;
    let fix = output.lines().skip_while(|line| !line.starts_with(finding)).nth(1);
    let label = if finding.starts_with("safe") { "Optional: " } else { "Fix: " };
    assert!(fix.is_some_and(|line| line.trim_start().starts_with(label)), "{output}");
    let quoted: Vec<_> = fix.expect(&output).split('`').skip(1).step_by(2).collect();
    let [command, line, arguments] = quoted[..] else { panic!("{output}") };
    server.query::<()>(&Vec::from_iter(command.split(' ')));
    match file {
        Some(mut file) => writeln!(file, "{line}").unwrap(),
        None => server.add_arguments(&Vec::from_iter(arguments.split(' '))),
    }
    until(|| server.query::<String>(&["INFO"]).contains("aof_rewrite_in_progress:0"));
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn g1_after_the_remedies_a_lock_and_other_data_survive_a_crash_of_redis() {
    for has_file in [true, false] {
        let config = tempfile::NamedTempFile::new().unwrap();
        let mut arguments = vec!["--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru"];
        if has_file {
            arguments.extend(["--include", config.path().to_str().unwrap()]);
        }
        let mut server = RedisServer::start_with(&arguments);
        server.query::<()>(&["SET", "other", "data"]);
        let fixture = fixture_for(&server);
        assert_eq!(fixture.run(&["doctor"]).code(), 1);
        for finding in ["risk     restart", "safe     restart", "risk     memory"] {
            follow(&mut server, finding, has_file.then(|| config.as_file()));
        }
        let _holder = fixture.hold("stock", &["--ttl", "10m"]);
        server.restart();
        fixture.run(&["run", "-n", "stock", "true"]).assert_silent(1);
        assert_eq!(server.query::<String>(&["GET", "other"]), "data");
        let doctor = fixture.run(&["doctor"]);
        assert!(doctor.code() == 0 && !doctor.output.contains("Fix:"), "{doctor:?}");
    }
}

#[test]
#[ignore = "slow: make test-cli"]
fn a_redis_that_grants_no_lock_is_a_risk_slow() {
    for (arguments, option, reason) in [
        (&["--replicaof", "127.0.0.1", "1"][..], "", "read-only replica"),
        (&["--maxmemory", "1"], "", "out of memory"),
        (&["--min-replicas-to-write", "1"], "", "too few replicas"),
        (&[], "?fl.replicas=1", "but the server has 0"),
    ] {
        let server = RedisServer::start_with(&[&["--appendonly", "yes"], arguments].concat());
        // The test lock is retried until the request timeout, so that option keeps its default.
        let doctor = Fixture::file().run(&["doctor", &format!("{}{option}", server.url())]);
        let is_reported = |line: &str| line.starts_with("risk") && line.contains(reason);
        assert!(doctor.code() == 1 && doctor.output.lines().any(is_reported), "{doctor:?}");
    }
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn doctor_prints_the_guarantees_and_fails_if_locks_can_be_lost() {
    let fixture = Fixture::file();
    let finished = fixture.run(&["doctor"]);
    assert!(finished.code() == 0 && finished.output.starts_with("safe     reach "), "{finished:?}");
    // The test servers don't save anything to disk.
    let redis = Fixture::server("REDIS");
    let finished = fixture.run(&["doctor", &redis.url]);
    assert!(finished.code() == 1 && finished.output.contains("risk     restart "), "{finished:?}");
    let finished = redis.run(&["doctor", "--json"]);
    let found: Value = serde_json::from_str(&finished.output).unwrap();
    assert_eq!((&found[0]["subject"], &found[0]["safety"]), (&json!("restart"), &json!("risk")));
}

#[test]
#[ignore = "needs a server: make test-cli"]
fn doctor_prints_where_the_locks_are_but_no_password() {
    let (server, fixture) = (RedisServer::start(), Fixture::file());
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]);
    let host = server.host();
    for (url, expected) in [
        (format!(" {}\n", fixture.url), fixture.url.split('?').next().unwrap().to_owned()),
        (
            format!("redis://app:hunter2@{host}/2\r\n"),
            format!(r#"redis://{host}/2, with the prefix "fencelock:""#),
        ),
        (
            format!("redis://{host}?username=app&db=3&password=hunter2&fl.prefix=a:%0A"),
            format!(r#"redis://{host}?db=3, with the prefix "a:\n""#),
        ),
    ] {
        let doctor = fixture.run(&["doctor", &url]);
        let expected = format!("The locks are in {expected}");
        assert_eq!(doctor.output.lines().last(), Some(&*expected), "{doctor:?}");
    }
}
