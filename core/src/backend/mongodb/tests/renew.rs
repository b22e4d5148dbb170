//! Tests for renewals.

use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use futures_util::poll;

use super::*;
use crate::protocol::messages::NO_LIMIT;
use crate::protocol::timing::Validity;
use crate::runtime::clock;

const RENEWED: RenewReply = RenewReply::Renewed(Validity::FullTtl);

fn renewal(waiter: &Arc<LockRequest>, token: Token) -> Renewal {
    Renewal::new(waiter.clone(), token)
}

async fn renew(fixture: &Fixture, leases: Vec<Renewal>) -> Vec<RenewReply> {
    let results = fixture.mongo.renew(leases).await.unwrap();
    results.into_iter().map(Result::unwrap).collect()
}

async fn acquire(fixture: &Fixture, waiter: Arc<LockRequest>) -> Renewal {
    renewal(&waiter, expect_granted(fixture.enqueue(&waiter).await))
}

/// Acquires the locks `n0`, `n1` and so on.
async fn acquire_many(fixture: &Fixture, count: usize) -> Vec<Renewal> {
    let leases = (0..count).map(|n| acquire(fixture, waiter(&format!("n{n}"), 10 * TTL)));
    futures_util::future::join_all(leases).await
}

/// Ends a lease, but leaves its entry in the document.
async fn expire(fixture: &Fixture, lease: &Renewal) {
    let end = format!("h.o{}.u", lease.waiter.owner);
    let pipeline = vec![doc! { "$set": { end: { "$subtract": ["$$NOW", 1] } } }];
    fixture.raw.update_one(doc! { "_id": lease.waiter.name.as_str() }, pipeline).await.unwrap();
}

