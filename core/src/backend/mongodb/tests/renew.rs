//! Tests for renewals.

use super::*;
use crate::protocol::timing::Validity;

const RENEWED: RenewReply = RenewReply::Renewed(Validity::FullTtl);

fn renewal(waiter: &Arc<LockRequest>, token: Token) -> Renewal {
    Renewal::new(waiter.clone(), token)
}

async fn renew(fixture: &Fixture, leases: Vec<Renewal>) -> Vec<RenewReply> {
    let results = fixture.mongo.renew(leases).await.unwrap();
    results.into_iter().map(Result::unwrap).collect()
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
    let mut leases = Vec::new();
    for n in 0..620 {
        leases.push(waiter(&format!("n{n}"), 10 * TTL));
    }
    let replies =
        futures_util::future::join_all(leases.iter().map(|waiter| fixture.enqueue(waiter)));
    let leases: Vec<_> =
        leases.iter().zip(replies.await).map(|(p, l)| renewal(p, expect_granted(l))).collect();
    let lost = [3, 77, 499, 500, 619];
    for n in lost {
        let filter = doc! { "_id": format!("n{n}") };
        let end = format!("h.o{}.u", leases[n].waiter.owner);
        let pipeline = vec![doc! { "$set": { end: { "$subtract": ["$$NOW", 1] } } }];
        fixture.raw.update_one(filter, pipeline).await.unwrap();
    }
    let results = renew(&fixture, leases).await;
    assert_eq!(results.len(), 620);
    for (n, result) in results.into_iter().enumerate() {
        let expected = if lost.contains(&n) { RenewReply::Lost } else { RENEWED };
        assert_eq!(result, expected, "{n}");
    }
}

/// Each round waits for a majority, so further rounds would cost the other leases under a lag.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_a_second_round_of_writes_finds_the_broken_leases_of_a_batch() {
    let fixture = Fixture::standalone().await;
    let mut leases = Vec::new();
    for n in 0..20 {
        let holder = waiter(&format!("n{n}"), 10 * TTL);
        leases.push(renewal(&holder, expect_granted(fixture.enqueue(&holder).await)));
    }
    let mut expected = [RENEWED; 20];
    for n in [3, 11] {
        assert!(fixture.mongo.force_release(&leases[n].waiter.name).await.unwrap());
        expected[n] = RenewReply::Lost;
    }
    let updates = async || {
        let stats = fixture.raw.aggregate([doc! { "$collStats": { "latencyStats": {} } }]).await;
        let stats = futures_util::StreamExt::next(&mut stats.unwrap()).await.unwrap().unwrap();
        number(stats.get_document("latencyStats").unwrap().get_document("writes").unwrap(), "ops")
    };
    let before = updates().await;
    assert_eq!(renew(&fixture, leases).await, expected);
    assert_eq!(updates().await - before, 2 * 20);
}
