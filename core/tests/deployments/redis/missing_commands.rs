//! A running client gains a protection soon after the operator has allowed its commands.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fencelock::{Client, Safety};
use fencelock_testkit::redis::{
    CommandProxy, RedisCluster, RedisSentinel, RedisServer, wait_for_replicas,
};
use futures_util::future::join_all;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::restarts::{LONG_TTL, PAST_GRACE, spawn_rival};
use crate::common::{expect_soon, lock, ms, spawn_waiter, wait_until};

/// The time within which a protection must begin after the fix.
const LIMIT: Duration = Duration::from_secs(10);
const NONE: [&str; 0] = [];

fn unprotected(client: &Client) -> Vec<&'static str> {
    let all = client.stats().remove(0).unprotected;
    all.into_iter().filter_map(|(protection, is_off)| is_off.then_some(protection)).collect()
}

/// Changes the permissions of the user `shop`. The sentinels need those of the default user.
fn permit(server: &RedisServer, rules: &[&str]) {
    server.query::<()>(&[&["ACL", "SETUSER", "shop", "on", ">secret", "~*", "&*"], rules].concat());
}

async fn connect(url: &str) -> Client {
    Client::connect(&url.replace("://", "://shop:secret@")).await.unwrap()
}

async fn lock_once(client: &Client, name: &str) {
    lock(client, name, LONG_TTL).try_acquire().await.unwrap().release().await.unwrap();
}

/// Returns a field of a section of INFO, or an empty text.
fn info(server: &RedisServer, section: &str, field: &str) -> String {
    let text: String = server.query(&["INFO", section]);
    text.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default().to_owned()
}

