//! Sentinel: failovers while clients hold locks and wait for them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use fencelock::{Client, ClientOptions, Lease};
use fencelock_testkit::redis::sentinel::{PASSWORD, SERVICE, connect, query};
use fencelock_testkit::redis::{RedisSentinel, RedisServer, wait_for_replicas};
use redis::Value;

use crate::common::{expect_soon, is_taken, lock, ms, spawn_waiter, wait_until};

/// Longer than a failover takes, even on a busy machine.
const LONG_TTL: Duration = Duration::from_secs(30);

/// Waits until every replica has all data that was written so far.
fn wait_for_replication(service: &RedisSentinel) {
    let replicas = service.servers.len() - 1;
    wait_for_replicas(&mut connect(service.primary()).unwrap(), "in sync", replicas);
}

async fn wait_for_failover(service: &RedisSentinel, old: u16) {
    wait_until("a new primary", || async { service.primary() != old }).await;
}

/// Waits until a server renews the lease. The lease must not be lost.
async fn wait_for_renewal(lease: &Lease) {
    wait_until("a renewal by the new primary", || async {
        assert!(lease.is_held(), "lost");
        lease.renew().await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_holders_and_waiters_survive_the_death_of_the_primary() {
    let mut service = RedisSentinel::start(2);
    let client = Client::connect(&service.url()).await.unwrap();
    let old = service.primary();
    let kept = lock(&client, "kept", LONG_TTL).acquire().await.unwrap();
    let holder = lock(&client, "wanted", LONG_TTL).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "wanted", LONG_TTL)).await;
    wait_for_replication(&service);
    // No replica listens during this write, so it is lost with its server.
    for replica in &service.servers[1..] {
        let _: Value = query(replica.port(), &["REPLICAOF", "127.0.0.1", "1"]).unwrap();
    }
    let unreplicated = lock(&client, "unreplicated", LONG_TTL).acquire().await.unwrap();
    service.servers[0].kill();
    wait_for_failover(&service, old).await;
    wait_for_renewal(&kept).await;
    wait_for_renewal(&holder).await;
    // The holder finds out from the new primary, long before its deadline.
    wait_until("lost", || async { unreplicated.renew().await.is_err() && !unreplicated.is_held() })
        .await;
    assert!(unreplicated.is_lost() && unreplicated.release().await.is_err());
    let next = expect_soon("the name is free", lock(&client, "unreplicated", LONG_TTL).acquire())
        .await
        .unwrap();
    assert!(next.token() > unreplicated.token());
    // The waiter is still first in the queue, on a server that it has never used before.
    holder.release().await.unwrap();
    let lease = expect_soon("the handover by the new primary", waiting).await.unwrap();
    assert!(lease.token() > holder.token());
    for lease in [kept, next, lease] {
        lease.release().await.unwrap();
    }
    // A new client finds the new primary too.
    let late = Client::connect(&service.url()).await.unwrap();
    assert!(late.list().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_clients_leave_a_running_primary_that_is_demoted() {
    let service = RedisSentinel::start(1);
    let client = Client::connect(&service.url()).await.unwrap();
    let old = service.primary();
    let holder = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "a", LONG_TTL)).await;
    wait_for_replication(&service);
    let _: Value = service.query_sentinel(&["SENTINEL", "FAILOVER", SERVICE]);
    wait_for_failover(&service, old).await;
    wait_until("the demotion", || async {
        // The demotion also cuts the connection of this test.
        let role: Result<Vec<Value>, _> = query(old, &["ROLE"]);
        role.is_ok_and(|role| role[0] == Value::BulkString(b"slave".to_vec()))
    })
    .await;
    wait_for_renewal(&holder).await;
    holder.release().await.unwrap();
    let lease = expect_soon("the handover", waiting).await.unwrap();
    let owner: String = query(service.primary(), &["GET", "fencelock:a"]).unwrap();
    assert!(owner.contains(&lease.owner()), "{owner}");
    lease.release().await.unwrap();
}

/// The client's connection stays open, so only the reply READONLY tells it about the new primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_readonly_reply_makes_the_client_ask_the_sentinels_again() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let primary_port = Arc::new(AtomicU16::new(old.port()));
    let sentinel = fake_sentinel(primary_port.clone());
    let url = format!("redis-sentinel://127.0.0.1:{sentinel}/{SERVICE}");
    let client = Client::connect(&url).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
    let following = ["REPLICAOF", "127.0.0.1", &new.port().to_string()];
    let _: Value = query(old.port(), &following).unwrap();
    let waiting = tokio::spawn({
        let lock = client.lock("a").unwrap();
        async move { lock.acquire().await }
    });
    // The sentinel still names the old server. Its role shows that it is now a replica.
    tokio::time::sleep(ms(200)).await;
    assert!(!waiting.is_finished());
    primary_port.store(new.port(), Ordering::Relaxed);
    let lease = expect_soon("a lock of the real primary", waiting).await.unwrap().unwrap();
    let owner: String = query(new.port(), &["GET", "fencelock:a"]).unwrap();
    assert!(owner.contains(&lease.owner()), "{owner}");
}

