//! Servers that stand still while a client connects.

use std::time::Instant;

use fencelock::{Client, ClientOptions, ErrorKind};

use crate::redis_cluster::RedisCluster;
use crate::redis_sentinel::RedisService;
use crate::redis_server::RedisServer;
use crate::site::{PATIENCE, ms, soon};

/// Checks that one client gives up at its timeout, and that another connects after the thaw.
async fn waits_for_its_timeout(url: &str, thaw: impl FnOnce()) {
    let connect = |limit| Client::connect_with(url, ClientOptions::new().connect_timeout(limit));
    let hasty = async {
        let (start, limit) = (Instant::now(), ms(2_500));
        let error = soon("the timeout", connect(limit)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(start.elapsed() >= limit, "after {:?}: {error}", start.elapsed());
        thaw();
    };
    let (patient, ()) = tokio::join!(connect(PATIENCE), hasty);
    patient.unwrap().lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn connect_waits_for_a_stalled_cluster() {
    let cluster = RedisCluster::start();
    cluster.nodes.iter().for_each(RedisServer::freeze);
    // The error of a dead seed must not end the wait.
    let url = cluster.url().replace("://", "://127.0.0.1:1,");
    waits_for_its_timeout(&url, || cluster.nodes.iter().for_each(RedisServer::thaw)).await;
}

#[tokio::test]
async fn connect_waits_for_stalled_sentinels() {
    let service = RedisService::start(0);
    service.freeze_sentinels();
    let url = service.url().replace("://", "://127.0.0.1:1,");
    waits_for_its_timeout(&url, || service.thaw_sentinels()).await;
}

#[tokio::test]
async fn connect_waits_for_a_stalled_primary_behind_sentinels() {
    let service = RedisService::start(0);
    service.servers[0].freeze();
    waits_for_its_timeout(&service.url(), || service.servers[0].thaw()).await;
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