/// Returns true if this client's next grant is held back while its replica is frozen.
async fn waits_for_replica(client: &Client, replica: &RedisServer) -> bool {
    replica.freeze();
    let lock = lock(client, "{b}frozen", LONG_TTL);
    let mut acquire = pin!(lock.acquire());
    let early = timeout(ms(2_500), &mut acquire).await;
    replica.thaw();
    let has_waited = early.is_err();
    let lease = if let Ok(lease) = early { lease } else { acquire.await };
    lease.unwrap().release().await.unwrap();
    has_waited
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_client_of_sentinel_waits_for_a_replica_after_the_fix() {
    let service = block_in_place(|| RedisSentinel::start(1));
    let [primary, replica] = &service.servers[..] else { panic!("no replica") };
    wait_for_replicas(&mut primary.blocking_connection(), "key", 1);
    permit(primary, &["+@all", "-wait", "-role", "-info"]);
    let client = connect(&service.url()).await;
    lock_once(&client, "a").await;
    assert_eq!(unprotected(&client), ["failover", "restart"]);

    // Half of the fix isn't enough, and the checks keep their connection.
    permit(primary, &["+wait"]);
    sleep(LIMIT).await;
    assert_eq!(unprotected(&client), ["failover", "restart"]);
    assert!(!waits_for_replica(&client, replica).await);
    let connections = info(primary, "stats", "total_connections_received:");

    permit(primary, &["+role"]);
    sleep(LIMIT).await;
    assert_eq!(unprotected(&client), ["restart"]);
    let count = |text: String| text.parse::<u32>().unwrap();
    let own = 2; // Each query of this test connects.
    assert_eq!(
        count(info(primary, "stats", "total_connections_received:")),
        count(connections) + own
    );
    assert!(waits_for_replica(&client, replica).await);
    assert!(client.stats()[0].paused_time > ms(0));
    client.close().await;
    assert_eq!(unprotected(&client), NONE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_protected_once_each_primary_has_the_fix() {
    let cluster = block_in_place(|| RedisCluster::start_with(1, &[]));
    let [first, second, third, replica] = &cluster.nodes[..] else { panic!("no replica") };
    wait_for_replicas(&mut first.blocking_connection(), "{b}", 1);
    for node in &cluster.nodes {
        permit(node, &["+@all", "-wait", "-info", "-client|tracking", "-publish"]);
    }
    let client = connect(&cluster.url()).await;
    let held = lock(&client, "{b}held", LONG_TTL).acquire().await.unwrap();
    let all = ["failover", "handover", "notice", "restart"];
    wait_until("the fallbacks", || async { unprotected(&client) == all }).await;

    [first, third, replica].into_iter().for_each(|node| permit(node, &["+@all"]));
    sleep(LIMIT).await;
    assert_eq!(unprotected(&client), all);
    assert!(!waits_for_replica(&client, replica).await);

    permit(second, &["+@all"]);
    sleep(LIMIT).await;
    assert_eq!(unprotected(&client), NONE);
    assert!(waits_for_replica(&client, replica).await);
    assert!(client.stats()[0].paused_time > ms(0));
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gaining_info_is_no_restart_and_protects_a_held_lease_from_an_eviction() {
    let server =
        RedisServer::start_with(&["--maxmemory", "1gb", "--maxmemory-policy", "volatile-lru"]);
    permit(&server, &["+@all", "-info"]);
    let client = connect(&server.url()).await;
    let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    assert_eq!(unprotected(&client), ["restart"]);

    permit(&server, &["+info"]);
    let fixed = Instant::now();
    while fixed.elapsed() < LIMIT {
        lock_once(&client, "busy").await;
        sleep(ms(20)).await;
    }
    assert_eq!((unprotected(&client), client.stats()[0].paused_time), (vec![], ms(0)));
    held.check().unwrap();

    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    while server.query(&["EXISTS", "fencelock:held"]) {}
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1gb"]);
    let rival = spawn_rival(&server.url(), "held").await;
    sleep(PAST_GRACE).await;
    assert!(!rival.is_finished(), "the lock had two holders");
    rival.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_gets_notice_of_a_deleted_key_after_the_fix() {
    let server = RedisServer::start();
    permit(&server, &["+@all", "-client|tracking"]);
    let client = connect(&server.url()).await;
    let held = lock(&client, "a", ms(600_000)).acquire().await.unwrap();
    wait_until("the fallback", || async { unprotected(&client) == ["notice"] }).await;
    permit(&server, &["+@all"]);
    sleep(LIMIT).await;
    assert_eq!(unprotected(&client), NONE);
    server.query::<()>(&["DEL", "fencelock:a"]);
    timeout(ms(5_000), held.lost()).await.expect("the notice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_stop_polling_after_the_fix() {
    let check = async |rule| {
        let server = RedisServer::start();
        permit(&server, &["+@all", rule]);
        let (client, holder) = (connect(&server.url()).await, connect(&server.url()).await);
        let held = lock(&holder, "a", LONG_TTL).acquire().await.unwrap();
        let waiter = spawn_waiter(&client, &lock(&client, "a", LONG_TTL)).await;
        wait_until("the fallback", || async { unprotected(&client) == ["handover"] }).await;
        permit(&server, &["+@all"]);
        sleep(LIMIT).await;
        assert_eq!(unprotected(&client), NONE, "{rule}");
        assert_eq!(server.query::<Vec<String>>(&["PUBSUB", "CHANNELS"]).len(), 1, "{rule}");
        held.release().await.unwrap();
        expect_soon("the handover", waiter).await.unwrap().release().await.unwrap();
    };
    join_all(["-publish", "-subscribe"].map(check)).await;
}

/// twemproxy closes the connection when it gets a command that it doesn't know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_behind_a_closing_proxy_harm_no_request_and_end_with_the_client() {
    let server = RedisServer::start();
    let hellos = Arc::new(AtomicUsize::new(0));
    let counter = hellos.clone();
    let proxy = CommandProxy::to(server.port(), move |words| {
        counter.fetch_add((words[0] == "HELLO").into(), Ordering::Relaxed);
        ["PING", "EVAL", "EVALSHA"].contains(&&*words[0]).then_some(words)
    });
    let client = Client::connect(&proxy.url()).await.unwrap();
    let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    wait_until("the fallback", || async { unprotected(&client) == ["notice"] }).await;
    let (start, connection) = (Instant::now(), script_connections(&server));
    while start.elapsed() < LIMIT {
        lock_once(&client, "busy").await;
        sleep(ms(20)).await;
    }
    assert_eq!((hellos.load(Ordering::Relaxed), script_connections(&server)), (2, connection));
    held.release().await.unwrap();
    sleep(LIMIT).await;
    assert_eq!(hellos.load(Ordering::Relaxed), 2, "an idle client has asked");

    let _held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    let has_asked = wait_until("a check", || async { hellos.load(Ordering::Relaxed) == 3 });
    timeout(LIMIT / 2, has_asked).await.expect("a check for the next long lease");
    client.force_close().await;
    sleep(LIMIT).await;
    assert_eq!(hellos.load(Ordering::Relaxed), 3);
    assert_eq!(info(&server, "clients", "connected_clients:"), "1");
}

/// Returns the ids of the connections whose last command was a script.
fn script_connections(server: &RedisServer) -> Vec<String> {
    let list: String = server.query(&["CLIENT", "LIST"]);
    let lines = list.lines().filter(|line| line.contains("cmd=eval"));
    lines.filter_map(|line| Some(line.split(' ').next()?.to_owned())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grace_period_counts_once_for_all_waiters() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    lock_once(&client, "a/0").await;
    assert_eq!(client.stats()[0].paused_time, ms(0));
    block_in_place(|| server.restart());
    let start = Instant::now();
    let locks = (0..20).map(|n| lock(&client, &format!("{}/{n}", n % 2), LONG_TTL));
    join_all(locks.map(async |lock| lock.acquire().await.unwrap())).await;
    for stats in client.stats() {
        assert!((ms(750)..start.elapsed()).contains(&stats.paused_time), "{stats:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_the_sentinels_reject_shows_until_they_accept_it() {
    let service = block_in_place(|| RedisSentinel::start(0));
    let client = Client::connect(&service.url()).await.unwrap();
    for command in ["master", "sentinels"] {
        for (sign, expected) in [('-', &["failover"][..]), ('+', &NONE)] {
            service.query_sentinels(&[
                "ACL",
                "SETUSER",
                "default",
                &format!("{sign}sentinel|{command}"),
            ]);
            let changed = Instant::now();
            wait_until("the metric", || async {
                lock_once(&client, "a").await;
                unprotected(&client) == expected
            })
            .await;
            assert!(changed.elapsed() < LIMIT);
            let found = client.guarantees().await.unwrap();
            let failover = found.iter().find(|it| it.subject == "failover").unwrap();
            assert_eq!(failover.safety == Safety::Risk, sign == '-', "{found:?}");
        }
    }
}
