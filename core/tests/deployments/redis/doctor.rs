//! Tests the guarantees of single servers, replicas, Sentinel and a quorum.

use fencelock::{Client, Safety};
use fencelock_testkit::redis::{RedisPair, RedisSentinel, RedisServer};

use crate::common::wait_until;

/// Returns the subjects that are at risk.
async fn risks(url: &str) -> Vec<&'static str> {
    let guarantees = Client::connect(url).await.unwrap().guarantees().await.unwrap();
    let subjects: Vec<_> = guarantees.iter().map(|guarantee| guarantee.subject).collect();
    assert_eq!(subjects, ["restart", "memory", "failover", "clock", "notice"]);
    let at_risk = guarantees.into_iter().filter(|guarantee| guarantee.safety == Safety::Risk);
    at_risk
        .map(|guarantee| {
            assert!(guarantee.remedy.is_some(), "{guarantee:?}");
            guarantee.subject
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_reports_risks_of_persistence_and_eviction() {
    let evicts = |policy| ["--maxmemory", "100mb", "--maxmemory-policy", policy];
    for (arguments, expected) in [
        (&[][..], vec!["restart"]),
        (&["--appendonly", "yes"], vec![]),
        (&evicts("volatile-lru"), vec!["restart"]),
        (&evicts("allkeys-lru"), vec!["restart", "memory"]),
    ] {
        let server = RedisServer::start_with(arguments);
        assert_eq!(risks(&server.url()).await, expected, "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_a_risk_unless_locks_wait_for_replicas() {
    let pair = RedisPair::start();
    assert_eq!(risks(&pair.url()).await, ["restart", "failover"]);
    assert_eq!(risks(&format!("{}?fl.replicas=1", pair.url())).await, ["restart"]);
    let sentinel = tokio::task::block_in_place(|| RedisSentinel::start(1));
    sentinel.set_option("down-after-milliseconds", "15001");
    let client = Client::connect(&sentinel.url()).await.unwrap();
    let failover = client.guarantees().await.unwrap().remove(2);
    assert_eq!(failover.safety, Safety::Risk);
    assert!(failover.text.contains("down-after-milliseconds"), "{failover:?}");
    sentinel.set_option("down-after-milliseconds", "15000");
    assert_eq!(risks(&sentinel.url()).await, ["restart"]);
    for too_few_or_many in ["?fl.replicas=0", "?fl.replicas=2"] {
        let client = Client::connect(&format!("{}{too_few_or_many}", sentinel.url())).await;
        let failover = client.unwrap().guarantees().await.unwrap().remove(2);
        assert_eq!(failover.safety, Safety::Risk, "{failover:?}");
        let remedy = failover.remedy.unwrap();
        let option = remedy.split(' ').find(|word| word.starts_with("fl.")).unwrap();
        assert_eq!(risks(&format!("{}?{option}", sentinel.url())).await, ["restart"]);
    }
}

async fn safety(client: &Client, subject: &str) -> Safety {
    client.guarantees().await.unwrap().iter().find(|it| it.subject == subject).unwrap().safety
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_silent_server_of_a_quorum_are_unknown() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let url = format!("redis-quorum://{}", servers.each_ref().map(RedisServer::host).join(","));
    let client = Client::connect(&url).await.unwrap();
    for subject in ["memory", "clock"] {
        wait_until("all replies", || async { safety(&client, subject).await == Safety::Safe })
            .await;
    }
    servers[2].freeze();
    for subject in ["memory", "clock"] {
        assert_eq!(safety(&client, subject).await, Safety::Unknown, "{subject}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_silent_sentinel_are_unknown() {
    let service = tokio::task::block_in_place(|| RedisSentinel::start(1));
    service.freeze_sentinel(0);
    let client = Client::connect(&service.url()).await.unwrap();
    assert_eq!(safety(&client, "failover").await, Safety::Unknown);
    service.thaw_sentinels();
    wait_until("all replies", || async { safety(&client, "failover").await == Safety::Safe }).await;
}