/// Asserts that the leases at the indexes `lost` are lost, and that each other lease has a deadline
/// shortly before its stored expiry.
async fn assert_only_lost(
    fixture: &Fixture,
    leases: &[Renewal],
    replies: &[RenewReply],
    lost: &[usize],
) {
    assert_eq!(replies.len(), leases.len());
    for (n, (Renewal { waiter, .. }, reply)) in leases.iter().zip(replies).enumerate() {
        if lost.contains(&n) {
            assert_eq!(*reply, RenewReply::Lost, "lease {n}");
            continue;
        }
        let RenewReply::Renewed(Validity::Until(deadline)) = *reply else {
            panic!("lease {n} got {reply:?}")
        };
        let document = fixture.raw.find_one(doc! { "_id": waiter.name.as_str() }).await.unwrap();
        let stored = time(lease(&document.unwrap(), waiter), "u") - fixture.now().await;
        let left = clock::Instant::now().until(deadline).as_millis() as i64;
        assert_just_below(left, ms(stored as u64));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_a_renewal_sets_a_full_ttl() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.set_expiry(10_000).await;
    assert_eq!(renew(&fixture, vec![renewal(&holder, token)]).await, [RENEWED]);
    let document = fixture.document().await;
    assert_just_below(fixture.ttl_left().await, TTL);
    let purge = time(&document, "purge") - time(&document, "u");
    assert!(purge >= 23 * 3_600_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_delayed_renewal_never_shortens_a_lease() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.set_expiry(90_000).await;
    assert_eq!(renew(&fixture, vec![renewal(&holder, token)]).await, [RENEWED]);
    assert!(fixture.ttl_left().await > 60_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_renewal_never_revives_or_re_creates() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let lease = || vec![renewal(&holder, token)];
    fixture.expire().await;
    let before = fixture.document().await;
    assert_eq!(renew(&fixture, lease()).await, [RenewReply::Lost], "it has expired");
    assert_eq!(fixture.document().await, before);
    fixture.release(&holder, token).await;
    assert_eq!(renew(&fixture, lease()).await, [RenewReply::Lost], "it was released");
    let (other, later) = fixture.hold(TTL).await;
    let before = fixture.document().await;
    let wrong = [renewal(&holder, later), renewal(&other, token)];
    for wrong in wrong {
        assert_eq!(renew(&fixture, vec![wrong]).await, [RenewReply::Lost]);
    }
    assert_eq!(fixture.document().await, before);
    fixture.raw.delete_one(doc! { "_id": "n" }).await.unwrap();
    assert_eq!(renew(&fixture, lease()).await, [RenewReply::Lost], "there is no document");
    assert_eq!(fixture.raw.count_documents(doc! {}).await.unwrap(), 0);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g2_each_lease_of_a_batch_gets_its_own_reply_slow() {
    let fixture = Fixture::new().await;
    let leases = acquire_many(&fixture, 620).await;
    let lost = [3, 77, 499, 500, 619];
    for n in lost {
        expire(&fixture, &leases[n]).await;
    }
    let replies = renew(&fixture, leases.clone()).await;
    assert_only_lost(&fixture, &leases, &replies, &lost).await;
}

/// Each round waits for a majority, so further rounds would cost the other leases under a lag.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_a_batch_with_broken_leases_needs_one_round_of_writes() {
    let fixture = Fixture::standalone().await;
    let leases = acquire_many(&fixture, 20).await;
    let lost = [3, 11];
    for n in lost {
        assert!(fixture.mongo.force_release(&leases[n].waiter.name, None).await.unwrap());
    }
    let before = count_writes(&fixture).await;
    let replies = renew(&fixture, leases.clone()).await;
    assert_eq!(count_writes(&fixture).await - before, 1);
    assert_only_lost(&fixture, &leases, &replies, &lost).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_one_statement_gives_each_name_its_own_ttl_and_spares_other_holders() {
    let fixture = Fixture::standalone().await;
    let mut leases = Vec::new();
    for (factor, name) in (20..).zip(["n", "$h", "$$NOW", "a.b"]) {
        let lease = acquire(&fixture, waiter_with_limit(name, 10 * TTL, "", NO_LIMIT)).await;
        leases.push(Renewal { ttl: factor * TTL, ..lease });
    }
    let other = acquire(&fixture, waiter_with_limit("n", 10 * TTL, "", NO_LIMIT)).await.waiter;
    let (before, writes) = (fixture.document().await, count_writes(&fixture).await);
    assert_eq!(renew(&fixture, leases.clone()).await, [RENEWED; 4]);
    assert_eq!(count_writes(&fixture).await - writes, 1);
    assert_eq!(lease(&fixture.document().await, &other), lease(&before, &other));
    for it in &leases {
        let found = fixture.raw.find_one(doc! { "_id": it.waiter.name.as_str() }).await.unwrap();
        let after = found.unwrap();
        let left = time(lease(&after, &it.waiter), "u") - time(&after, "z");
        assert_eq!(left, it.ttl.as_millis() as i64);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_releases_during_a_renewal_do_not_restart_it() {
    let fixture = Fixture::standalone().await;
    let leases = acquire_many(&fixture, 40).await;
    let before = count_writes(&fixture).await;
    let (mut renewing, mut released) = (fixture.mongo.0.renew(leases.clone()), 0);
    // The job releases another lease whenever the renewal waits, but keeps the last ten.
    let replies = loop {
        fixture.release(&leases[released].waiter, leases[released].token).await;
        released += 1;
        match poll!(renewing.as_mut()) {
            std::task::Poll::Ready(replies) => break replies,
            _ if released == 30 => break renewing.await,
            _ => {}
        }
    };
    assert_eq!(count_writes(&fixture).await - before, 1 + released as u64);
    let replies: Vec<_> = replies.unwrap().into_iter().map(Result::unwrap).collect();
    assert_eq!(replies[0], RenewReply::Lost);
    assert_only_lost(&fixture, &leases[released..], &replies[released..], &[]).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_stored_lease_is_lost_if_it_has_expired_or_has_another_token() {
    let fixture = Fixture::new().await;
    let mut leases = acquire_many(&fixture, 3).await;
    expire(&fixture, &leases[0]).await;
    leases[1].token = Token::new_clamped(leases[1].token.get() - 1);
    let replies = renew(&fixture, leases.clone()).await;
    assert_only_lost(&fixture, &leases, &replies, &[0, 1]).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_each_reader_of_a_name_gets_its_own_stored_expiry() {
    let fixture = Fixture::new().await;
    let mut leases = Vec::new();
    for _ in 0..3 {
        leases.push(acquire(&fixture, waiter_with_limit("n", 10 * TTL, "", NO_LIMIT)).await);
    }
    expire(&fixture, &leases[0]).await;
    // The server extends one reader, and keeps the other's later expiry.
    (leases[1].ttl, leases[2].ttl) = (20 * TTL, TTL);
    let replies = renew(&fixture, leases.clone()).await;
    assert_only_lost(&fixture, &leases, &replies, &[0]).await;
}

/// A statement for each reader would rewrite the entries of all readers each time.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_the_readers_of_a_name_share_one_statement_that_revives_none() {
    let fixture = Fixture::standalone().await;
    let mut leases = Vec::new();
    for _ in 0..20 {
        leases.push(acquire(&fixture, waiter_with_limit("n", 10 * TTL, "", NO_LIMIT)).await);
    }
    expire(&fixture, &leases[0]).await;
    leases[1].token = leases[2].token;
    for (factor, it) in (20..).zip(&mut leases) {
        it.ttl = factor * TTL;
    }
    let (before, writes) = (fixture.document().await, count_writes(&fixture).await);
    assert_eq!(renew(&fixture, leases[..2].to_vec()).await, [RenewReply::Lost; 2]);
    assert_eq!(fixture.document().await, before);
    let replies = renew(&fixture, leases[..19].to_vec()).await;
    assert_eq!(count_writes(&fixture).await - writes, 2);
    assert_only_lost(&fixture, &leases[..19], &replies, &[0, 1]).await;
    let after = fixture.document().await;
    for skipped in [0, 1, 19].map(|n| &leases[n].waiter) {
        assert_eq!(lease(&after, skipped), lease(&before, skipped));
    }
    for it in &leases[2..19] {
        let left = time(lease(&after, &it.waiter), "u") - time(&after, "z");
        assert_eq!(left, it.ttl.as_millis() as i64);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_a_failed_read_neither_renews_nor_loses_a_lease() {
    let server = MongoServer::start();
    let fixture = Fixture::at(&server.url()).await;
    let leases = acquire_many(&fixture, 2).await;
    expire(&fixture, &leases[0]).await;
    server.fail_commands(1, doc! { "failCommands": ["aggregate"], "errorCode": 50 });
    let results = fixture.mongo.0.renew(leases.clone()).await.unwrap();
    let is_retried = |result: &Result<_>| result.as_ref().is_err_and(|error| error.is_transient());
    assert_eq!(Vec::from_iter(results.iter().map(is_retried)), [true; 2], "{results:?}");
    let replies = renew(&fixture, leases.clone()).await;
    assert_only_lost(&fixture, &leases, &replies, &[0]).await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_a_late_reply_to_the_read_does_not_extend_a_deadline_slow() {
    let server = MongoServer::start();
    let proxy = Proxy::to(server.port());
    let fixture = Fixture::at(&format!("mongodb://{}/?directConnection=true", proxy.host())).await;
    let leases =
        [acquire(&fixture, waiter("m", TTL)).await, acquire(&fixture, waiter("n", TTL)).await];
    expire(&fixture, &leases[0]).await;
    // The delay exceeds the margin for clock drift, which would otherwise hide the excess.
    proxy.delay(ms(1_000));
    let replies = renew(&fixture, leases.to_vec()).await;
    proxy.delay(Duration::ZERO);
    assert_only_lost(&fixture, &leases, &replies, &[0]).await;
}
