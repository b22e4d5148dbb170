//! Each grant and each probe compares the server's replication id, whatever hides a failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Instant;

use fencelock::Client;
use fencelock_testkit::redis::{RedisCluster, RedisPair, RedisServer, calls};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::probes::start_sticky_proxy;
use super::restarts::{LONG_TTL, PAST_GRACE, spawn_rival};
use crate::common::{is_taken, lock, ms, wait_until};

/// Connects a client, and makes its server cache the scripts.
async fn warm_client(url: &str) -> Client {
    let client = Client::connect(url).await.unwrap();
    lock(&client, "warm", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    client
}

async fn count(server: &RedisServer, command: &str) -> u64 {
    calls(&mut server.connection().await.unwrap(), &[command]).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_idle_rival_waits_when_a_proxy_switches_to_a_server_that_has_the_scripts() {
    let mut pair = RedisPair::start();
    // The failback leads to a server that all clients have used.
    let target = Arc::new(AtomicU16::new(pair.primary.port()));
    let current = target.clone();
    let url = start_sticky_proxy(move |_| current.load(Ordering::SeqCst));
    let (holder, rival) = (warm_client(&url).await, warm_client(&url).await);
    pair.switch_over();
    target.store(pair.primary.port(), Ordering::SeqCst);
    let lease = lock(&holder, "warm", LONG_TTL).acquire().await.unwrap();
    pair.detach_replica();
    let leases = [lease, lock(&holder, "a", LONG_TTL).acquire().await.unwrap()];
    pair.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    target.store(pair.replica.port(), Ordering::SeqCst);
    assert!(is_taken(lock(&rival, "a", LONG_TTL).try_acquire().await));
    assert_eq!(leases.each_ref().map(|lease| lease.is_held()), [true, false]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_primary_that_stays_connected_as_a_replica_hides_no_failover() {
    let pair = RedisPair::start();
    let address = fencelock_testkit::proxy::Proxy::to(pair.primary.port());
    let holder = warm_client(&address.redis_url()).await;
    pair.detach_replica();
    let lease = lock(&holder, "a", LONG_TTL).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    pair.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    // The old primary never gets the new one's data, so no hint reaches the holder.
    pair.primary.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    address.redirect(pair.replica.port());
    let rival = spawn_rival(&address.redis_url(), "a").await;
    sleep(PAST_GRACE).await;
    assert!(lease.is_lost() && !rival.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_cluster_node_that_stays_connected_as_a_replica_hides_no_failover() {
    let cluster = tokio::task::block_in_place(|| RedisCluster::start_with(1, &[]));
    let holder = warm_client(&cluster.url()).await;
    let is_on_old =
        |name: &&str| cluster.master_of(cluster.slot(&format!("fencelock:{name}"))) == 0;
    let (old, replica, name) =
        (0, 3, "abcdefgh".split_inclusive(|_| true).find(is_on_old).unwrap());
    let lease = lock(&holder, name, LONG_TTL).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    cluster.query::<()>(replica, &["CLUSTER", "FAILOVER"]);
    cluster.wait_for_reply(old, &["INFO", "replication"], |info| info.contains("role:slave"));
    sleep(ms(1_500)).await;
    let stats: String = cluster.query(replica, &["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_eval"), "the holder hasn't asked the new primary");
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_first_replica_costs_one_question_and_no_pause() {
    let (primary, replica) = (RedisServer::start(), RedisServer::start());
    primary.query::<()>(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let client = warm_client(&primary.url()).await;
    replica.query::<()>(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    replica.wait_for_replication_info("master_link_status:up");
    let (before, began) = (count(&primary, "eval").await, Instant::now());
    let acquire = async |n: u32| lock(&client, &n.to_string(), LONG_TTL).acquire().await.unwrap();
    join_all(join_all((0..50).map(acquire)).await.iter().map(|lease| lease.release())).await;
    assert!(began.elapsed() < ms(1_000), "{:?}", began.elapsed());
    assert_eq!(count(&primary, "eval").await - before, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_each_shard_behind_a_proxy_costs_one_question_and_no_pause() {
    let shards = [RedisServer::start(), RedisServer::start()];
    let ports = shards.each_ref().map(RedisServer::port);
    warm_client(&shards[1].url()).await;
    // The key follows the hash of a script that this shard has cached.
    let route = move |request: &[u8]| {
        ports[usize::from(String::from_utf8_lossy(request).contains("fencelock:far"))]
    };
    let client = warm_client(&start_sticky_proxy(route)).await;
    let (before, began) = (count(&shards[0], "eval").await, Instant::now());
    for name in ["far", "near", "far", "near"] {
        lock(&client, name, LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    }
    assert!(began.elapsed() < ms(1_000), "{:?}", began.elapsed());
    assert_eq!(count(&shards[0], "eval").await - before, 1);
    assert_eq!(shards[1].query::<Vec<String>>(&["KEYS", "*far"]).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_shard_behind_a_proxy_that_loses_its_data_gets_every_key_back() {
    let shards = [RedisServer::start(), RedisServer::start()];
    let ports = shards.each_ref().map(RedisServer::port);
    let route = move |request: &[u8]| {
        ports[usize::from(String::from_utf8_lossy(request).contains("fencelock:far"))]
    };
    warm_client(&shards[1].url()).await;
    let client = warm_client(&start_sticky_proxy(route)).await;
    let lease = lock(&client, "far", LONG_TTL).acquire().await.unwrap();
    lease.set_in_block(false);
    shards[1].query::<()>(&["FLUSHALL"]);
    let _ = lease.renew().await;
    wait_until("the restore", || async { shards[1].query(&["EXISTS", "fencelock:far"]) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_holder_finds_the_new_run_although_a_draining_proxy_looked_like_two_shards() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let ports = servers.each_ref().map(RedisServer::port);
    let rest = Arc::new(AtomicU16::new(ports[0]));
    let current = rest.clone();
    let route = move |request: &[u8]| match String::from_utf8_lossy(request) {
        request if request.contains("fencelock:far") => ports[1],
        _ => current.load(Ordering::SeqCst),
    };
    warm_client(&servers[1].url()).await;
    let client = warm_client(&start_sticky_proxy(route)).await;
    lock(&client, "far", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    let _lease = lock(&client, "a", ms(600_000)).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    rest.store(ports[1], Ordering::SeqCst);
    wait_until("the restore", || async { servers[1].query(&["EXISTS", "fencelock:a"]) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_call_sends_a_missing_script_also_in_a_grace_period() {
    let mut server = RedisServer::start();
    let client = warm_client(&server.url()).await;
    server.restart();
    wait_until("the new run", || async { server.query(&["EXISTS", "fencelock:~fl1:r"]) }).await;
    let before = count(&server, "eval").await;
    let acquire = async |n: u32| lock(&client, &n.to_string(), LONG_TTL).acquire().await.unwrap();
    let _leases = join_all((0..100).map(acquire)).await;
    assert_eq!(count(&server, "eval").await - before, 1);
}
