//! Tests for releases and withdrawals, and for their replies.

use super::*;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_release_leaves_no_lease_in_the_document() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    for _ in 0..2 {
        fixture.release(&holder, token).await;
    }
    let document = fixture.document().await;
    assert!(document.get_document("h").unwrap().is_empty());
    assert_eq!(time(&document, "u"), 0);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_release_without_a_document_or_with_a_newer_token_replies_unknown() {
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.raw.delete_one(doc! { "_id": "n" }).await.unwrap();
    assert_eq!(fixture.release(&waiter, token).await, ReleaseReply::Unknown);
    assert_eq!(fixture.raw.count_documents(doc! {}).await.unwrap(), 0, "nothing is re-created");
    let (_, next) = fixture.hold(TTL).await;
    assert_eq!(fixture.release(&waiter, token).await, ReleaseReply::Unknown);
    let later = Token::new(next.get() + 1).unwrap();
    assert_eq!(fixture.release(&waiter, later).await, ReleaseReply::Unknown);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_released_lease_stays_released_after_a_handover() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.enqueue(&waiter("n", TTL)).await;
    for _ in 0..2 {
        assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_withdrawal_removes_the_queue_entry_and_releases_a_pending_grant() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [leaving, granted_meanwhile, last] = [0; 3].map(|_| waiter("n", TTL));
    for waiter in [&leaving, &granted_meanwhile, &last] {
        fixture.enqueue(waiter).await;
    }
    fixture.withdraw(&leaving).await;
    let rest = [granted_meanwhile.owner.to_string(), last.owner.to_string()];
    assert_eq!(fixture.queue().await, rest);
    fixture.release(&holder, token).await;
    fixture.withdraw(&granted_meanwhile).await;
    assert_eq!(fixture.holder().await, Some(last.owner.to_string()));
    fixture.withdraw(&last).await;
    assert_eq!(fixture.holder().await, None);
    assert!(fixture.queue().await.is_empty());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_foreign_release_leaves_the_holder_alone() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let before = fixture.document().await;
    fixture.withdraw(&waiter("n", TTL)).await;
    assert_eq!(fixture.document().await, before);
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_tombstones_are_written_only_when_asked_for_and_their_number_is_bounded() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.release(&holder, token).await;
    assert!(fixture.document().await.get_array("x").unwrap().is_empty());
    let ended: Vec<_> = (0..1_024)
        .map(|n| doc! { "o": format!("{n:032x}"), "e": { "$add": ["$$NOW", 60_000] } })
        .collect();
    fixture.set(doc! { "x": ended }).await;
    let last = waiter("n", TTL);
    fixture.mongo.release(&last, None, true).await.unwrap();
    let owners = |document: Document| -> Vec<String> {
        let ended = document.get_array("x").unwrap().iter();
        ended.map(|e| e.as_document().unwrap().get_str("o").unwrap().to_owned()).collect()
    };
    let known = owners(fixture.document().await);
    assert_eq!(known.len(), 1_024);
    assert_eq!(known[0], format!("{:032x}", 1), "the oldest is dropped");
    assert_eq!(known[1_023], last.owner.to_string());
    fixture
        .set(doc! { "x": { "$map": { "input": "$x", "in": {
            "o": "$$this.o", "e": { "$subtract": ["$$NOW", 1] },
        } } } })
        .await;
    fixture.mongo.release(&last, None, true).await.unwrap();
    assert_eq!(
        owners(fixture.document().await),
        [last.owner.to_string()],
        "expired ones are dropped"
    );
}
