//! Servers that are frozen while a client connects.

use std::time::Instant;

use fencelock::{Client, ClientOptions, ErrorKind};
use fencelock_testkit::redis::{RedisCluster, RedisSentinel, RedisServer};

use crate::common::{HANG_TIMEOUT, expect_soon, ms};

/// Checks that one client gives up at its timeout, and that another connects after the thaw.
async fn check_connect_waits(url: &str, thaw: impl FnOnce()) {
    let connect = |limit| Client::connect_with(url, ClientOptions::new().connect_timeout(limit));
    let short_timeout = async {
        let (start, limit) = (Instant::now(), ms(2_500));
        let error = expect_soon("the timeout", connect(limit)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(start.elapsed() >= limit, "after {:?}: {error}", start.elapsed());
        thaw();
    };
    let (long_timeout, ()) = tokio::join!(connect(HANG_TIMEOUT), short_timeout);
    long_timeout.unwrap().lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn connect_waits_for_a_stalled_cluster() {
    let cluster = RedisCluster::start();
    cluster.nodes.iter().for_each(RedisServer::freeze);
    // The error of a dead seed must not end the wait.
    let url = cluster.url().replace("://", "://127.0.0.1:1,");
    check_connect_waits(&url, || cluster.nodes.iter().for_each(RedisServer::thaw)).await;
}

#[tokio::test]
async fn connect_waits_for_stalled_sentinels() {
    let service = RedisSentinel::start(0);
    service.freeze_sentinels();
    let url = service.url().replace("://", "://127.0.0.1:1,");
    check_connect_waits(&url, || service.thaw_sentinels()).await;
}

#[tokio::test]
async fn connect_waits_for_a_stalled_primary_behind_sentinels() {
    let service = RedisSentinel::start(0);
    service.servers[0].freeze();
    check_connect_waits(&service.url(), || service.servers[0].thaw()).await;
}

#[tokio::test]
async fn connect_succeeds_while_one_node_of_a_cluster_is_stalled() {
    let cluster = RedisCluster::start();
    let other = (cluster.master_of(cluster.slot("fencelock:a")) + 1) % 3;
    cluster.nodes[other].freeze();
    let options = ClientOptions::new().connect_timeout(ms(10_000));
    let client = Client::connect_with(&cluster.url(), options).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}
