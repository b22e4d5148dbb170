//! Running work keeps its key after an outage that has outlasted its lease.

use fencelock::{Client, ErrorKind, LockOptions};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisSentinel, RedisServer};
use tokio::time::sleep;

use super::restarts::{LONG_TTL, PAST_GRACE, spawn_rival};
use crate::common::{expect_soon, lock, ms, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_failover_beyond_the_ttl_admits_no_rival_until_the_work_ends() {
    let mut sentinel = tokio::task::block_in_place(|| RedisSentinel::start(1));
    sentinel.set_option("down-after-milliseconds", "4000");
    let client = Client::connect(&sentinel.url()).await.unwrap();
    let lease = lock(&client, "a", ms(3_000)).acquire().await.unwrap();
    let rival = spawn_rival(&sentinel.url(), "a").await;
    let old = sentinel.primary();
    sentinel.servers.iter_mut().filter(|it| it.port() == old).for_each(RedisServer::kill);
    wait_until("the failover", || async { sentinel.primary() != old }).await;
    sleep(PAST_GRACE + ms(6_000)).await;
    assert!(lease.is_lost() && !rival.is_finished());
    assert_eq!(lease.release().await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(expect_soon("the rival", rival).await.unwrap().token() > lease.token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_late_key_obeys_max_hold_and_a_forced_release() {
    let mut server = RedisServer::start();
    let (client, options) =
        (Client::connect(&server.url()).await.unwrap(), LockOptions::new().ttl(ms(2_000)));
    let limited = client.lock_with("limited", options.max_hold(ms(7_000))).unwrap();
    let _leases = [
        limited.acquire().await.unwrap(),
        lock(&client, "forced", ms(2_000)).acquire().await.unwrap(),
    ];
    server.kill();
    sleep(ms(3_000)).await;
    server.restart();
    let count = || server.query::<u8>(&["EXISTS", "fencelock:limited", "fencelock:forced"]);
    wait_until("the restores", || async { count() == 2 }).await;
    assert!(Client::connect(&server.url()).await.unwrap().force_release("forced").await.unwrap());
    sleep(ms(6_500)).await;
    assert_eq!(count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_key_never_returns_once_a_run_has_answered_after_its_grace_period() {
    let mut server = RedisServer::start();
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    let lease = lock(&client, "a", ms(2_000)).acquire().await.unwrap();
    network.redirect(1);
    server.restart();
    let other = Client::connect(&server.url()).await.unwrap();
    lock(&other, "b", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    lease.lost().await;
    network.redirect(server.port());
    for _ in ["the run that has answered", "the next run"] {
        sleep(ms(1_500)).await;
        assert!(!server.query::<bool>(&["EXISTS", "fencelock:a"]));
        server.restart();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_restored_key_runs_out_if_its_block_can_no_longer_release_it() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = lock(&client, "a", ms(3_000)).acquire().await.unwrap();
    server.restart();
    expect_soon("the end of the key", lease.run_out()).await;
}
