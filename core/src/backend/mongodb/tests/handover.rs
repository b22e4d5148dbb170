//! Tests for handovers: by a release, by an attempt, and by any update after the holder's lease has
//! ended.

use super::*;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_release_hands_the_lock_to_the_first_waiter_for_the_claim_window() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [first_time_waiter(TTL, 1), waiter("n", TTL)];
    expect_queued(fixture.enqueue(&first).await);
    fixture.enqueue(&second).await;
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
    let document = fixture.document().await;
    let handed = lease(&document, &first);
    assert_eq!(handed.get_str("k").unwrap(), "hand");
    let next = number(&document, "t");
    assert!(next > token.get());
    let client = fixture.mongo.inner.client;
    assert_eq!(document.get_str("w").unwrap(), format!(" {client}:{}", first.owner));
    assert_eq!(document.get_str("n").unwrap(), format!("{client}:{}", second.owner));
    // A dead waiter must not block the others for a whole ttl.
    let window = time(handed, "u") - time(handed, "a");
    assert_eq!(window, 1_000);
    assert_eq!(fixture.queue().await, [second.owner.to_string()]);
    // The waiter's poll claims the lock for a full ttl. A slow machine could miss the claim window,
    // so the test extends it first.
    fixture.set_expiry(20_000).await;
    assert_eq!(expect_granted(fixture.poll(&first).await).get(), next);
    let document = fixture.document().await;
    assert_eq!(lease(&document, &first).get_str("k").unwrap(), "own");
    assert_eq!(time(&document, "u") - time(&document, "z"), 30_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_short_ttl_bounds_the_claim_window() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let next = waiter("n", ms(4_900));
    fixture.enqueue(&next).await;
    fixture.release(&holder, token).await;
    let document = fixture.document().await;
    let handed = lease(&document, &next);
    assert!(time(handed, "u") - time(handed, "a") <= 4_900);
}

/// A release can wait on the server while a newer poll of the waiter completes. Then the claim
/// window starts at that poll.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_the_claim_window_starts_at_the_waiters_last_heartbeat() {
    for by_release in [true, false] {
        let fixture = Fixture::new().await;
        let (holder, token) = fixture.hold(TTL).await;
        let waiting = waiter("n", TTL);
        fixture.enqueue(&waiting).await;
        fixture.set_time(&queue_field(&waiting, "s"), 60_000).await;
        let seen = time(&fixture.document().await, &queue_field(&waiting, "s"));
        if by_release {
            fixture.release(&holder, token).await;
        } else {
            fixture.expire().await;
            expect_queued(fixture.enqueue(&waiter("n", TTL)).await);
        }
        let document = fixture.document().await;
        assert_eq!(time(lease(&document, &waiting), "u"), seen + 6_000);
    }
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_dead_waiters_are_skipped_and_removed_slow() {
    for by_release in [true, false] {
        let fixture = Fixture::new().await;
        let other = fixture.client().await;
        let (holder, token) = fixture.hold(TTL).await;
        let [long, short, live, newcomer] = [TTL, ms(900), TTL, TTL].map(|ttl| waiter("n", ttl));
        for waiter in [&long, &short, &live] {
            expect_queued(other.acquire(waiter, AcquireMode::Enqueue).await.unwrap());
        }
        fixture.set_time(&queue_field(&long, "s"), -25_001).await;
        fixture.set_time(&queue_field(&short, "s"), -901).await;
        fixture.set_time(&queue_field(&live, "s"), -6_000).await;
        if by_release {
            fixture.release(&holder, token).await;
            assert!(fixture.queue().await.is_empty());
        } else {
            fixture.expire().await;
            expect_queued(fixture.enqueue(&newcomer).await);
            assert_eq!(fixture.queue().await, [newcomer.owner.to_string()]);
        }
        assert_eq!(fixture.holder().await, Some(live.owner.to_string()));
        assert_eq!(fixture.poll(&short).await, AcquireReply::Gone);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_late_poll_keeps_a_queue_entry_that_was_not_skipped_yet() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [late, behind] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&late).await;
    fixture.enqueue(&behind).await;
    fixture.set_time(&queue_field(&late, "s"), -60_000).await;
    assert!(expect_queued(fixture.poll(&late).await).first);
    fixture.set_time(&queue_field(&late, "s"), -60_000).await;
    fixture.expire().await;
    expect_granted(fixture.poll(&late).await);
}

