//! Calls with the default timeouts survive slow replies, closed connections and short outages.

use fencelock::{Client, LockState};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;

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
    let tried = a.try_acquire().await.unwrap().unwrap();

    let waiting = spawn_waiter(&client, &b).await;
    first.release().await.unwrap();
    let waited = expect_soon("the handover", waiting).await.unwrap();
    proxy.cut();
    let outage = async {
        tokio::time::sleep(ms(7_000)).await;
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
