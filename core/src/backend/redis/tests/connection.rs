//! Tests of the connection for requests. It opens once, and is replaced if it breaks or goes
//! silent.

use fencelock_testkit::proxy::Proxy;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;

/// Makes one attempt with a timeout, as `try_acquire` does.
async fn attempt(redis: &Redis, limit: Duration) -> Option<crate::Result<AcquireReply>> {
    timeout(limit, redis.acquire_one(&waiter("n", TTL), AcquireMode::Try)).await.ok()
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_connection_that_was_closed_while_idle_costs_no_request_slow() {
    let mut fixture = Fixture::new().await;
    for _ in 0..5 {
        let () = fixture.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        // The client needs this time to notice.
        tokio::time::sleep(ms(50)).await;
        fixture.try_acquire(&waiter("n", TTL)).await;
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_requests_continue_after_a_restart_of_the_server() {
    let mut fixture = Fixture::new().await;
    fixture.server.kill();
    let error =
        fixture.redis.acquire_one(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap_err();
    assert!(error.is_transient());
    fixture.server.restart();
    wait_until("a grant", || async {
        matches!(attempt(&fixture.redis, HANG_TIMEOUT).await, Some(Ok(AcquireReply::Granted(..))))
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_black_hole_costs_one_request_and_not_minutes_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let (redis, _) = connect(&proxy.redis_url()).await;
    assert!(attempt(&redis, ms(2_000)).await.is_some());
    proxy.pause_connections();
    assert!(attempt(&redis, ms(400)).await.is_none());
    let start = Instant::now();
    assert!(attempt(&redis, ms(10_000)).await.is_some_and(|reply| reply.is_ok()));
    assert!(start.elapsed() < ms(8_000), "{:?}", start.elapsed());
    assert_eq!(proxy.accepted(), 2);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_short_requests_find_a_black_hole_together_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let (redis, _) = connect(&proxy.redis_url()).await;
    proxy.pause_connections();
    let start = Instant::now();
    let mut tries = 0;
    while attempt(&redis, ms(34)).await.is_none() {
        tries += 1;
        assert!(start.elapsed() < ms(5_000), "still no connection after {tries} tries");
    }
    assert!(tries >= 5, "a single slow reply is no reason to connect again ({tries})");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_dead_connection_is_replaced_at_once_if_a_later_request_times_out_first() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let (redis, _) = connect(&proxy.redis_url()).await;
    assert!(attempt(&redis, HANG_TIMEOUT).await.is_some());
    proxy.pause_connections();
    let waiter = waiter("n", TTL);
    let mut earlier = redis.acquire_one(&waiter, AcquireMode::Try);
    assert!(timeout(ms(300), earlier.as_mut()).await.is_err());
    // The silence since this request is too short to prove that the connection is dead.
    attempt(&redis, ms(20)).await;
    drop(earlier);
    assert!(attempt(&redis, HANG_TIMEOUT).await.is_some_and(|reply| reply.is_ok()));
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_dropped_requests_do_not_replace_a_working_connection_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let (redis, _) = connect(&proxy.redis_url()).await;
    for _ in 0..20 {
        // The request is sent, and dropped before its reply can arrive.
        let waiter = waiter("n", TTL);
        let mut request = redis.acquire_one(&waiter, AcquireMode::Try);
        assert!(futures_util::poll!(request.as_mut()).is_pending());
        drop(request);
        tokio::time::sleep(ms(20)).await;
    }
    assert!(attempt(&redis, ms(2_000)).await.is_some());
    assert_eq!(proxy.accepted(), 1);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_reply_that_came_while_the_runtime_was_blocked_counts() {
    let fixture = Fixture::new().await;
    fixture.try_acquire(&waiter("n", TTL)).await;
    let waiter = waiter("n", TTL);
    let mut request = fixture.redis.acquire_one(&waiter, AcquireMode::Try);
    let start = Instant::now();
    // Meanwhile, no other task of this runtime runs.
    while futures_util::poll!(request.as_mut()).is_pending() {
        assert!(start.elapsed() < HANG_TIMEOUT);
        std::thread::sleep(ms(10));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_frozen_server_replies_when_it_resumes() {
    let fixture = Fixture::new().await;
    fixture.server.freeze();
    assert!(attempt(&fixture.redis, ms(300)).await.is_none());
    let waiting = attempt(&fixture.redis, HANG_TIMEOUT);
    let thaw = async {
        tokio::time::sleep(ms(300)).await;
        fixture.server.thaw();
    };
    let (reply, ()) = tokio::join!(waiting, thaw);
    assert!(reply.is_some_and(|reply| reply.is_ok()));
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_waiting_requests_share_one_attempt_to_connect_and_its_error_slow() {
    // The listener closes each connection at once, so that every attempt fails and is counted.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}/", listener.local_addr().unwrap());
    let attempts = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let count = attempts.clone();
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        }
    });
    let redis = Redis::new(&target(&url), &settings(PREFIX), Arc::<Registry>::default()).unwrap();
    let attempts = || attempts.load(std::sync::atomic::Ordering::SeqCst);
    let all = (0..50).map(|_| attempt(&redis, ms(5_000)));
    for result in futures_util::future::join_all(all).await {
        assert!(result.unwrap().unwrap_err().is_transient());
    }
    assert_eq!(attempts(), 1);
    // The attempts come one after the other, with pauses of 20 ms, 22 ms, 25 ms …
    let start = Instant::now();
    for _ in 0..4 {
        assert!(attempt(&redis, ms(5_000)).await.unwrap().is_err());
    }
    assert_eq!(attempts(), 5);
    assert!(start.elapsed() >= ms(20 + 22 + 25 + 28 - 10), "{:?}", start.elapsed());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_request_timeout_does_not_cancel_connecting() {
    let server = RedisServer::start();
    server.freeze();
    let redis =
        Redis::new(&target(&server.url()), &settings(PREFIX), Arc::<Registry>::default()).unwrap();
    for _ in 0..3 {
        assert!(attempt(&redis, ms(30)).await.is_none());
    }
    server.thaw();
    assert!(attempt(&redis, HANG_TIMEOUT).await.is_some_and(|reply| reply.is_ok()));
    let clients: String = redis::cmd("CLIENT").arg("LIST").query(&mut raw(server.port())).unwrap();
    assert_eq!(clients.lines().count(), 2, "the client has one connection:\n{clients}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_closed_client_sends_nothing_more() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    fixture.enqueue(&waiter("n", TTL)).await;
    fixture.redis.close().await.unwrap();
    let error = fixture.redis.acquire_one(&waiter("n", TTL), AcquireMode::Try).await.unwrap_err();
    assert_eq!(error.kind(), crate::ErrorKind::Closed);
    wait_until("the end of both connections", || {
        let clients: String = fixture.command(&["CLIENT", "LIST"]);
        std::future::ready(clients.lines().count() == 1)
    })
    .await;
}

#[test]
#[ignore = "needs a server: make test-core"]
fn g8_a_backend_outlives_the_runtime_it_connected_in() {
    let server = RedisServer::start();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (redis, _) = runtime().block_on(connect(&server.url()));
    for _ in 0..3 {
        let reply = runtime().block_on(attempt(&redis, HANG_TIMEOUT));
        reply.unwrap().unwrap();
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn idle_clients_send_nothing() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let waiting = super::waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    fixture.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap();
    fixture.redis.release(Release::new(&waiting, None, false)).await.unwrap();
    // The subscription is ready from here on.
    let commands = |fixture: &mut Fixture| {
        let stats: String = fixture.command(&["INFO", "stats"]);
        let line = stats.lines().find_map(|l| l.strip_prefix("total_commands_processed:"));
        line.unwrap().trim().parse::<u64>().unwrap()
    };
    wait_until("the subscription", || {
        let clients: String = fixture.command(&["CLIENT", "LIST", "TYPE", "pubsub"]);
        std::future::ready(!clients.is_empty())
    })
    .await;
    let before = commands(&mut fixture);
    tokio::time::sleep(ms(2_500)).await;
    assert_eq!(commands(&mut fixture), before + 1, "only our own INFO");
}
