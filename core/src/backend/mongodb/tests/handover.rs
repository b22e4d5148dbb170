//! Tests for handovers: by a release, by a look, and by any step after the holder's lease has
//! ended.

use super::*;

#[tokio::test]
async fn g5_a_release_hands_the_lock_to_the_first_waiter_for_the_claim_window() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let min_token = queued(scene.intro(&first).await).min_token;
    scene.intro(&second).await;
    assert_eq!(scene.release(&holder, token).await, ReleaseReply::Released);
    let document = scene.document().await;
    let handed = lease(&document, &first);
    assert_eq!(handed.get_str("k").unwrap(), "hand");
    let next = number(&document, "t");
    assert!(next >= min_token && next > token.get());
    let client = scene.mongo.shared.client;
    assert_eq!(document.get_str("w").unwrap(), format!(" {client}:{}:{next}", first.owner));
    assert_eq!(document.get_str("n").unwrap(), format!("{client}:{}", second.owner));
    // A dead waiter must not block the others for a whole ttl.
    let window = time(handed, "u") - time(handed, "a");
    assert!((4_900..=5_000).contains(&window), "{window}");
    assert_eq!(scene.queue().await, [second.owner.to_string()]);
    // The waiter's look claims the lock for a full ttl. A slow machine could miss the claim
    // window, so the test extends it first.
    scene.set_end(20_000).await;
    assert_eq!(granted(scene.again(&first).await).get(), next);
    let document = scene.document().await;
    assert_eq!(lease(&document, &first).get_str("k").unwrap(), "own");
    assert_just_below(scene.left().await, TTL);
}

#[tokio::test]
async fn g4_a_short_ttl_bounds_the_claim_window() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let next = waiter("n", ms(4_900));
    scene.intro(&next).await;
    scene.release(&holder, token).await;
    let document = scene.document().await;
    let handed = lease(&document, &next);
    assert!(time(handed, "u") - time(handed, "a") <= 4_900);
}

/// A release can wait on the server while a newer look of the waiter is answered. Then the claim
/// window starts at that look.
#[tokio::test]
async fn g1_a_hand_off_lasts_from_the_waiters_own_sign_of_life() {
    for by_release in [true, false] {
        let scene = Scene::new().await;
        let (holder, token) = scene.hold(TTL).await;
        let waiting = waiter("n", TTL);
        scene.intro(&waiting).await;
        scene.set_time(&entry(&waiting, "s"), 60_000).await;
        let seen = time(&scene.document().await, &entry(&waiting, "s"));
        if by_release {
            scene.release(&holder, token).await;
        } else {
            scene.expire().await;
            queued(scene.intro(&waiter("n", TTL)).await);
        }
        let document = scene.document().await;
        assert_eq!(time(lease(&document, &waiting), "u"), seen + 5_000);
    }
}

#[tokio::test]
async fn g5_a_newcomer_never_passes_the_queue_of_a_free_lock() {
    for mode in [AcquireMode::Enqueue, AcquireMode::Try] {
        let scene = Scene::new().await;
        scene.hold(TTL).await;
        let [waiting, newcomer] = [waiter("n", TTL), waiter("n", TTL)];
        scene.intro(&waiting).await;
        scene.expire().await;
        let look = scene.mongo.acquire(&newcomer, mode).await.unwrap();
        assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));
        if mode == AcquireMode::Try {
            assert_eq!(look, AcquireReply::Busy);
            assert!(scene.queue().await.is_empty());
        } else {
            assert!(queued(look).first);
            assert_eq!(scene.queue().await, [newcomer.owner.to_string()]);
        }
    }
}

