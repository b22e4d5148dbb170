//! Tests of releases that give a waiter its full ttl, so that it needs no claim.

use super::*;
use crate::protocol::messages::NO_LIMIT;
use crate::{Client, LockOptions};

/// A test repeats steps that took longer, because their requests may have become too old.
const QUICK: Duration = Duration::from_millis(100);

/// Returns the number of clients that have told the server that they accept pushed grants.
fn accepting(server: &RedisServer) -> usize {
    server.query::<Vec<String>>(&["PUBSUB", "CHANNELS", "*+"]).len()
}

fn script_count(server: &RedisServer) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = stats.lines().filter(|line| line.starts_with("cmdstat_eval"));
    calls.map(|line| line.split(['=', ',']).nth(1).unwrap().parse::<u64>().unwrap()).sum()
}

fn new_waiter(ttl: Duration, limit: u32) -> LockRequest {
    LockRequest { missed_claim: false, ..Arc::into_inner(limited("n", ttl, limit)).unwrap() }
}

impl Fixture {
    async fn subscribed(server: RedisServer) -> Self {
        let fixture = Fixture::on(server).await;
        fixture.redis.inner.subscription.start(AcquireMode::Enqueue);
        wait_until("the subscription", || async { accepting(&fixture.server) == 1 }).await;
        fixture
    }

    /// Releases the lock to a waiter that has asked this long ago. Returns true if it got its ttl.
    async fn pushes_to(&mut self, next: &LockRequest, client: Option<&Redis>, ago: u64) -> bool {
        let member = owner_value(next, client.unwrap_or(&self.redis));
        loop {
            let (holder, token) = self.hold(TTL).await;
            let (began, order) = (Instant::now(), self.micros() - ago * 1_000);
            let () = self.command(&["ZADD", &keys("n").queue, &order.to_string(), &member]);
            self.redis.release(&holder, Some(token), false).await.unwrap();
            let (left, flag) = (self.pttl(&keys("n").lock), self.record().unwrap().1);
            let is_quick = began.elapsed() < QUICK;
            let () = self.command(&["FLUSHALL"]);
            if is_quick {
                assert!(left > 0 && (left > 1_000) == (flag == "H"), "{flag} for {left} ms");
                return flag == "H";
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_release_only_pushes_to_an_exclusive_waiter_that_has_just_asked() {
    let mut fixture = Fixture::subscribed(RedisServer::start()).await;
    for (ttl, limit, ago, is_pushed) in [
        (TTL, 1, 140, true),
        (TTL, 1, 251, false),
        (ms(1_500), 1, 40, true),
        (ms(1_500), 1, 151, false),
        (TTL, 2, 0, false),
        (TTL, NO_LIMIT, 0, false),
    ] {
        let pushes = fixture.pushes_to(&new_waiter(ttl, limit), None, ago).await;
        assert_eq!(pushes, is_pushed, "ttl {ttl:?}, limit {limit}, {ago} ms ago");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_dead_client_and_an_older_build_only_get_a_reservation() {
    let mut fixture = Fixture::subscribed(RedisServer::start()).await;
    let other = fixture.client().await;
    let mut connection = raw(fixture.server.port());
    let mut inbox = connection.as_pubsub();
    // A monitor receives the messages of a dead client.
    inbox.psubscribe("*").unwrap();
    assert!(!fixture.pushes_to(&new_waiter(TTL, 1), Some(&other), 0).await);
    inbox.subscribe(other.inner.prefix.channel(other.inner.client)).unwrap();
    assert!(!fixture.pushes_to(&new_waiter(TTL, 1), Some(&other), 0).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_server_that_evicts_or_hides_its_subscribers_gets_claims() {
    let evicts = ["--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"];
    for options in [&evicts[..], &["--rename-command", "PUBSUB", "HIDDEN"]] {
        let mut fixture = Fixture::on(RedisServer::start_with(options)).await;
        let mut connection = raw(fixture.server.port());
        let channel = fixture.redis.inner.prefix.channel(fixture.redis.inner.client);
        let mut inbox = connection.as_pubsub();
        inbox.subscribe(format!("{channel}+")).unwrap();
        assert!(!fixture.pushes_to(&new_waiter(TTL, 1), None, 0).await, "{options:?}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn a_handover_takes_no_request_but_the_release_unless_the_waiter_needs_a_replica() {
    for (replicas, requests) in [("0", 1), ("auto", 2)] {
        let server = RedisServer::start();
        let url = format!("{}?fl.replicas={replicas}", server.url());
        let (holder, next) = (Client::connect(&server.url()).await, Client::connect(&url).await);
        let [holder, next] = [holder, next]
            .map(|client| client.unwrap().lock_with("n", LockOptions::new().fair(true)).unwrap());
        // A round can have further requests, which load a script or follow the subscription.
        let (began, mut counts) = (Instant::now(), Vec::new());
        while counts.iter().filter(|count| **count == requests).count() < 10 {
            assert!(began.elapsed() < HANG_TIMEOUT, "replicas={replicas}: {counts:?}");
            let first = holder.acquire().await.unwrap();
            let release = async {
                let queue = || server.query::<u64>(&["ZCOUNT", &keys("n").queue, "0", "1e16"]);
                wait_until("the waiter", || async { queue() == 1 }).await;
                let before = script_count(&server);
                first.release().await.unwrap();
                before
            };
            let (second, before) = tokio::join!(next.acquire(), release);
            counts.push(script_count(&server) - before);
            let second = second.unwrap();
            let left = Duration::from_millis(server.query(&["PTTL", &keys("n").lock]));
            assert!(second.token() > first.token() && second.remaining() < left);
            second.release().await.unwrap();
        }
        assert_eq!(counts.iter().min(), Some(&requests), "replicas={replicas}");
    }
}
