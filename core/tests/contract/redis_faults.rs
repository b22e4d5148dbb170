//! Faults of a Redis server and of the connections to it, and the behavior that the contract
//! requires.

use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, LockState};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RUN_KEY, RedisServer};
use redis::Value;

use crate::common::{
    OtherProcess, expect_soon, fair_lock, is_taken, lock, long_timeouts, ms, spawn_waiter,
    wait_until,
};

/// Sends a command line, as redis-cli would, and returns the reply.
pub(crate) fn cli<T: redis::FromRedisValue>(server: &RedisServer, command: &str) -> T {
    server.query(&command.split(' ').collect::<Vec<_>>())
}

/// Returns the keys of locks, without the run key.
fn keys(server: &RedisServer) -> Vec<String> {
    cli::<Vec<String>>(server, "KEYS *").into_iter().filter(|key| key != RUN_KEY).collect()
}

fn script_calls(server: &RedisServer) -> u64 {
    let stats: String = cli(server, "INFO commandstats");
    let calls = |command: &str| -> u64 {
        stats
            .lines()
            .find_map(|line| {
                line.strip_prefix(&format!("cmdstat_{command}:calls="))?.split(',').next()
            })
            .map_or(0, |n| n.parse().unwrap())
    };
    calls("evalsha") + calls("eval")
}

