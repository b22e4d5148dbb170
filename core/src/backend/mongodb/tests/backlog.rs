//! Tests for releases that travel in one batch.

use fencelock_testkit::mongodb::MongoServer;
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

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_each_release_of_a_batch_keeps_its_own_cooldown() {
    let fixture = merging(Fixture::new().await);
    let cooldown = 20 * TTL;
    let (job, plain) = (waiter("n", TTL), waiter("plain", TTL));
    let mut releases = Vec::new();
    for (holder, left) in [(&plain, Duration::ZERO), (&job, cooldown)] {
        let (token, mongo) = (expect_granted(fixture.enqueue(holder).await), &fixture.mongo);
        releases.push(retry_request(move || {
            mongo.0.release(Release { cooldown: left, ..Release::new(holder, Some(token), false) })
        }));
    }
    for reply in join_all(releases).await {
        assert_eq!(reply.unwrap(), ReleaseReply::Released);
    }
    assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_just_below(fixture.ttl_left().await, cooldown);
    expect_granted(fixture.try_acquire(&waiter("plain", TTL)).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_failed_batch_reports_no_lease_as_released() {
    let server = MongoServer::start();
    let fixture = merging(Fixture::at(&server.url()).await);
    let no_majority = doc! { "code": 64, "errmsg": "waiting for replication timed out" };
    // Code 50 is a timeout. Code 8 is permanent, so each release then travels alone, and fails too.
    for (fault, is_transient) in [
        (doc! { "failCommands": ["update"], "errorCode": 50 }, true),
        (doc! { "failCommands": ["update"], "writeConcernError": no_majority }, true),
        (doc! { "failCommands": ["find"], "errorCode": 50 }, true),
        (doc! { "failCommands": ["update", "findAndModify"], "errorCode": 8 }, false),
    ] {
        let mut leases = Vec::new();
        for waiter in ["m", "n"].map(|name| waiter(name, 20 * TTL)) {
            leases.push((expect_granted(fixture.try_acquire(&waiter).await), waiter));
        }
        server.fail_commands(i32::MAX, fault.clone());
        let backend = &fixture.mongo.0;
        let attempts =
            leases.iter().map(|(token, it)| backend.release(Release::new(it, Some(*token), false)));
        for reply in join_all(attempts).await {
            assert_eq!(reply.map_err(|error| error.is_transient()), Err(is_transient), "{fault}");
        }
        server.fail_commands(0, fault);
        let retries = leases.iter().map(|(token, waiter)| fixture.release(waiter, *token));
        assert_eq!(join_all(retries).await, [ReleaseReply::Released; 2]);
    }
}
