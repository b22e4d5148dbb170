//! Tests for inspecting and managing locks.

use super::*;
use crate::{LockInfo, LockState};

async fn inspect(scene: &Scene) -> LockInfo {
    scene.mongo.inspect(&Name::new("n").unwrap()).await.unwrap()
}

#[tokio::test]
async fn g6_inspect_shows_holder_and_queue_in_order() {
    let scene = Scene::new().await;
    assert_eq!(inspect(&scene).await.state, LockState::Free);
    let (holder, token) = scene.hold(TTL).await;
    let waiting = [place_of("n", TTL, "first"), place_of("n", TTL, "second")];
    for waiter in &waiting {
        scene.intro(waiter).await;
    }
    let info = inspect(&scene).await;
    assert_eq!((info.state, info.token), (LockState::Held, Some(token)));
    assert_eq!(info.owner, Some(holder.owner.to_string()));
    assert_eq!(info.metadata.as_deref(), Some(&*holder.metadata.text));
    assert_just_below(info.ttl_left.unwrap().as_millis() as i64, TTL);
    let queue: Vec<_> =
        info.queue.iter().map(|w| (w.owner.clone(), w.metadata.clone().unwrap())).collect();
    let expected: Vec<_> =
        waiting.iter().map(|p| (p.owner.to_string(), p.metadata.text.to_string())).collect();
    assert_eq!(queue, expected);
    scene.expire().await;
    let info = inspect(&scene).await;
    assert_eq!((info.state, info.queue.len()), (LockState::Free, 2));
}

#[tokio::test]
async fn g6_a_forced_release_counts_as_lost_and_hands_on() {
    let scene = Scene::new().await;
    let name = Name::new("n").unwrap();
    assert!(!scene.mongo.force_release(&name).await.unwrap());
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    scene.intro(&waiting).await;
    assert!(scene.mongo.force_release(&name).await.unwrap());
    assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));
    let renewal = crate::protocol::messages::Renewal::new(holder.clone(), token);
    let renewed = scene.mongo.renew(vec![renewal]).await.unwrap().pop().unwrap().unwrap();
    assert_eq!(renewed, crate::protocol::messages::RenewReply::Lost);
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Lost);
    assert!(scene.mongo.force_release(&name).await.unwrap());
    assert_eq!(scene.holder().await, None);
    assert_eq!(time(&scene.document().await, "u"), 0);
    assert!(!scene.mongo.force_release(&name).await.unwrap());
}

/// The lock may change hands between the read and the step. The new holder must keep it.
#[tokio::test]
async fn g6_a_forced_release_ends_no_other_lease_than_the_one_that_was_seen() {
    let scene = Scene::new().await;
    let (seen, token) = scene.hold(TTL).await;
    scene.release(&seen, token).await;
    let (holder, next) = scene.hold(TTL).await;
    let before = scene.document().await;
    assert!(!scene.mongo.shared.end_leases(&seen.name, token).await.unwrap());
    assert_eq!(scene.document().await, before);
    assert!(scene.mongo.shared.end_leases(&holder.name, next).await.unwrap());
    assert_eq!(scene.holder().await, None);
}

#[tokio::test]
async fn g6_list_shows_what_is_held_or_waited_for_and_nothing_else_slow() {
    let scene = Scene::new().await;
    let (released, token) = scene.hold(TTL).await;
    scene.release(&released, token).await;
    scene.insert(doc! { "_id": "foreign", "h": 1 }).await;
    scene.insert(doc! { "_id": 5, "v": 1, "h": 1 }).await;
    let places: Vec<_> = (0..600).map(|n| waiter(&format!("held {n:03}"), 10 * TTL)).collect();
    futures_util::future::join_all(places.iter().map(|waiter| scene.intro(waiter))).await;
    let mut names: Vec<_> =
        scene.mongo.list().await.unwrap().into_iter().map(|info| info.name).collect();
    names.sort();
    let expected: Vec<_> = places.iter().map(|waiter| waiter.name.as_str().to_owned()).collect();
    assert_eq!(names, expected);
}
