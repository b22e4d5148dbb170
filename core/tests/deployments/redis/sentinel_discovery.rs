//! Sentinels that the URL lacks, or that are slow or stale.

use std::time::{Duration, Instant};

use fencelock::Client;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::sentinel::{SERVICE, query};
use fencelock_testkit::redis::{RedisSentinel, RedisServer};
use tokio::time::sleep;

use super::failovers::{LONG_TTL, has_lock, promote, sentinels, warm_client};
use crate::common::{lock, ms, wait_until};

/// The time for which a client doubts a primary while a sentinel is unheard.
const DOUBT: Duration = ms(3_000);

fn url(ports: &[u16]) -> String {
    let hosts = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    format!("redis-sentinel://{}/{SERVICE}", hosts.join(","))
}

/// Waits until each of these sentinels lists this many servers with the `text`.
async fn wait_for_list(ports: &[u16], list: &str, text: &str, count: usize) {
    let has_them = |port: &u16| {
        let servers: Vec<Vec<String>> = query(*port, &["SENTINEL", list, SERVICE]).unwrap();
        servers.iter().filter(|it| it.join(" ").contains(text)).count() == count
    };
    wait_until("the sentinels' lists", || async { ports.iter().all(has_them) }).await;
}

/// Starts a deployment whose sentinels have seen two replicas in sync.
async fn with_two_replicas() -> (RedisSentinel, Vec<u16>) {
    let service = sentinels(2);
    let ports = service.sentinel_ports();
    wait_for_list(&ports, "REPLICAS", "master-link-status ok", 2).await;
    (service, ports)
}

fn kill_replica(service: &mut RedisSentinel) {
    service.servers[2].kill();
    service.servers[0].wait_for_replication_info("connected_slaves:1");
}

