//! Tests for inspecting and managing locks.

use super::*;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_forced_release_counts_as_lost_and_hands_over() {
    let fixture = Fixture::new().await;
    let name = Name::new("n").unwrap();
    assert!(!fixture.mongo.force_release(&name, None).await.unwrap());
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    assert!(fixture.mongo.force_release(&name, None).await.unwrap());
    assert_eq!(fixture.holder().await, Some(waiting.owner.to_string()));
    let renewal = crate::protocol::messages::Renewal::new(holder.clone(), token);
    let renewed = fixture.mongo.renew(vec![renewal]).await.unwrap().pop().unwrap().unwrap();
    assert_eq!(renewed, crate::protocol::messages::RenewReply::Lost);
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Lost);
    assert!(fixture.mongo.force_release(&name, None).await.unwrap());
    assert_eq!(fixture.holder().await, None);
    assert_eq!(time(&fixture.document().await, "u"), 0);
    assert!(!fixture.mongo.force_release(&name, None).await.unwrap());
}

/// The lock may change hands between the read and the update. The new holder must keep it.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_forced_release_ends_only_the_lease_that_it_read() {
    let fixture = Fixture::new().await;
    let (seen, token) = fixture.hold(TTL).await;
    fixture.release(&seen, token).await;
    let (holder, next) = fixture.hold(TTL).await;
    let before = fixture.document().await;
    assert!(!fixture.mongo.inner.revoke_leases(&seen.name, token).await.unwrap());
    assert_eq!(fixture.document().await, before);
    assert!(fixture.mongo.inner.revoke_leases(&holder.name, next).await.unwrap());
    assert_eq!(fixture.holder().await, None);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g6_list_shows_what_is_held_or_waited_for_and_nothing_else_slow() {
    let fixture = Fixture::new().await;
    let (released, token) = fixture.hold(TTL).await;
    fixture.release(&released, token).await;
    fixture.insert(doc! { "_id": "foreign", "h": 1 }).await;
    fixture.insert(doc! { "_id": 5, "v": 1, "h": 1 }).await;
    let waiters: Vec<_> = (0..600).map(|n| waiter(&format!("held {n:03}"), 10 * TTL)).collect();
    futures_util::future::join_all(waiters.iter().map(|waiter| fixture.enqueue(waiter))).await;
    let mut names: Vec<_> =
        fixture.mongo.list().await.unwrap().into_iter().map(|info| info.name).collect();
    names.sort();
    let expected: Vec<_> = waiters.iter().map(|waiter| waiter.name.as_str().to_owned()).collect();
    assert_eq!(names, expected);
}
