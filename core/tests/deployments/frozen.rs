//! Calls that inspect and manage locks end, even if the server never replies.

use fencelock::{Client, ClientOptions, ErrorKind};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisCluster, RedisServer};
use fencelock_testkit::zookeeper::ZooKeeperServer;

use crate::common::{expect_soon, long_timeouts, ms};

async fn check_calls_end(url: &str, freeze: impl FnOnce()) {
    let options = long_timeouts().request_timeout(ms(300));
    let client = Client::connect_with(url, options).await.unwrap();
    freeze();
    let calls = async {
        tokio::join!(
            client.list(),
            client.inspect("a"),
            client.guarantees(),
            client.force_release("a"),
        )
    };
    let (list, inspect, guarantees, force_release) = expect_soon("errors", calls).await;
    for error in [list.err(), inspect.err(), force_release.err()] {
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Unavailable));
    }
    // Some backends know their guarantees without a request.
    assert!(guarantees.err().is_none_or(|error| error.kind() == ErrorKind::Unavailable));
}

#[tokio::test]
async fn calls_end_on_a_frozen_redis() {
    let server = RedisServer::start();
    check_calls_end(&server.url(), || server.freeze()).await;
}

#[tokio::test]
async fn calls_end_on_a_frozen_cluster() {
    let cluster = RedisCluster::start();
    check_calls_end(&cluster.url(), || cluster.nodes.iter().for_each(RedisServer::freeze)).await;
}

#[tokio::test]
async fn calls_end_on_a_quorum_with_a_frozen_majority() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let url = format!("redis-quorum://{}", servers.each_ref().map(RedisServer::host).join(","));
    check_calls_end(&url, || servers[1..].iter().for_each(RedisServer::freeze)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_end_on_a_frozen_mongodb() {
    let server = tokio::task::block_in_place(MongoServer::start);
    check_calls_end(&server.url(), || server.freeze()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_end_on_a_frozen_zookeeper() {
    let server = tokio::task::block_in_place(ZooKeeperServer::start);
    check_calls_end(&server.url(), || server.freeze()).await;
}

#[tokio::test]
async fn a_listing_may_take_longer_than_the_request_timeout_slow() {
    let server = RedisServer::start();
    server.query::<()>(&["EVAL", "for i = 1, 40000 do redis.call('SET', i, 1) end", "0"]);
    let proxy = Proxy::to(server.port());
    let (start, timeout) = (std::time::Instant::now(), ms(1_000));
    let options = ClientOptions::new().request_timeout(timeout);
    let client = Client::connect_with(&proxy.redis_url(), options).await.unwrap();
    // The scan has about 20 pages.
    proxy.delay(ms(100));
    assert_eq!(client.list().await.unwrap(), []);
    assert!(start.elapsed() > timeout);
}