async fn time_of_a_lock(client: &Client) -> Duration {
    let began = Instant::now();
    let lease = lock(client, "a", LONG_TTL).acquire().await.unwrap();
    let time = began.elapsed();
    lease.release().await.unwrap();
    time
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_new_client_gets_its_lock_from_the_new_primary_whichever_sentinel_leads() {
    for case in ["unlisted", "unlisted and undiscoverable", "slow"] {
        let service = sentinels(1);
        let mut ports = service.sentinel_ports();
        wait_for_list(&ports, "REPLICAS", "master-link-status ok", 1).await;
        let link = Proxy::to(ports[0]);
        link.delay(ms(100));
        match case {
            "slow" => ports[0] = link.port(),
            "unlisted" => ports = vec![ports[2]],
            _ => {
                let rules = ["-sentinel|sentinels", "-sentinel|myid", "-sentinel|replicas"];
                service.query_sentinels(&[&["ACL", "SETUSER", "default"], &rules[..]].concat());
                ports = vec![ports[2]];
            }
        }
        let primary = promote(&service).await;
        let client = Client::connect(&url(&ports)).await.unwrap();
        let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
        assert!(has_lock(primary, "a"), "{case}");
        lease.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_client_follows_a_failover_although_the_only_sentinel_of_its_url_has_died() {
    let service = sentinels(1);
    let link = Proxy::to(service.sentinel_ports()[2]);
    let client = warm_client(&url(&[link.port()])).await;
    let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    link.cut();
    let primary = promote(&service).await;
    let _lease = lock(&client, "a", LONG_TTL).acquire_timeout(ms(20_000)).await.unwrap();
    assert!(has_lock(primary, "a"));
    held.release().await.unwrap();
}

/// Makes the last two sentinels announce proxies, and returns those.
async fn announce_proxies(ports: &[u16]) -> Vec<Proxy> {
    let proxies = Vec::from_iter(ports[1..].iter().map(|port| Proxy::to(*port)));
    for (port, proxy) in ports[1..].iter().zip(&proxies) {
        let announced = proxy.port().to_string();
        query::<()>(*port, &["SENTINEL", "CONFIG", "SET", "announce-port", &announced]).unwrap();
        wait_for_list(&ports[..1], "SENTINELS", &format!("port {announced} "), 1).await;
    }
    proxies
}

/// Takes locks until the client has had time to hear all sentinels.
async fn discover(client: &Client) {
    for _ in 0..15 {
        sleep(ms(110)).await;
        time_of_a_lock(client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_sentinels_that_keep_their_ids_are_found_at_their_new_addresses() {
    let mut service = sentinels(1);
    let ports = service.sentinel_ports();
    let old_addresses = announce_proxies(&ports).await;
    let client = warm_client(&url(&ports[..1])).await;
    discover(&client).await;
    let _new_addresses = announce_proxies(&ports).await;
    old_addresses.iter().for_each(Proxy::cut);
    // Without its replica, the primary needs two sentinels.
    service.servers[1].kill();
    assert!(lock(&client, "a", LONG_TTL).acquire_timeout(ms(10_000)).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_load_balancer_that_moves_to_a_known_sentinel_does_not_make_it_a_majority() {
    let service = sentinels(1);
    let ports = service.sentinel_ports();
    let balancer = Proxy::to(ports[0]);
    let client = warm_client(&url(&[balancer.port()])).await;
    discover(&client).await;
    service.servers[1].freeze();
    [0, 2].into_iter().for_each(|index| service.freeze_sentinel(index));
    balancer.redirect(ports[1]);
    balancer.close_connections();
    let error = lock(&client, "a", LONG_TTL).acquire_timeout(ms(7_000)).await.unwrap_err();
    assert!(error.to_string().contains("may be cut off"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_replica_that_leaves_pauses_no_grant_while_all_sentinels_reply() {
    let (mut service, ports) = with_two_replicas().await;
    let mut clients = vec![warm_client(&url(&ports)).await, warm_client(&url(&ports[..1])).await];
    kill_replica(&mut service);
    clients.push(Client::connect(&url(&ports[..1])).await.unwrap());
    for client in &clients {
        assert!(time_of_a_lock(client).await < DOUBT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_a_silent_sentinel_costs_one_pause_until_the_others_have_given_it_up() {
    let (mut service, ports) = with_two_replicas().await;
    service.freeze_sentinel(2);
    kill_replica(&mut service);
    let client = Client::connect(&url(&ports[..1])).await.unwrap();
    assert!(time_of_a_lock(&client).await >= DOUBT);
    sleep(DOUBT).await;
    assert!(time_of_a_lock(&client).await < DOUBT);

    let give_up = ["SENTINEL", "SET", SERVICE, "down-after-milliseconds", "5000"];
    service.servers[2].restart();
    service.servers[0].wait_for_replication_info("connected_slaves:2");
    ports[..2].iter().for_each(|port| query::<()>(*port, &give_up).unwrap());
    wait_for_list(&ports[..2], "SENTINELS", "flags s_down", 1).await;
    let client = warm_client(&url(&ports)).await;
    kill_replica(&mut service);
    assert!(time_of_a_lock(&client).await < DOUBT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_stale_sentinel_only_stops_locks_while_its_primary_replies() {
    let (service, mut old) = (sentinels(0), RedisSentinel::start_with_default_times(1));
    let stale_primary: &RedisServer = promote(&old).await;
    let (stale, stale_port) = (old.sentinel_ports()[1], stale_primary.port());
    wait_until("the failover", || async { old.all_name_primary(stale_port) }).await;
    let ports = service.sentinel_ports();
    let client = Client::connect(&url(&[ports[0], ports[1], stale])).await.unwrap();
    wait_until("the stale sentinel's objection", || async {
        let Err(error) = lock(&client, "a", LONG_TTL).try_acquire().await else { return false };
        let naming = format!("the sentinel at 127.0.0.1:{stale} names 127.0.0.1:{stale_port}");
        assert!(error.to_string().contains(&naming), "{error}");
        true
    })
    .await;
    old.servers.iter_mut().for_each(RedisServer::kill);
    let _lease = lock(&client, "b", LONG_TTL).acquire_timeout(ms(20_000)).await.unwrap();
    assert!(has_lock(&service.servers[0], "b"));
}

/// The sentinel's link is shut, so only a request that leaves without its answer can arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_after_a_rest_a_request_leaves_before_the_sentinels_reply_but_only_counts_afterwards() {
    let service = sentinels(0);
    service.query_sentinels(&["ACL", "SETUSER", "default", "-sentinel|sentinels"]);
    let link = Proxy::to(service.sentinel_ports()[0]);
    let client = warm_client(&url(&[link.port()])).await;
    sleep(ms(150)).await;
    link.pause_connections();
    let lock = lock(&client, "a", LONG_TTL);
    let acquiring = tokio::spawn(async move { lock.acquire().await });
    wait_until("the key", || async { has_lock(&service.servers[0], "a") }).await;
    assert!(!acquiring.is_finished());
    link.resume_connections();
    acquiring.await.unwrap().unwrap().release().await.unwrap();
}