/// Otherwise, each waiter of a dead process would cost the others a claim window.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_an_unclaimed_handover_evicts_its_clients_waiters_unless_they_polled_since() {
    let fixture = Fixture::new().await;
    let (died, lives) = (fixture.client().await, fixture.client().await);
    let (holder, token) = fixture.hold(TTL).await;
    let [first, dead, seen, live] = [0; 4].map(|_| waiter("n", TTL));
    for waiter in [&first, &dead, &seen] {
        expect_queued(died.acquire(waiter, AcquireMode::Enqueue).await.unwrap());
    }
    expect_queued(lives.acquire(&live, AcquireMode::Enqueue).await.unwrap());
    fixture.release(&holder, token).await;
    assert_eq!(fixture.holder().await, Some(first.owner.to_string()));
    // One waiter polled after the handover, so its process is alive.
    let granted_at = format!("$h.o{}.a", first.owner);
    fixture.set(doc! { queue_field(&seen, "s"): { "$add": [granted_at, 1_i64] } }).await;
    fixture.expire().await;
    // Another client makes the attempt, because an attempt never removes waiters of its own client.
    expect_queued(lives.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
    assert_eq!(fixture.holder().await, Some(seen.owner.to_string()));
    let queue = fixture.queue().await;
    assert!(!queue.contains(&dead.owner.to_string()));
    assert!(queue.contains(&live.owner.to_string()));
}

/// The holder's client was alive after the grant, even if its other waiters polled earlier.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_claimed_lease_that_expires_evicts_no_waiter() {
    let fixture = Fixture::new().await;
    let other = fixture.client().await;
    let (holder, _) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    expect_queued(fixture.enqueue(&waiting).await);
    let granted_at = format!("$h.o{}.a", holder.owner);
    fixture.set(doc! { queue_field(&waiting, "s"): { "$add": [granted_at, -1_i64] } }).await;
    fixture.expire().await;
    expect_queued(other.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
    assert_eq!(fixture.holder().await, Some(waiting.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_revoked_handover_evicts_no_waiter() {
    let fixture = Fixture::new().await;
    let other = fixture.client().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [0; 2].map(|_| waiter("n", TTL));
    for waiter in [&first, &second] {
        expect_queued(fixture.enqueue(waiter).await);
    }
    fixture.release(&holder, token).await;
    // The claim window stays open, however slow the test is.
    fixture.set_time(&format!("h.o{}.u", first.owner), 60_000).await;
    assert!(other.force_release(&first.name, None).await.unwrap());
    assert_eq!(fixture.holder().await, Some(second.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_an_attempt_evicts_no_waiter_of_its_own_client() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second, third] = [0; 3].map(|_| waiter("n", TTL));
    for waiter in [&first, &second, &third] {
        fixture.enqueue(waiter).await;
    }
    fixture.release(&holder, token).await;
    fixture.expire().await;
    expect_queued(fixture.poll(&third).await);
    assert_eq!(fixture.holder().await, Some(second.owner.to_string()));
    assert_eq!(fixture.queue().await, [third.owner.to_string()]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_withdrawn_waiters_attempt_hands_over_a_free_lock() {
    let fixture = Fixture::new().await;
    let [ended, waiting] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.mongo.release(&ended, None, true).await.unwrap();
    fixture.hold(TTL).await;
    fixture.enqueue(&waiting).await;
    fixture.expire().await;
    assert_eq!(fixture.enqueue(&ended).await, AcquireReply::Full);
    assert_eq!(fixture.holder().await, Some(waiting.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_missed_claim_is_gone_and_fails_no_retry_of_the_release() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let slow = waiter("n", TTL);
    fixture.enqueue(&slow).await;
    fixture.release(&holder, token).await;
    fixture.expire().await;
    assert_eq!(fixture.poll(&slow).await, AcquireReply::Gone);
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_claim_restarts_the_claim_windows_of_its_own_handover_only() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second, earlier] = [0; 3].map(|_| waiter_with_limit("n", TTL, "", 3));
    for waiter in [&first, &second, &earlier] {
        fixture.enqueue(waiter).await;
    }
    fixture.release(&holder, token).await;
    for (waiter, field) in [(&second, "u"), (&earlier, "u"), (&earlier, "a")] {
        fixture.set_time(&format!("h.o{}.{field}", waiter.owner), -60_000).await;
    }
    expect_granted(fixture.poll(&first).await);
    let document = fixture.document().await;
    let left = |waiter| time(lease(&document, waiter), "u") - time(&document, "z");
    assert_eq!([left(&first), left(&second)], [30_000, 1_000]);
    assert!(left(&earlier) < 0);
}