async fn client(server: &RedisServer) -> Client {
    Client::connect(&server.url()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_try_on_a_taken_lock_fails_without_asking_for_the_holder() {
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).await.unwrap();
    let lock = client.lock("a").unwrap();
    cli::<()>(&server, "SET fencelock:a theirs");
    // The first attempt may have to load its script.
    assert!(is_taken(lock.try_acquire().await));
    let before = script_calls(&server);
    assert_eq!(lock.try_acquire().await.unwrap_err().to_string(), "lock \"a\": not free");
    assert_eq!(script_calls(&server), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn renew_waits_for_the_whole_request_timeout() {
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).await.unwrap();
    let lease = lock(&client, "a", ms(600_000)).acquire().await.unwrap();
    cli::<()>(&server, "CLIENT PAUSE 3000");
    lease.renew().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn a_quorum_shows_a_holder_whose_majority_has_a_silent_server() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let url = format!("redis-quorum://{}/", servers.each_ref().map(RedisServer::host).join(","));
    let client = Client::connect_with(&url, long_timeouts()).await.unwrap();
    cli::<()>(&servers[0], "SET fencelock:a theirs");
    let _lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    servers[1].freeze();
    assert_ne!(client.inspect("a").await.unwrap().state, LockState::Free);
    assert_eq!(client.inspect("b").await.unwrap().state, LockState::Free);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow: make test-core"]
fn g2_a_process_without_a_free_descriptor_acquires_and_renews_slow() {
    let server = RedisServer::start();
    let mut holder = OtherProcess::start(&server.url());
    // The reply shows that the process is connected.
    assert_eq!(holder.token("a"), None);
    holder.exhaust_descriptors();
    holder.acquire("a", ms(1_000));
    std::thread::sleep(ms(1_600));
    assert!(holder.token("a").is_some());
    assert_eq!(holder.release("a"), "OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g2_broken_connections_do_not_end_the_renewals_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let ttl = ms(1_000);
    let lease = lock(&client, "a", ttl).acquire().await.unwrap();
    let start = Instant::now();
    while start.elapsed() < ttl * 3 {
        let _: Value = cli(&server, "CLIENT KILL TYPE normal SKIPME yes");
        tokio::time::sleep(ms(200)).await;
        assert!(lease.is_held());
    }
    lease.release().await.unwrap();
    assert_eq!(client.inspect("a").await.unwrap().state, LockState::Free);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_silent_connection_fails_only_one_try_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&proxy.redis_url()).await.unwrap();
    proxy.pause_connections();
    let error = lock(&client, "a", ms(30_000)).try_acquire().await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE");
    assert!(lock(&client, "b", ms(30_000)).try_acquire().await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_an_unanswered_release_continues_and_nothing_is_renewed_slow() {
    let server = RedisServer::start();
    let options = ClientOptions::new().request_timeout(ms(300));
    let client = Client::connect_with(&server.url(), options).await.unwrap();
    let lease = lock(&client, "a", ms(3_000)).acquire().await.unwrap();
    server.freeze();
    let start = Instant::now();
    tokio::time::timeout(ms(700), lease.release()).await.expect_err("it retries");
    assert!(!lease.is_held());
    server.thaw();
    let next =
        expect_soon("the lock after the thaw", lock(&client, "a", ms(3_000)).acquire()).await;
    assert!(start.elapsed() < ms(3_500), "{:?}", start.elapsed());
    // The repeated release reports the truth: the first one succeeded.
    lease.release().await.unwrap();
    next.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_dropped_subscription_delays_a_handover_by_at_most_one_poll_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    for _ in 0..3 {
        let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        let waiting = spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await;
        let _: Value = cli(&server, "CLIENT KILL TYPE pubsub");
        let start = Instant::now();
        holder.release().await.unwrap();
        expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
        assert!(start.elapsed() < ms(4_000), "{:?}", start.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g3_g4_a_restart_without_data_loses_the_lease_but_no_waiter_and_no_token_slow() {
    let mut server = RedisServer::start();
    let client = client(&server).await;
    let holder = lock(&client, "a", ms(900)).acquire().await.unwrap();
    let waiting: Vec<_> = (0..3)
        .map(|_| {
            let lock = lock(&client, "a", ms(900));
            tokio::spawn(async move {
                let lease = lock.acquire().await.unwrap();
                let token = lease.token();
                lease.release().await.unwrap();
                token
            })
        })
        .collect();
    wait_until("three waiters", || async { client.inspect("a").await.unwrap().queue.len() == 3 })
        .await;
    server.restart();
    expect_soon("lost", holder.lost()).await;
    holder.release().await.unwrap_err();
    let mut tokens = vec![holder.token()];
    for task in waiting {
        tokens.push(expect_soon("a turn after the restart", task).await.unwrap());
    }
    tokens.sort();
    tokens.dedup();
    assert_eq!((tokens.len(), tokens[0]), (4, holder.token()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g3_tokens_rise_although_the_server_was_emptied() {
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).await.unwrap();
    let mut last = None;
    for _ in 0..5 {
        let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        assert!(Some(lease.token()) > last);
        last = Some(lease.token());
        let _: Value = cli(&server, "FLUSHALL");
        assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_waiters_start_again_when_the_server_was_emptied_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let holder = lock(&client, "a", ms(600)).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "a", ms(600))).await;
    let _: Value = cli(&server, "FLUSHALL");
    expect_soon("lost", holder.lost()).await;
    holder.release().await.unwrap_err();
    expect_soon("the lock", waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_waits_end_in_time_whatever_the_server_does_slow() {
    let server = RedisServer::start();
    let options = ClientOptions::new().request_timeout(ms(300)).connect_timeout(ms(1_000));
    let client = Client::connect_with(&server.url(), options).await.unwrap();
    let lock = lock(&client, "a", ms(30_000));
    server.freeze();
    // The timeout, and the latest time of the error. A busy machine gets more time below.
    for (timeout, latest) in [(0, 350), (50, 350), (500, 550), (1_500, 1_550)] {
        let (timeout, latest) = (ms(timeout), ms(latest));
        let start = Instant::now();
        let error = lock.acquire_timeout(timeout).await.unwrap_err();
        assert_eq!(error.kind().code(), "UNAVAILABLE", "{timeout:?}: {error}");
        assert!(start.elapsed() >= timeout);
        assert!(start.elapsed() < latest + ms(400), "{timeout:?}: {:?}", start.elapsed());
    }
    server.thaw();
    // The requests that were in flight find tombstones for their owner ids.
    expect_soon("the free lock", lock.acquire()).await.unwrap().release().await.unwrap();
    // The key of an empty queue may stay, because it stores tombstones.
    let is_harmless = |key: &String| {
        key.contains("~fl1:t:")
            || key.contains("~fl1:q:")
                && cli::<u64>(&server, &format!("ZCOUNT {key} 0 10000000000000000")) == 0
    };
    let left = || async { keys(&server).iter().all(is_harmless) };
    wait_until("no lease and no waiter", left).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_queued_waiter_outlives_an_outage_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "a", ms(600))).await;
    server.freeze();
    tokio::time::sleep(ms(1_500)).await;
    assert!(!waiting.is_finished());
    server.thaw();
    holder.release().await.unwrap();
    expect_soon("the lock after the outage", waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g6_a_frozen_holder_cannot_renew_after_another_client_held_the_lock_slow() {
    let server = RedisServer::start();
    let other = client(&server).await;
    let mut stalled = OtherProcess::start(&server.url());
    stalled.acquire("a", ms(400));
    stalled.freeze();
    let between = expect_soon("the lock", lock(&other, "a", ms(400)).acquire()).await.unwrap();
    between.release().await.unwrap();
    stalled.thaw();
    assert_eq!(stalled.renew("a"), "LOST");
    assert_eq!(stalled.release("a"), "LOST");
    assert_eq!(other.inspect("a").await.unwrap().state, LockState::Free);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_each_frozen_process_delays_a_sleeping_waiter_by_about_a_second_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let lock = lock(&client, "a", ms(30_000));
    for count in [1, 3] {
        let holder = lock.acquire().await.unwrap();
        let mut others = Vec::from_iter((0..count).map(|_| OtherProcess::start(&server.url())));
        others.iter_mut().for_each(|other| other.enqueue("a", ms(30_000)));
        // Behind a lease of this age, a new waiter sleeps for 2 s.
        tokio::time::sleep(ms(1_100)).await;
        let waiting = spawn_waiter(&client, &lock).await;
        others.iter_mut().for_each(|other| other.freeze());
        // Within 0.25 s of its last request, a waiter would get the full ttl.
        tokio::time::sleep(ms(300)).await;
        let start = Instant::now();
        holder.release().await.unwrap();
        let lease = expect_soon("the handover", waiting).await.unwrap();
        assert!(start.elapsed() < ms(count * 1_100 + 600), "{count}: {:?}", start.elapsed());
        lease.release().await.unwrap();
    }
}

/// Another program publishes messages to a waiter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_stale_notification_grants_nothing() {
    let server = RedisServer::start();
    let client = Client::connect_with(&server.url(), long_timeouts()).await.unwrap();
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &fair_lock(&client, "a")).await;
    let queue = keys(&server).into_iter().find(|k| k.contains("~fl1:q:")).unwrap();
    let value: Vec<String> = cli(&server, &format!("ZRANGE {queue} 0 0"));
    let channel = format!("fencelock:~fl1:w:{}", value[0].split(':').nth(2).unwrap());
    wait_until("the subscription", || async {
        let count: (String, u64) = cli(&server, &format!("PUBSUB NUMSUB {channel}"));
        count.1 == 1
    })
    .await;
    let mut connection = server.blocking_connection();
    for message in [
        format!("{} {}", value[0], holder.token()),
        format!("{} {}", value[0], holder.token().get() + 60_000_000),
        format!("poll {}", value[0]),
        format!("{} x", value[0]),
        "nonsense".to_owned(),
        String::new(),
    ] {
        let receivers: u64 =
            redis::cmd("PUBLISH").arg(&channel).arg(message).query(&mut connection).unwrap();
        assert_eq!(receivers, 1);
    }
    tokio::time::sleep(ms(300)).await;
    assert!(holder.is_held() && !waiting.is_finished(), "two holders at once");
    holder.release().await.unwrap();
    expect_soon("the real grant", waiting).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g1_a_foreign_lock_blocks_acquires_and_is_left_untouched_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let lock = lock(&client, "a", ms(30_000));
    for expiry in ["", " PX 60000"] {
        let _: Value = cli(&server, &format!("SET fencelock:a theirs NX{expiry}"));
        assert!(is_taken(lock.try_acquire().await));
        assert_eq!(lock.acquire_timeout(ms(50)).await.unwrap_err().kind().code(), "TIMEOUT");
        let info = client.inspect("a").await.unwrap();
        assert_eq!((info.state, info.owner.as_deref()), (LockState::Foreign, Some("theirs")));
        assert_eq!(info.ttl_left.is_none(), expiry.is_empty());
        let waiting = spawn_waiter(&client, &lock).await;
        let value: String = cli(&server, "GET fencelock:a");
        assert_eq!(value, "theirs");
        let start = Instant::now();
        let _: Value = cli(&server, "DEL fencelock:a");
        let lease = expect_soon("the lock after a foreign one", waiting).await.unwrap();
        assert!(start.elapsed() < ms(5_000), "{:?}", start.elapsed());
        let taken: Value = cli(&server, "SET fencelock:a theirs NX PX 1000");
        assert_eq!(taken, Value::Nil, "a foreign client acquired a held lock");
        lease.release().await.unwrap();
    }
    // A foreign client took the key of this lease. The lease must leave the foreign lock alone.
    let lease = lock.acquire().await.unwrap();
    let _: Value = cli(&server, "SET fencelock:a theirs PX 60000");
    assert_eq!(lease.renew().await.unwrap_err().kind().code(), "LOST");
    assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
    let value: String = cli(&server, "GET fencelock:a");
    assert_eq!(value, "theirs");
    assert!(client.force_release("a").await.unwrap());
    assert!(lock.try_acquire().await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn conflicts_are_reported_and_missing_scripts_are_reloaded_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let _: Value = cli(&server, "HSET fencelock:a field value");
    for result in [
        lock(&client, "a", ms(30_000)).acquire().await.map(drop),
        lock(&client, "a", ms(30_000)).try_acquire().await.map(drop),
        client.inspect("a").await.map(drop),
    ] {
        assert_eq!(result.unwrap_err().kind().code(), "CONFLICT");
    }
    let value: String = cli(&server, "HGET fencelock:a field");
    assert_eq!(value, "value");
    let _: Value = cli(&server, "SCRIPT FLUSH");
    let lease = lock(&client, "b", ms(3_000)).acquire().await.unwrap();
    let _: Value = cli(&server, "SCRIPT FLUSH");
    tokio::time::sleep(ms(3_500)).await;
    assert!(lease.is_held());
    let _: Value = cli(&server, "SCRIPT FLUSH");
    lease.release().await.unwrap();
    let _: Value = cli(&server, "SET fencelock:c fl2:something");
    let error = lock(&client, "c", ms(30_000)).acquire().await.unwrap_err();
    assert_eq!(error.kind().code(), "UNSUPPORTED", "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn a_cycle_takes_two_commands_and_a_handover_one_more_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let free = lock(&client, "a", ms(30_000));
    free.acquire().await.unwrap().release().await.unwrap();
    let before = script_calls(&server);
    for _ in 0..100 {
        free.acquire().await.unwrap().release().await.unwrap();
    }
    assert_eq!(script_calls(&server) - before, 200);
    let before = script_calls(&server);
    let tasks: Vec<_> = (0..16)
        .map(|_| {
            // Only a fair lock sends each handover through the server.
            let lock = fair_lock(&client, "a");
            tokio::spawn(async move {
                for _ in 0..20 {
                    lock.acquire().await.unwrap().release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        expect_soon("a worker's end", task).await.unwrap();
    }
    // The first wait of a client subscribes. After that, all its waiters poll once.
    let calls = script_calls(&server) - before;
    assert!(calls <= 3 * 320 + 40, "{calls} calls for 320 contended cycles");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn the_idle_waiters_of_a_client_send_one_command_a_second_slow() {
    const WAITERS: u64 = 50;
    let server = RedisServer::start();
    // The holder's probes would count as scripts too.
    let client = Client::connect(&format!("{}?fl.restart_grace_ms=0", server.url())).await.unwrap();
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let tasks: Vec<_> = (0..WAITERS)
        .map(|_| {
            let lock = lock(&client, "a", ms(30_000));
            tokio::spawn(async move { drop(lock.acquire().await) })
        })
        .collect();
    wait_until("all of them in the queue", || async {
        client.inspect("a").await.unwrap().queue.len() as u64 == WAITERS
    })
    .await;
    // By then, the polls after the subscription and after the holder's grant are over.
    tokio::time::sleep(ms(1_500)).await;
    let before = script_calls(&server);
    let start = Instant::now();
    tokio::time::sleep(ms(6_000)).await;
    let (calls, seconds) = (script_calls(&server) - before, start.elapsed().as_secs_f64());
    // The server has two of the waiters, and each polls every 2 s.
    assert!(calls as f64 <= 2.0 * (seconds / 2.0).ceil(), "{calls} commands in {seconds} s");
    drop(holder);
    for task in tasks {
        task.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_nothing_is_left_in_redis_and_nothing_is_sent_after_cancelled_acquires_slow() {
    let server = RedisServer::start();
    let client = client(&server).await;
    let contended = lock(&client, "a", ms(30_000));
    let holder = contended.acquire().await.unwrap();
    for round in 0..300 {
        let wait = Duration::from_micros(round * 7 % 1_500);
        let _ = tokio::time::timeout(wait, contended.acquire()).await;
    }
    holder.release().await.unwrap();
    wait_until("nothing but token records", || async {
        keys(&server).iter().all(|key| key.contains("~fl1:t:"))
    })
    .await;
    for key in keys(&server) {
        let ttl: i64 = cli(&server, &format!("PTTL {key}"));
        assert!(ttl > 0, "{key} stays forever");
    }
    let before = script_calls(&server);
    tokio::time::sleep(ms(2_000)).await;
    assert_eq!(script_calls(&server), before, "a renewal or a poll is still sent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn connecting_fails_fast_and_says_why_slow() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let http = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let http_address = http.local_addr().unwrap();
    std::thread::spawn(move || {
        for socket in http.incoming() {
            use std::io::{Read, Write};
            let mut socket = socket.unwrap();
            let _ = socket.read(&mut [0; 512]);
            let _ = socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let protected = RedisServer::start_with(&["--requirepass", "sesame"]);
    let protected_url = |user: &str| format!("redis://{user}127.0.0.1:{}/", protected.port());
    for (url, code, expected_text) in [
        ("redis://127.0.0.1:1/".to_owned(), "UNAVAILABLE", "127.0.0.1:1"),
        (format!("redis://{silent}/?fl.connect_timeout_ms=300"), "UNAVAILABLE", "300 ms"),
        (format!("redis://{http_address}/"), "UNAVAILABLE", "isn't in the Redis protocol"),
        (protected_url(""), "AUTH_FAILED", "requires a password"),
        (protected_url(":hunter2@"), "AUTH_FAILED", "rejected the user name or password"),
        (protected_url("nobody:hunter2@"), "AUTH_FAILED", "rejected the user name or password"),
    ] {
        let start = Instant::now();
        let error = Client::connect(&url).await.unwrap_err();
        assert_eq!(error.kind().code(), code, "{url}: {error}");
        assert!(error.to_string().contains(expected_text), "{url}: {error}");
        assert!(start.elapsed() < ms(4_000), "{url}: {:?}", start.elapsed());
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
    }
    let client = Client::connect(&protected_url(":sesame@")).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn locks_work_over_a_unix_socket_with_an_empty_prefix() {
    let server = RedisServer::start();
    let url = format!("{}?fl.prefix=", server.unix_url());
    let client = Client::connect_with(&url, long_timeouts()).await.unwrap();
    let lease = client.lock("plain").unwrap().acquire().await.unwrap();
    let value: String = cli(&server, "GET plain");
    assert!(value.starts_with("fl1:"), "{value}");
    assert_eq!(client.list().await.unwrap().len(), 1);
    lease.release().await.unwrap();
}
