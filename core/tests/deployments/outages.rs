//! Calls and leases survive slow replies, closed connections and short outages.

use std::time::Duration;

use fencelock::{Client, LockState};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::{ZooKeeperEnsemble, ZooKeeperServer};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::common::{expect_soon, lock, ms, spawn_waiter};

async fn check_calls_survive(url: &str, proxy: &Proxy) {
    let client = Client::connect(url).await.unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| lock(&client, name, ms(30_000)));
    let first = b.acquire().await.unwrap();

    proxy.delay(ms(30));
    a.acquire_timeout(ms(1)).await.expect("slow is not busy").release().await.unwrap();
    proxy.delay(ms(0));

    proxy.close_connections();
    assert_eq!(client.inspect("a").await.unwrap().state, LockState::Free);
    proxy.close_connections();
    assert_eq!(client.list().await.unwrap().len(), 1);
    proxy.close_connections();
    let tried = a.try_acquire().await.unwrap();

    let waiting = spawn_waiter(&client, &b).await;
    first.release().await.unwrap();
    let waited = expect_soon("the handover", waiting).await.unwrap();
    proxy.cut();
    let outage = async {
        sleep(ms(7_000)).await;
        proxy.heal();
    };
    let (acquired, renewed, released, ()) =
        tokio::join!(c.acquire(), waited.renew(), tried.release(), outage);
    renewed.and(released).unwrap();
    acquired.unwrap().release().await.unwrap();
    waited.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_outages_of_redis() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    check_calls_survive(&proxy.redis_url(), &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_outages_of_mongodb() {
    let server = tokio::task::block_in_place(MongoServer::start);
    let proxy = Proxy::to(server.port());
    check_calls_survive(&format!("mongodb://{}/?directConnection=true", proxy.host()), &proxy)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_survive_outages_of_zookeeper() {
    let server = tokio::task::block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    check_calls_survive(&format!("zookeeper://{}/", proxy.host()), &proxy).await;
}

/// Checks outages of almost half the ttl, in which new connections hang too. No connection from
/// before the end of an outage ever replies again.
async fn check_leases_survive_hanging_reconnects(
    port: u16,
    url: fn(&Proxy) -> String,
    ttl: Duration,
) {
    let survives = async |age: Duration| {
        let proxy = Proxy::to(port);
        let client = Client::connect(&url(&proxy)).await.unwrap();
        let lease = lock(&client, &format!("{ttl:?}-{age:?}"), ttl).acquire().await.unwrap();
        sleep(age).await;
        proxy.inject(Direction::Requests, Fault::Discard);
        sleep(ttl.mul_f64(0.45)).await;
        proxy.pause_connections();
        proxy.delay(Duration::ZERO);
        timeout(ttl * 2 / 3, lease.lost()).await.is_err()
    };
    // An outage leaves the least time if it begins just before a renewal.
    let ages = [0.1, 0.2, 0.27, 0.3, 0.32].map(|share| ttl.mul_f64(share));
    assert_eq!(join_all(ages.map(survives)).await, [true; 5], "with a ttl of {ttl:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_ttl_of_six_connect_timeouts_survives_hanging_reconnects_to_redis() {
    let server = RedisServer::start();
    let impatient = |proxy: &Proxy| format!("{}?fl.connect_timeout_ms=2000", proxy.redis_url());
    tokio::join!(
        check_leases_survive_hanging_reconnects(server.port(), Proxy::redis_url, ms(30_000)),
        check_leases_survive_hanging_reconnects(server.port(), impatient, ms(12_000)),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_ttl_of_twelve_seconds_survives_hanging_reconnects_to_zookeeper() {
    let ensemble = tokio::task::block_in_place(|| ZooKeeperEnsemble::start_with_default_times(1));
    let port = ensemble.members[0].port();
    let url = |proxy: &Proxy| format!("zookeeper://{}/", proxy.host());
    tokio::join!(
        check_leases_survive_hanging_reconnects(port, url, ms(30_000)),
        check_leases_survive_hanging_reconnects(port, url, ms(12_000)),
    );
}
