//! Tests for releases that travel in one batch.

use futures_util::future::join_all;

use super::*;

/// Makes every later release of a lease join the backlog.
fn merging(fixture: Fixture) -> Fixture {
    fixture.mongo.inner.lone_releases.close();
    fixture
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_each_release_of_a_batch_gets_its_own_reply() {
    for fixture in [Fixture::new().await, Fixture::standalone().await].map(merging) {
        let mut leases = Vec::new();
        for (name, limit) in [("n", 3), ("n", 3), ("n", 3), ("held", 1), ("deleted", 1)] {
            let waiter = waiter_with_limit(name, TTL, "", limit);
            leases.push((expect_granted(fixture.enqueue(&waiter).await), waiter));
        }
        // The receipt of the first lease must not count for the second one.
        for (_, lost) in &leases[1..3] {
            fixture.set_time(&format!("h.o{}.u", lost.owner), -1).await;
        }
        fixture.raw.delete_one(doc! { "_id": "deleted" }).await.unwrap();
        for _ in 0..2 {
            use ReleaseReply::{Lost, Released, Unknown};
            let replies = leases.iter().map(|(token, waiter)| fixture.release(waiter, *token));
            assert_eq!(join_all(replies).await, [Released, Unknown, Lost, Released, Unknown]);
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_batch_hands_over_with_the_long_claim_window_and_leaves_its_tombstone() {
    let fixture = merging(Fixture::new().await);
    let (holder, token) = fixture.hold(TTL).await;
    let next = first_time_waiter(TTL, 1);
    fixture.enqueue(&next).await;
    fixture.mongo.release(&holder, Some(token), true).await.unwrap();
    let document = fixture.document().await;
    let reservation = lease(&document, &next);
    assert!(time(reservation, "u") - time(reservation, "a") >= 6_000);
    assert_eq!(fixture.enqueue(&holder).await, AcquireReply::Full);
}