#[tokio::test]
async fn g4_dead_waiters_are_passed_over_and_forgotten_slow() {
    for by_release in [true, false] {
        let scene = Scene::new().await;
        let other = scene.client().await;
        let (holder, token) = scene.hold(TTL).await;
        let [long, short, live, newcomer] = [TTL, ms(900), TTL, TTL].map(|ttl| waiter("n", ttl));
        for waiter in [&long, &short, &live] {
            queued(other.acquire(waiter, AcquireMode::Enqueue).await.unwrap());
        }
        scene.set_time(&entry(&long, "s"), -25_001).await;
        scene.set_time(&entry(&short, "s"), -901).await;
        scene.set_time(&entry(&live, "s"), -6_000).await;
        if by_release {
            scene.release(&holder, token).await;
            assert!(scene.queue().await.is_empty());
        } else {
            scene.expire().await;
            queued(scene.intro(&newcomer).await);
            assert_eq!(scene.queue().await, [newcomer.owner.to_string()]);
        }
        assert_eq!(scene.holder().await, Some(live.owner.to_string()));
        assert_eq!(scene.again(&short).await, AcquireReply::Gone);
    }
}

#[tokio::test]
async fn g4_a_late_look_keeps_a_place_that_nobody_passed_over_yet() {
    let scene = Scene::new().await;
    scene.hold(TTL).await;
    let [late, behind] = [waiter("n", TTL), waiter("n", TTL)];
    scene.intro(&late).await;
    scene.intro(&behind).await;
    scene.set_time(&entry(&late, "s"), -60_000).await;
    assert!(queued(scene.again(&late).await).first);
    scene.set_time(&entry(&late, "s"), -60_000).await;
    scene.expire().await;
    granted(scene.again(&late).await);
}

/// Otherwise, each waiter of a dead process would cost the others a claim window.
#[tokio::test]
async fn g4_an_unclaimed_hand_off_condemns_its_client_but_not_those_seen_since() {
    let scene = Scene::new().await;
    let (died, lives) = (scene.client().await, scene.client().await);
    let (holder, token) = scene.hold(TTL).await;
    let [first, dead, seen, live] = [0; 4].map(|_| waiter("n", TTL));
    for waiter in [&first, &dead, &seen] {
        queued(died.acquire(waiter, AcquireMode::Enqueue).await.unwrap());
    }
    queued(lives.acquire(&live, AcquireMode::Enqueue).await.unwrap());
    scene.release(&holder, token).await;
    assert_eq!(scene.holder().await, Some(first.owner.to_string()));
    // One waiter looked after the handover, so its process is alive.
    let granted_at = format!("$h.o{}.a", first.owner);
    scene.set(doc! { entry(&seen, "s"): { "$add": [granted_at, 1_i64] } }).await;
    scene.expire().await;
    // Another client looks, because a look never removes waiters of its own client.
    queued(lives.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
    assert_eq!(scene.holder().await, Some(seen.owner.to_string()));
    let queue = scene.queue().await;
    assert!(!queue.contains(&dead.owner.to_string()));
    assert!(queue.contains(&live.owner.to_string()));
}

/// The holder's client was alive after the grant, even if its other waiters looked earlier.
#[tokio::test]
async fn g4_a_lease_that_was_claimed_and_ran_out_condemns_nobody() {
    let scene = Scene::new().await;
    let other = scene.client().await;
    let (holder, _) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    queued(scene.intro(&waiting).await);
    let granted_at = format!("$h.o{}.a", holder.owner);
    scene.set(doc! { entry(&waiting, "s"): { "$add": [granted_at, -1_i64] } }).await;
    scene.expire().await;
    queued(other.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
    assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));
}

#[tokio::test]
async fn g4_a_look_of_its_own_client_condemns_nobody() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let [first, second, third] = [0; 3].map(|_| waiter("n", TTL));
    for waiter in [&first, &second, &third] {
        scene.intro(waiter).await;
    }
    scene.release(&holder, token).await;
    scene.expire().await;
    queued(scene.again(&third).await);
    assert_eq!(scene.holder().await, Some(second.owner.to_string()));
    assert_eq!(scene.queue().await, [third.owner.to_string()]);
}

#[tokio::test]
async fn g5_one_that_has_ended_hands_a_free_lock_on() {
    let scene = Scene::new().await;
    let [ended, waiting] = [waiter("n", TTL), waiter("n", TTL)];
    scene.mongo.release(&ended, None, true).await.unwrap();
    scene.hold(TTL).await;
    scene.intro(&waiting).await;
    scene.expire().await;
    assert_eq!(scene.intro(&ended).await, AcquireReply::Full);
    assert_eq!(scene.holder().await, Some(waiting.owner.to_string()));
}
