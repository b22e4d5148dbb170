//! Tests for the requests that acquire or release many names.

use fencelock_testkit::mongodb::MongoServer;

use super::*;
use crate::protocol::messages::FollowerGrants;

type Lease = (Arc<LockRequest>, Token);

fn waiters(names: &[&str]) -> Vec<Arc<LockRequest>> {
    names.iter().map(|name| waiter(name, 20 * TTL)).collect()
}

fn numbered_waiters(count: usize) -> Vec<Arc<LockRequest>> {
    (0..count).map(|number| waiter(&format!("${number:04}"), 20 * TTL)).collect()
}

/// Returns the number of reads and writes that the server has received. Its counts of commands would
/// include those of its own background jobs.
fn commands(server: &MongoServer) -> i64 {
    let status = server.admin(doc! { "serverStatus": 1 });
    let latencies = status.get_document("opLatencies").unwrap();
    let total = |kind| latencies.get_document(kind).unwrap().get_i64("ops").unwrap();
    total("reads") + total("writes")
}

impl Fixture {
    /// Sends one request for all these waiters.
    async fn try_batch(&self, all: &[Arc<LockRequest>]) -> Result<(AcquireReply, FollowerGrants)> {
        self.mongo.0.acquire(&all[0], AcquireMode::Try, &all[1..]).await
    }

    /// Acquires all names with as many followers as the backend accepts.
    async fn hold_all(&self, all: &[Arc<LockRequest>]) -> Vec<Lease> {
        let names: Vec<_> = all.iter().map(|waiter| waiter.name.clone()).collect();
        let mut tokens = Vec::new();
        while let Some(waiter) = all.get(tokens.len()) {
            let first = tokens.len();
            let count = self.mongo.inner.max_followers(waiter, &names[first + 1..]);
            let (reply, grants) = self.try_batch(&all[first..=first + count]).await.unwrap();
            tokens.push(expect_granted(reply));
            tokens.extend(grants.iter().map(|(token, _)| *token));
        }
        all.iter().cloned().zip(tokens).collect()
    }

    async fn find(&self, name: &str) -> Option<Document> {
        retry_driver_call(async || self.raw.find_one(doc! { "_id": name }).await).await
    }
}