/// Longer than a client caches the sentinels' reply.
const CACHE_EXPIRY_DELAY: Duration = ms(150);

fn has_lock(port: u16, name: &str) -> bool {
    query(port, &["EXISTS", &format!("fencelock:{name}")]).unwrap()
}

/// The old primary accepts writes for about ten more seconds, and keeps its connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_after_a_planned_failover_the_old_primary_grants_nothing() {
    let service = RedisSentinel::start(1);
    let idle = Client::connect(&service.url()).await.unwrap();
    let old = service.primary();
    (1..3).for_each(|number| service.freeze_sentinel(number));
    let _: Value = service.query_sentinel(&["SENTINEL", "FAILOVER", SERVICE]);
    wait_for_failover(&service, old).await;
    let new = Client::connect(&format!("redis://127.0.0.1:{}/", service.primary())).await.unwrap();
    let _lease = lock(&new, "a", LONG_TTL).acquire().await.unwrap();
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    assert!(is_taken(lock(&idle, "a", LONG_TTL).try_acquire().await), "two holders at once");
}

/// The old primary is never demoted here, and the sentinel publishes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_holders_and_waiters_follow_the_sentinels() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let primary_port = Arc::new(AtomicU16::new(old.port()));
    let url =
        format!("redis-sentinel://127.0.0.1:{}/{SERVICE}", fake_sentinel(primary_port.clone()));
    let (one, other) = (Client::connect(&url).await.unwrap(), Client::connect(&url).await.unwrap());
    let has_listener =
        |port| !query::<Vec<String>>(port, &["PUBSUB", "CHANNELS"]).unwrap().is_empty();
    let holder = lock(&one, "a", LONG_TTL).acquire().await.unwrap();
    let waiting = spawn_waiter(&other, &lock(&other, "a", LONG_TTL)).await;
    wait_until("a subscription", || async { has_listener(old.port()) }).await;
    primary_port.store(new.port(), Ordering::Relaxed);
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    assert_eq!(holder.renew().await.unwrap_err().kind().code(), "LOST");
    drop(holder);
    let _lease = expect_soon("a grant", waiting).await.unwrap();
    assert!(has_lock(new.port(), "a"));
    wait_until("a moved subscription", || async {
        has_listener(new.port()) && !has_listener(old.port())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_without_sentinels_a_primary_counts_only_while_its_replicas_follow_it() {
    let service = RedisSentinel::start(1);
    wait_for_replication(&service);
    let client = Client::connect(&service.url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    service.freeze_sentinels();
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    lease.renew().await.unwrap();
    // The connection outlasts a stall, because the client couldn't open another one.
    query::<()>(service.servers[0].port(), &["CLIENT", "PAUSE", "3000"]).unwrap();
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    wait_until("a renewal after the stall", || async { lease.renew().await.is_ok() }).await;
    // A sentinel that this client can't reach would send the same command.
    query::<()>(service.servers[1].port(), &["REPLICAOF", "NO", "ONE"]).unwrap();
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    let error = lock(&client, "b", LONG_TTL).try_acquire().await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    // The request has left before the answer about its server came, so the client must undo it.
    let failed = std::time::Instant::now();
    wait_until("the withdrawal", || async { !has_lock(service.servers[0].port(), "b") }).await;
    assert!(failed.elapsed() < LONG_TTL / 2, "the key has expired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_frozen_sentinels_delay_a_busy_client_only_once() {
    let service = RedisSentinel::start(0);
    let client = Client::connect(&service.url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    (1..3).for_each(|number| service.freeze_sentinel(number));
    let mut delays = Vec::new();
    for _ in 0..7 {
        tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
        let start = std::time::Instant::now();
        lease.renew().await.unwrap();
        delays.push(start.elapsed());
    }
    delays.sort();
    assert!(delays[3] < ms(250), "{delays:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_stale_sentinel_does_not_outvote_others_that_once_failed() {
    let (service, old) = (RedisSentinel::start(0), RedisServer::start());
    let stale = format!("://127.0.0.1:{},", fake_sentinel(Arc::new(old.port().into())));
    service.freeze_sentinels();
    let client = Client::connect(&service.url().replace("://", &stale)).await.unwrap();
    tokio::time::sleep(ms(1_000)).await;
    service.thaw_sentinels();
    tokio::time::sleep(ms(1_000)).await;
    let _lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    assert!(has_lock(service.primary(), "a") && !has_lock(old.port(), "a"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_sentinels_that_disagree_without_a_majority_name_no_primary() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let primary_port = [old.port(); 2].map(|port| Arc::new(AtomicU16::new(port)));
    let [one, other] = primary_port.clone().map(fake_sentinel);
    let url = format!("redis-sentinel://127.0.0.1:{one},127.0.0.1:{other}/{SERVICE}");
    let client = Client::connect(&url).await.unwrap();
    primary_port[0].store(new.port(), Ordering::Relaxed);
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    let error = lock(&client, "a", LONG_TTL).try_acquire().await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    let naming = |sentinel, port| format!("at 127.0.0.1:{sentinel} names 127.0.0.1:{port}");
    for text in [naming(one, new.port()), naming(other, old.port())] {
        assert!(error.to_string().contains(&text), "{error}");
    }
    wait_until("the withdrawal", || async { !has_lock(old.port(), "a") }).await;
    assert!(!has_lock(new.port(), "a"));
    // A service that starts now waits for the sentinels to agree.
    let connecting = tokio::spawn(async move { Client::connect(&url).await });
    tokio::time::sleep(CACHE_EXPIRY_DELAY).await;
    primary_port[1].store(new.port(), Ordering::Relaxed);
    expect_soon("a new client", connecting).await.unwrap().unwrap();
    let _lease = expect_soon("a grant", lock(&client, "b", LONG_TTL).acquire()).await.unwrap();
    assert!(has_lock(new.port(), "b"));
}

/// Starts a fake sentinel that reports `primary_port` as the primary. Returns its own port.
fn fake_sentinel(primary_port: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let (primary_port, socket) = (primary_port.clone(), socket.unwrap());
            std::thread::spawn(move || {
                let mut writer = socket.try_clone().unwrap();
                // Each word of a command is on its own line.
                for line in BufReader::new(socket).lines().map_while(Result::ok) {
                    let reply = match line.as_str() {
                        SERVICE => {
                            let port = primary_port.load(Ordering::Relaxed).to_string();
                            format!("*2\r\n$9\r\n127.0.0.1\r\n${}\r\n{port}\r\n", port.len())
                        }
                        "PING" => "+PONG\r\n".to_owned(),
                        "MYID" => "-ERR Unknown sentinel subcommand\r\n".to_owned(),
                        _ => continue,
                    };
                    let _ = writer.write_all(reply.as_bytes());
                }
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_errors_name_the_problem_with_the_sentinels() {
    let service = RedisSentinel::start_with_auth();
    let url = service.url();
    let quick = || ClientOptions::new().connect_timeout(ms(3_000));
    let with = |password: &str| quick().sentinel_password(password);
    let unknown = url.replace(SERVICE, "nobody");
    for (url, options, code, expected_text) in [
        (url.as_str(), quick(), "AUTH_FAILED", "fl.sentinel_password"),
        (url.as_str(), with("wrong"), "AUTH_FAILED", "fl.sentinel_password"),
        (unknown.as_str(), with(PASSWORD), "UNAVAILABLE", "nobody"),
        ("redis-sentinel://127.0.0.1:1/x", quick(), "UNAVAILABLE", "no sentinel"),
    ] {
        let error = Client::connect_with(url, options).await.unwrap_err();
        assert_eq!(error.kind().code(), code, "{error}");
        assert!(error.to_string().contains(expected_text), "{error}");
    }
    let client = Client::connect_with(&url, with(PASSWORD)).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sentinel_only_gets_the_login_of_redis_if_it_demands_one_and_has_none() {
    let service = RedisSentinel::start(0);
    let user = ["ACL", "SETUSER", "shop", "on", ">secret", "~*", "&*", "+@all"];
    service.servers[0].query::<()>(&user);
    let url = service.url().replace("//", "//shop:secret@") + "/3?protocol=3";
    let connect = async |options| Client::connect_with(&url, options).await.map(drop);
    connect(ClientOptions::new()).await.unwrap();

    service.query_sentinels(&["ACL", "SETUSER", "default", "resetpass", &format!(">{PASSWORD}")]);
    let error = connect(ClientOptions::new()).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
    assert!(error.to_string().contains("fl.sentinel_password"), "{error}");

    service.query_sentinels(&["ACL", "SETUSER", "shop", "on", ">secret", "+@all"]);
    connect(ClientOptions::new()).await.unwrap();
    let error = connect(ClientOptions::new().sentinel_password("wrong")).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
}

/// Uses the two users that the documentation shows: one on the servers, one on the sentinels.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_the_minimum_permissions_work_with_sentinel() {
    let page = include_str!("../../../docs/backends/redis.md");
    let command = |user: &str| {
        let start = format!("ACL SETUSER {user} on >");
        let line = page.lines().find(|line| line.starts_with(&start)).unwrap();
        line.split(' ').collect::<Vec<_>>()
    };
    let service = RedisSentinel::start_with_auth();
    let everywhere = |command: &[&str]| {
        let url = service.url();
        let (_, hosts) = url.split_once("//").unwrap();
        for host in hosts.split('/').next().unwrap().split(',') {
            let (_, port) = host.split_once(':').unwrap();
            query::<()>(port.parse().unwrap(), command).unwrap();
        }
    };
    query::<()>(service.primary(), &command("fencelock")).unwrap();
    everywhere(&command("discovery"));
    let url = service.url().replace("redis-sentinel://", "redis-sentinel://fencelock:secret@");
    let options = || ClientOptions::new().sentinel_user("discovery").sentinel_password("secret");
    let client = Client::connect_with(&url, options()).await.unwrap();
    let lock = lock(&client, "a", LONG_TTL);
    let lease = lock.acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    lease.release().await.unwrap();
    expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();

    everywhere(&["ACL", "SETUSER", "discovery", "-@all"]);
    let error = Client::connect_with(&url, options()).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
}
