//! Tests of a request that arrives after its waiter has withdrawn, through the public API.

use fencelock_testkit::proxy::Proxy;
use redis::FromRedisValue;

use super::*;
use crate::{Client, LockOptions};

/// Returns the number of scripts that the server has run or rejected.
fn script_calls(connection: &mut Connection) -> u64 {
    let stats: String = redis::cmd("INFO").arg("commandstats").query(connection).unwrap();
    let calls = |line: &str| line.split(['=', ',']).nth(1).unwrap().parse::<u64>().unwrap();
    stats.lines().filter(|line| line.starts_with("cmdstat_eval")).map(calls).sum()
}

fn command<T: FromRedisValue>(connection: &mut Connection, command: &[&str]) -> T {
    redis::cmd(command[0]).arg(&command[1..]).query(connection).unwrap()
}

/// Acquires a lock through a proxy that holds back the first request. That request arrives after
/// the wait and its cleanup are over, and must find the tombstone.
async fn check_late_enqueue(wait: Duration, expected: Option<crate::ErrorKind>) {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let mut raw = raw(server.port());
    let url = format!("{}?fl.request_timeout_ms=300", proxy.redis_url());
    let client = Client::connect(&url).await.unwrap();
    let lock = client.lock_with("a", LockOptions::new().ttl(TTL)).unwrap();
    // The server must know the scripts. Otherwise, it would reject the late request for that
    // reason.
    lock.acquire().await.unwrap().release().await.unwrap();

    proxy.pause_connections();
    match lock.acquire_timeout(wait).await {
        Ok(lease) => {
            assert_eq!(expected, None);
            lease.release().await.unwrap();
        }
        Err(error) => assert_eq!(Some(error.kind()), expected),
    }
    wait_until("the tombstone", || {
        let keys: Vec<String> = command(&mut raw, &["KEYS", "*~fl1:q:*"]);
        async move { !keys.is_empty() }
    })
    .await;
    assert_eq!(command::<Option<String>>(&mut raw, &["GET", "fencelock:a"]), None);

    let before = script_calls(&mut raw);
    proxy.resume_connections();
    wait_until("the late request", || {
        let calls = script_calls(&mut raw);
        async move { calls > before }
    })
    .await;
    let holder: Option<String> = command(&mut raw, &["GET", "fencelock:a"]);
    assert_eq!(holder, None, "a request of an ended owner id took the lock");
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g7_a_request_that_arrives_after_its_timeout_finds_the_tombstone_slow() {
    check_late_enqueue(ms(100), Some(crate::ErrorKind::Unavailable)).await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g7_a_request_that_arrives_after_the_release_finds_the_tombstone_slow() {
    check_late_enqueue(ms(10_000), None).await;
}
