//! Tests that the short form differs from the full step only in speed.

use super::*;

async fn turn(scene: &Scene) -> Token {
    let (waiter, token) = scene.hold(TTL).await;
    assert_eq!(scene.release(&waiter, token).await, ReleaseReply::Released);
    token
}

async fn uncontended_scene() -> Scene {
    let scene = Scene::new().await;
    turn(&scene).await;
    assert!(scene.mongo.shared.uncontended.contains(&Name::new("n").unwrap()));
    scene
}

#[tokio::test]
async fn g3_the_short_form_leaves_the_document_as_the_long_one_does() {
    let scene = uncontended_scene().await;
    let (holder, token) = scene.hold(TTL).await;
    let document = scene.document().await;
    assert_eq!(number(&document, "t"), token.get());
    let held = lease(&document, &holder);
    let keys: Vec<_> = held.keys().map(String::as_str).collect();
    assert_eq!(keys, ["c", "ttl", "a", "k", "m", "n", "t", "u"]);
    assert_eq!(number(held, "t"), token.get());
    assert_eq!(time(held, "u") - time(held, "a"), 30_000);
    assert_eq!((time(&document, "u"), time(&document, "z")), (time(held, "u"), time(held, "a")));
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Released);
    let document = scene.document().await;
    assert!(document.get_document("h").unwrap().is_empty());
    assert_eq!(time(&document, "u"), 0);
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Released, "sent again");
    assert!(turn(&scene).await > token);
}

#[tokio::test]
async fn g7_the_short_form_keeps_up_the_purge_date() {
    let scene = uncontended_scene().await;
    scene.set_time("purge", 3_600_000).await;
    scene.hold(TTL).await;
    let document = scene.document().await;
    assert!(time(&document, "purge") - time(&document, "u") >= 23 * 3_600_000);
}

#[tokio::test]
async fn g1_the_short_form_takes_no_held_lock_and_passes_no_queue() {
    let scene = uncontended_scene().await;
    let other = scene.client().await;
    let held = waiter("n", TTL);
    let token = granted(other.acquire(&held, AcquireMode::Enqueue).await.unwrap());
    let waiting = waiter("n", TTL);
    queued(scene.intro(&waiting).await);
    other.release(&held, Some(token), false).await.unwrap();
    assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));

    let scene = uncontended_scene().await;
    let other = scene.client().await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    granted(other.acquire(&first, AcquireMode::Enqueue).await.unwrap());
    queued(other.acquire(&second, AcquireMode::Enqueue).await.unwrap());
    // Makes the lock free while a waiter waits.
    scene.set(doc! { "h": { "$literal": {} }, "u": DateTime::from_millis(0) }).await;
    assert_eq!(scene.attempt(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_eq!(scene.holder().await, Some(second.owner.to_string()));
}

#[tokio::test]
async fn g7_the_short_form_grants_nothing_while_a_tombstone_stands() {
    let scene = uncontended_scene().await;
    let late = waiter("n", TTL);
    scene.mongo.release(&late, None, true).await.unwrap();
    scene.use_short_form();
    assert_eq!(scene.intro(&late).await, AcquireReply::Full);
    assert_eq!(scene.holder().await, None);
}

#[tokio::test]
async fn g7_the_short_form_works_again_when_the_tombstones_have_expired() {
    let scene = uncontended_scene().await;
    scene.mongo.release(&waiter("n", TTL), None, true).await.unwrap();
    let ended = doc! { "$map": { "input": "$x", "in": { "o": "$$this.o", "e": "$$NOW" } } };
    scene.set(doc! { "x": ended }).await;
    turn(&scene).await;
    let granted = scene.mongo.shared.short_grant(&waiter("n", TTL)).await;
    assert!(granted.unwrap().is_some());
}

#[tokio::test]
async fn g5_a_short_release_that_finds_somebody_waiting_hands_on() {
    let scene = uncontended_scene().await;
    let other = scene.client().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    queued(other.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Released);
    assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));
    assert!(!scene.mongo.shared.uncontended.contains(&holder.name));
}

#[tokio::test]
async fn g8_a_short_release_of_a_lost_lease_is_told_so() {
    let scene = uncontended_scene().await;
    let (holder, token) = scene.hold(TTL).await;
    scene.expire().await;
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Lost);
}

#[tokio::test]
async fn g8_a_short_grant_whose_answer_was_lost_is_found_by_the_long_form() {
    let scene = uncontended_scene().await;
    let waiter = waiter("n", TTL);
    let token = granted(scene.intro(&waiter).await);
    assert_eq!(granted(scene.intro(&waiter).await), token);
}

#[tokio::test]
async fn g6_a_short_release_leaves_the_lease_of_another_alone() {
    let scene = uncontended_scene().await;
    let other = scene.client().await;
    let (late, token) = scene.hold(TTL).await;
    scene.expire().await;
    let holder = waiter("n", TTL);
    let next = granted(other.acquire(&holder, AcquireMode::Enqueue).await.unwrap());
    let before = scene.document().await;
    for token in [token, next] {
        let released = scene.mongo.shared.short_release(&late, token).await;
        assert!(!released.unwrap(), "{token} of {next}");
        assert_eq!(scene.document().await, before);
    }
    scene.use_short_form();
    assert_eq!(scene.release(&late, token).await, ReleaseReply::Lost);
    assert_eq!(scene.document().await, before);
}

#[tokio::test]
async fn g8_a_short_grant_after_a_lost_lease_counts_that_one_as_lost() {
    let scene = uncontended_scene().await;
    let (lost, token) = scene.hold(TTL).await;
    assert!(scene.client().await.force_release(&lost.name).await.unwrap());
    scene.use_short_form();
    scene.hold(TTL).await;
    assert_eq!(number(&scene.document().await, "l"), token.get());
    assert_eq!(scene.release(&lost, token).await, ReleaseReply::Lost);
}
