//! The option `restart_grace` sets the wait after a restart and the probes, or turns both off.

use std::time::Instant;

use fencelock::Client;
use fencelock_testkit::redis::{RedisServer, calls};
use tokio::time::sleep;

use super::restarts::LONG_TTL;
use crate::common::{lock, ms};

async fn connect(server: &RedisServer, grace_ms: u32) -> Client {
    Client::connect(&format!("{}?fl.restart_grace_ms={grace_ms}", server.url())).await.unwrap()
}

/// Returns the number of scripts that the server runs in the next three seconds.
async fn count_scripts(server: &RedisServer) -> u64 {
    server.query::<()>(&["CONFIG", "RESETSTAT"]);
    sleep(ms(3_000)).await;
    calls(&mut server.connection().await.unwrap(), &["ping", "eval", "evalsha"]).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_try_waits_for_a_longer_grace_period_and_a_holder_probes_less_often() {
    let mut server = RedisServer::start();
    let client = connect(&server, 9_000).await;
    let began = Instant::now();
    server.restart();
    let _lease = lock(&client, "a", LONG_TTL).try_acquire().await.unwrap();
    assert!((ms(9_000)..ms(11_000)).contains(&began.elapsed()), "{:?}", began.elapsed());
    sleep(ms(750)).await;
    assert_eq!(count_scripts(&server).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zero_turns_off_the_wait_the_probes_and_the_restores() {
    let mut server = RedisServer::start();
    let client = connect(&server, 0).await;
    let job = client.lock_with("job", fencelock::LockOptions::new().min_hold(LONG_TTL)).unwrap();
    for is_flush in [true, false] {
        job.try_acquire().await.unwrap().release().await.unwrap();
        let lease = lock(&client, "a", LONG_TTL).try_acquire().await.unwrap();
        sleep(ms(750)).await;
        assert_eq!(count_scripts(&server).await, 0);
        if is_flush {
            server.query(&["FLUSHALL"])
        } else {
            server.restart()
        }
        lease.lost().await;
        sleep(ms(300)).await;
        let began = Instant::now();
        lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().release().await.unwrap();
        assert!(began.elapsed() < ms(700) && client.list().await.unwrap().is_empty());
    }
    assert!(client.guarantees().await.unwrap()[0].text.contains("restart_grace is 0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_zero_keeps_the_guard_against_evictions() {
    let server =
        RedisServer::start_with(&["--maxmemory", "99mb", "--maxmemory-policy", "volatile-lru"]);
    let client = connect(&server, 0).await;
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    while server.query(&["EXISTS", "fencelock:a"]) {}
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "99mb"]);
    lease.lost().await;
    sleep(ms(1_000)).await;
    assert!(server.query::<String>(&["GET", "fencelock:a"]).contains(&lease.owner()));
}