#[tokio::test]
#[ignore = "slow: each batch of 250 names must end within the request timeout of 10 s"]
async fn free_names_take_two_commands_for_each_batch_and_one_for_their_release_slow() {
    let server = MongoServer::start();
    let fixture = Fixture::at(&server.url()).await;
    // Each size runs twice, so that the server knows the names in the second run.
    for (size, acquires, releases) in [(50, 2, 1), (50, 2, 1), (2_000, 16, 4), (2_000, 16, 4)] {
        let before = commands(&server);
        let leases = fixture.hold_all(&numbered_waiters(size)).await;
        assert_eq!(commands(&server) - before, acquires);
        for chunk in leases.chunks(500) {
            assert!(fixture.mongo.release_batch(chunk.to_vec()).await.unwrap());
        }
        assert_eq!(commands(&server) - before, acquires + releases);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_a_follower_gets_the_document_and_the_token_of_a_plain_grant() {
    let fixture = Fixture::new().await;
    let (mut lost, mut last) = (None, 0);
    for limit in [1, 1, 3] {
        let [first, follower, plain] =
            ["a", "n", "plain"].map(|name| waiter_with_limit(name, TTL, "$m", limit));
        let (reply, grants) = fixture.try_batch(&[first.clone(), follower.clone()]).await.unwrap();
        let (token, plain_token) = (grants[0].0, expect_granted(fixture.enqueue(&plain).await));
        let (document, usual) = (fixture.document().await, fixture.find("plain").await.unwrap());
        assert!(document.keys().eq(usual.keys()), "{document} and {usual}");
        for field in ["v", "q", "d", "n", "w", "x"] {
            assert_eq!(document.get(field), usual.get(field), "{field}");
        }
        let held = lease(&document, &follower);
        for field in ["c", "ttl", "k", "m", "n"] {
            assert_eq!(held.get(field), lease(&usual, &plain).get(field), "{field}");
        }
        assert_eq!((number(&document, "t"), number(held, "t")), (token.get(), token.get()));
        assert!(token.get() >= (last + Token::BLOCK).max(time(held, "a") as u64 * 1_000));
        assert_eq!(number(&document, "l"), *lost.get_or_insert(token.get() - 1));
        assert_eq!(time(&document, "u") - time(held, "a"), 30_000);
        assert!(time(&document, "purge") - time(&document, "u") >= 23 * 3_600_000);
        assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
        for (it, token) in [(first, expect_granted(reply)), (follower, token), (plain, plain_token)]
        {
            assert_eq!(fixture.release(&it, token).await, ReleaseReply::Released);
        }
        // The next token must also rise if the clock was set back.
        last = token.get() + 3_600_000_000;
        fixture.set(doc! { "t": last as i64 }).await;
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_batch_ends_at_the_first_name_that_is_not_plainly_free() {
    let entries = doc! { "o1": { "u": DateTime::now() } };
    let free = doc! {
        "_id": "n", "v": 1, "t": 5_i64, "l": 4_i64, "h": {}, "u": DateTime::now(), "q": {}, "x": [],
    };
    let changes =
        [doc! { "h": &entries }, doc! { "q": &entries }, doc! { "v": 2 }, doc! { "u": 1 }];
    let changed = changes.map(|change| free.clone().into_iter().chain(change).collect());
    for obstacle in foreign::foreign_documents().into_iter().chain(changed) {
        let fixture = Fixture::new().await;
        fixture.insert(obstacle.clone()).await;
        let (reply, grants) = fixture.try_batch(&waiters(&["a", "b", "n", "z"])).await.unwrap();
        expect_granted(reply);
        assert_eq!(grants.len(), 1, "{obstacle}");
        assert_eq!(fixture.document().await, obstacle);
        assert_eq!(fixture.find("z").await, None, "{obstacle}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_busy_waiter_queues_and_then_has_no_followers() {
    let fixture = Fixture::new().await;
    expect_granted(
        fixture.client().await.acquire(&waiter("n", TTL), AcquireMode::Try).await.unwrap(),
    );
    let (busy, followers) = (waiter("n", TTL), waiters(&["z"]));
    let next = [followers[0].name.clone()];
    assert_eq!(fixture.mongo.inner.max_followers(&busy, &next), 1);
    let request = fixture.mongo.0.acquire(&busy, AcquireMode::Enqueue, &followers);
    let (reply, grants) = request.await.unwrap();
    expect_queued(reply);
    assert!(grants.is_empty());
    assert_eq!(fixture.find("z").await, None);
    assert_eq!(fixture.mongo.inner.max_followers(&busy, &next), 0);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_late_batch_grants_nothing_to_a_withdrawn_follower() {
    let fixture = Fixture::new().await;
    for (first, is_known) in [("a", false), ("b", true)] {
        let all = waiters(&[first, "n"]);
        if is_known {
            fixture.set(doc! { "t": 5_i64, "x": [] }).await;
        }
        fixture.mongo.release(&all[1], None, true).await.unwrap();
        assert!(fixture.try_batch(&all).await.unwrap().1.is_empty());
        assert_eq!(fixture.holder().await, None);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_batch_that_fails_after_its_write_can_be_retried_and_withdrawn() {
    let server = MongoServer::start();
    let no_majority = doc! { "code": 64, "errmsg": "waiting for replication timed out" };
    for fault in [
        doc! { "failCommands": ["update"], "writeConcernError": no_majority },
        doc! { "failCommands": ["find"], "errorCode": 50 },
    ] {
        let fixture = Fixture::at(&server.url()).await;
        // The duplicate key of this name must not hide the missing majority.
        expect_granted(fixture.try_acquire(&waiter("z", 20 * TTL)).await);
        let all = waiters(&["a", "n", "z"]);
        server.fail_commands(1, fault);
        assert!(fixture.try_batch(&all).await.unwrap_err().is_transient());
        assert_eq!(fixture.holder().await, Some(all[1].owner.to_string()));
        let token = number(&fixture.find("a").await.unwrap(), "t");
        assert_eq!(expect_granted(fixture.try_acquire(&all[0]).await).get(), token);
        fixture.mongo.release(&all[1], None, true).await.unwrap();
        assert_eq!(fixture.holder().await, None);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_permanent_error_in_a_batch_tells_the_caller_to_withdraw() {
    let fixture = Fixture::new().await;
    let store = &fixture.mongo.inner.store;
    let create =
        doc! { "create": store.collection.as_str(), "validator": { "_id": { "$ne": "z" } } };
    store.database().run_command(create).await.unwrap();
    let all = waiters(&["a", "n", "z"]);
    let error = fixture.try_batch(&all).await.unwrap_err();
    assert!(!error.is_transient() && error.was_request_applied(), "{error}");
    assert_eq!(fixture.holder().await, Some(all[1].owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_batch_fails_if_its_read_lacks_a_lease() {
    // The read finds this lease under another name, so it looks as if it was force-released.
    let fixture = Fixture::new().await;
    let store = &fixture.mongo.inner.store;
    let create = doc! {
        "create": store.collection.as_str(), "collation": { "locale": "en", "strength": 1 },
    };
    store.database().run_command(create).await.unwrap();
    let (holder, token) = fixture.hold(TTL).await;
    fixture.release(&holder, token).await;
    assert!(fixture.try_batch(&waiters(&["a", "N", "z"])).await.unwrap_err().is_transient());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn the_expired_leases_of_a_dead_holder_cost_few_needless_batches() {
    let server = MongoServer::start();
    let fixture = Fixture::at(&server.url()).await;
    let dead = (0..64).map(|number| waiter(&format!("${number:04}"), ms(30_000)));
    let leases = fixture.hold_all(&Vec::from_iter(dead)).await;
    for (holder, _) in leases {
        let expiry =
            doc! { "$set": { format!("h.o{}.u", holder.owner): DateTime::from_millis(1) } };
        fixture.raw.update_one(doc! { "_id": holder.name.as_str() }, expiry).await.unwrap();
    }
    let before = commands(&server);
    fixture.hold_all(&numbered_waiters(64)).await;
    let needless = commands(&server) - before - 64;
    assert!((1..=12).contains(&needless), "{needless}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_batch_of_releases_hands_over_and_can_be_repeated() {
    let fixture = Fixture::new().await;
    let leases = fixture.hold_all(&waiters(&["j", "k", "m", "n"])).await;
    let (other, local, remote) = (fixture.client().await, waiter("m", TTL), waiter("n", TTL));
    expect_queued(fixture.enqueue(&local).await);
    expect_queued(other.acquire(&remote, AcquireMode::Enqueue).await.unwrap());
    assert!(fixture.mongo.release_batch(leases.clone()).await.unwrap());
    assert!(!super::wakeups::is_asleep(&fixture.mongo, &local), "it was woken");
    let announced = format!(" {}:{}", other.inner.client, remote.owner);
    assert_eq!(fixture.document().await.get_str("w").unwrap(), announced);
    for name in ["j", "k"] {
        expect_granted(fixture.try_acquire(&waiter(name, TTL)).await);
    }
    assert!(!fixture.mongo.release_batch(leases.clone()).await.unwrap());
    for (holder, token) in &leases {
        assert_eq!(fixture.release(holder, *token).await, ReleaseReply::Released);
    }
    assert_eq!(fixture.holder().await, Some(remote.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_batch_of_releases_with_a_lost_lease_leaves_each_outcome_to_its_retry() {
    for (has_successor, is_contended) in [(false, false), (true, false), (true, true)] {
        let fixture = Fixture::new().await;
        let leases = fixture.hold_all(&waiters(&["j", "k", "n", "z"])).await;
        fixture.expire().await;
        if has_successor {
            fixture.hold(TTL).await;
        }
        if is_contended {
            assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
        }
        let before = fixture.document().await;
        assert!(!fixture.mongo.release_batch(leases.clone()).await.unwrap());
        assert_eq!(fixture.document().await, before);
        use ReleaseReply::{Lost, Released};
        for ((holder, token), expected) in leases.iter().zip([Released, Released, Lost, Released]) {
            assert_eq!(fixture.release(holder, *token).await, expected);
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_batch_of_releases_needs_the_owner_and_the_token_of_each_name() {
    let fixture = Fixture::new().await;
    let leases = fixture.hold_all(&waiters(&["m", "n"])).await;
    let ((holder, token), before) = (leases[1].clone(), fixture.document().await);
    let older = Token::new(token.get() - 1).unwrap();
    for wrong in [(holder, older), (waiter("n", TTL), token)] {
        assert!(!fixture.mongo.release_batch(vec![wrong]).await.unwrap());
        assert_eq!(fixture.document().await, before);
    }
}
