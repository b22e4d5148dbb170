//! Tests that the fast path differs from the full pipeline only in speed.

use super::*;

async fn acquire_and_release(fixture: &Fixture) -> Token {
    let (waiter, token) = fixture.hold(TTL).await;
    assert_eq!(fixture.release(&waiter, token).await, ReleaseReply::Released);
    token
}

async fn uncontended_fixture() -> Fixture {
    let fixture = Fixture::new().await;
    acquire_and_release(&fixture).await;
    assert!(fixture.mongo.inner.uncontended.contains(&Name::new("n").unwrap()));
    fixture
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_the_fast_path_leaves_the_document_as_the_full_pipeline_does() {
    let fixture = uncontended_fixture().await;
    let (holder, token) = fixture.hold(TTL).await;
    let document = fixture.document().await;
    assert_eq!(number(&document, "t"), token.get());
    let held = lease(&document, &holder);
    let keys: Vec<_> = held.keys().map(String::as_str).collect();
    assert_eq!(keys, ["c", "ttl", "a", "k", "m", "n", "t", "u"]);
    assert_eq!(number(held, "t"), token.get());
    assert_eq!(time(held, "u") - time(held, "a"), 30_000);
    assert_eq!((time(&document, "u"), time(&document, "z")), (time(held, "u"), time(held, "a")));
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
    let document = fixture.document().await;
    assert!(document.get_document("h").unwrap().is_empty());
    assert_eq!(time(&document, "u"), 0);
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released, "sent again");
    assert!(acquire_and_release(&fixture).await > token);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_fast_path_raises_the_purge_date() {
    let fixture = uncontended_fixture().await;
    fixture.set_time("purge", 3_600_000).await;
    fixture.hold(TTL).await;
    let document = fixture.document().await;
    assert!(time(&document, "purge") - time(&document, "u") >= 23 * 3_600_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_the_fast_path_takes_no_held_lock_and_passes_no_queue() {
    let fixture = uncontended_fixture().await;
    let other = fixture.client().await;
    let held = waiter("n", TTL);
    let token = expect_granted(other.acquire(&held, AcquireMode::Enqueue).await.unwrap());
    let waiting = waiter("n", TTL);
    expect_queued(fixture.enqueue(&waiting).await);
    other.release(&held, Some(token), false).await.unwrap();
    assert_eq!(fixture.holder().await, Some(waiting.owner.to_string()));

    let fixture = uncontended_fixture().await;
    let other = fixture.client().await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    expect_granted(other.acquire(&first, AcquireMode::Enqueue).await.unwrap());
    expect_queued(other.acquire(&second, AcquireMode::Enqueue).await.unwrap());
    // Makes the lock free while a waiter waits.
    fixture.set(doc! { "h": { "$literal": {} }, "u": DateTime::from_millis(0) }).await;
    assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_eq!(fixture.holder().await, Some(second.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_fast_path_grants_nothing_while_a_tombstone_exists() {
    let fixture = uncontended_fixture().await;
    let late = waiter("n", TTL);
    fixture.mongo.release(&late, None, true).await.unwrap();
    fixture.use_fast_path();
    assert_eq!(fixture.enqueue(&late).await, AcquireReply::Full);
    assert_eq!(fixture.holder().await, None);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn a_tombstone_keeps_the_fast_path_off_because_it_would_cost_a_second_command() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.mongo.release(&holder, Some(token), true).await.unwrap();
    for _ in 0..3 {
        assert!(!fixture.mongo.inner.uncontended.contains(&holder.name));
        acquire_and_release(&fixture).await;
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_fast_path_works_again_when_the_tombstones_have_expired() {
    let fixture = uncontended_fixture().await;
    fixture.mongo.release(&waiter("n", TTL), None, true).await.unwrap();
    let ended = doc! { "$map": { "input": "$x", "in": { "o": "$$this.o", "e": "$$NOW" } } };
    fixture.set(doc! { "x": ended }).await;
    acquire_and_release(&fixture).await;
    let granted = fixture.mongo.inner.fast_grant(&waiter("n", TTL)).await;
    assert!(granted.unwrap().is_some());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_fast_release_that_finds_a_waiter_hands_over() {
    let fixture = uncontended_fixture().await;
    let other = fixture.client().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    expect_queued(other.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
    assert_eq!(fixture.holder().await, Some(waiting.owner.to_string()));
    assert!(!fixture.mongo.inner.uncontended.contains(&holder.name));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_fast_release_of_a_lost_lease_replies_lost() {
    let fixture = uncontended_fixture().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.expire().await;
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Lost);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_fast_grant_whose_reply_was_lost_is_found_by_the_full_pipeline() {
    let fixture = uncontended_fixture().await;
    let waiter = waiter("n", TTL);
    let token = expect_granted(fixture.enqueue(&waiter).await);
    assert_eq!(expect_granted(fixture.enqueue(&waiter).await), token);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_fast_release_leaves_another_holders_lease_alone() {
    let fixture = uncontended_fixture().await;
    let other = fixture.client().await;
    let (late, token) = fixture.hold(TTL).await;
    fixture.expire().await;
    let holder = waiter("n", TTL);
    let next = expect_granted(other.acquire(&holder, AcquireMode::Enqueue).await.unwrap());
    let before = fixture.document().await;
    for token in [token, next] {
        let released = fixture.mongo.inner.fast_release(&late, token).await;
        assert!(!released.unwrap(), "{token} of {next}");
        assert_eq!(fixture.document().await, before);
    }
    fixture.use_fast_path();
    assert_eq!(fixture.release(&late, token).await, ReleaseReply::Lost);
    assert_eq!(fixture.document().await, before);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_fast_grant_after_a_lost_lease_counts_that_one_as_lost() {
    let fixture = uncontended_fixture().await;
    let (lost, token) = fixture.hold(TTL).await;
    assert!(fixture.client().await.force_release(&lost.name, None).await.unwrap());
    fixture.use_fast_path();
    fixture.hold(TTL).await;
    assert_eq!(number(&fixture.document().await, "l"), token.get());
    assert_eq!(fixture.release(&lost, token).await, ReleaseReply::Lost);
}
