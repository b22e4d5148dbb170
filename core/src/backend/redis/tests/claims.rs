//! Tests of reservations that their waiters claim late or never.

use futures_util::FutureExt;

use super::*;
use crate::protocol::messages::{NO_LIMIT, ReleaseReply};
use crate::protocol::waiter::Notification;

/// Queues a waiter that hasn't missed a claim yet.
async fn queue_new(redis: &Redis, limit: u32) -> Arc<LockRequest> {
    let request = Arc::into_inner(limited("n", TTL, limit)).unwrap();
    let request = Arc::new(LockRequest { missed_claim: false, ..request });
    expect_queued(redis.acquire_one(&request, AcquireMode::Enqueue).await.unwrap());
    request
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_dead_client_costs_one_claim_window_with_any_number_of_waiters() {
    for (limit, count) in [(1, 2), (2, 5), (NO_LIMIT, 250)] {
        let mut fixture = Fixture::new().await;
        let dead = fixture.client().await;
        let (holder, token) = fixture.hold(TTL).await;
        for _ in 0..count {
            queue_new(&dead, limit).await;
        }
        let live = queue_new(&fixture.redis, 1).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        assert!(fixture.pttl(&keys("n").lock) <= 1_000);
        let () = fixture.command(&["DEL", &keys("n").lock]);
        expect_granted(fixture.poll(&live).await);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_missed_claim_spares_the_calling_client_and_waiters_that_missed_one_before() {
    for is_own_call in [false, true] {
        let mut fixture = Fixture::new().await;
        let other = fixture.client().await;
        let (holder, token) = fixture.hold(TTL).await;
        let [first, slow] = [waiter("n", TTL), waiter("n", TTL)];
        fixture.enqueue(&first).await;
        let second = queue_new(&fixture.redis, 1).await;
        fixture.enqueue(&slow).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        fixture.expire_lock();
        assert_eq!(fixture.poll(&first).await, AcquireReply::Gone);
        if is_own_call {
            expect_granted(fixture.poll(&second).await);
        } else {
            assert_eq!(fixture.woken_by(queue_new(&other, 1)).await, [second.owner, slow.owner]);
            expect_granted(fixture.poll(&slow).await);
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_claimed_lease_that_expires_costs_its_client_no_queue_entry() {
    for limit in [1, NO_LIMIT] {
        let mut fixture = Fixture::new().await;
        let other = fixture.client().await;
        let (holder, token) = fixture.hold(TTL).await;
        let first = limited("n", TTL, limit);
        fixture.enqueue(&first).await;
        let second = queue_new(&fixture.redis, 1).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        expect_granted(fixture.poll(&first).await);
        fixture.expire_lock();
        queue_new(&other, 1).await;
        expect_granted(fixture.poll(&second).await);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_only_a_handover_after_a_quiet_second_wakes_each_client() {
    for is_quiet in [false, true] {
        let mut fixture = Fixture::new().await;
        let (holder, _) = fixture.hold(ms(600_000)).await;
        fixture.shift_last_grant(if is_quiet { -1 } else { 3_600 });
        queue_new(&fixture.client().await, 1).await;
        queue_new(&fixture.redis, 1).await;
        let last = queue_new(&fixture.redis, 1).await;
        let reply = expect_queued(fixture.poll(&last).await);
        assert_eq!(reply.remaining > Some(ms(1_000)), is_quiet);
        let woken =
            fixture.woken_by(fixture.redis.release(Release::new(&holder, None, false))).await;
        assert_eq!(woken, Vec::from_iter(is_quiet.then_some(last.owner)));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_an_expired_reservation_is_lost_and_the_lease_before_it_stays_released() {
    for limit in [1, NO_LIMIT] {
        let mut fixture = Fixture::new().await;
        let (holder, token) = fixture.hold(TTL).await;
        let next = limited("n", TTL, limit);
        fixture.enqueue(&next).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        // A client has this token if a failover has undone its claim.
        let reserved = Token::new(fixture.record().unwrap().0);
        fixture.expire_lock();
        expect_granted(fixture.enqueue(&limited("n", TTL, limit)).await);
        let repeated =
            fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        assert_eq!(repeated, ReleaseReply::Superseded);
        assert_eq!(
            fixture.redis.release(Release::new(&next, reserved, false)).await.unwrap(),
            ReleaseReply::Lost
        );
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_release_that_may_not_publish_wakes_the_waiter_of_its_own_client() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.redis.inner.subscription.close();
    let () = fixture.command(&["ACL", "SETUSER", "default", "-publish"]);
    let inbox = fixture.registry.add_waiter(queue_new(&fixture.redis, 1).await.owner);
    let reply = fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Released);
    assert_eq!(inbox.next().now_or_never(), Some(Notification::Changed));
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g5_readers_keep_their_reservations_while_their_client_keeps_claiming_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let mut readers = Vec::new();
    for _ in 0..6 {
        readers.push(queue_new(&fixture.redis, NO_LIMIT).await);
    }
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    for reader in readers {
        tokio::time::sleep(ms(300)).await;
        expect_granted(fixture.poll(&reader).await);
    }
}
