//! Tests of the `Backend` trait that run on Redis and on MongoDB. Each backend's own tests check
//! the data that it stores.

use super::super::fixture::{Fixture, owners};
use super::super::*;
use super::KIND;
use crate::backend::testing::{expect_granted, expect_queued};
use crate::protocol::messages::ReleaseReply;

/// The reply to a repeated release once the lock has a newer lease.
const RELEASED_EARLIER: ReleaseReply = if matches!(KIND, Redis) { Superseded } else { Released };

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_release_gets_the_correct_reply() {
    let lock = Fixture::new(KIND).await;
    let (first, first_token) = lock.hold(1).await;
    for _ in 0..2 {
        assert_eq!(lock.release(&first, first_token).await, Released);
    }
    // On Redis, only the client can tell this repetition from a grant that a failover has undone.
    let (second, second_token) = lock.hold(1).await;
    assert_eq!(lock.release(&first, first_token).await, RELEASED_EARLIER);
    assert_eq!(lock.holders().await, owners([&second]));
    lock.expire(&second).await;
    for _ in 0..2 {
        assert_eq!(lock.release(&second, second_token).await, Lost);
    }
    let (third, third_token) = lock.hold(1).await;
    assert_eq!(lock.release(&second, second_token).await, Lost);
    // The first lease was released, but the server only remembers that a later one was lost.
    assert_eq!(lock.release(&first, first_token).await, Unknown);
    assert_eq!(lock.release(&third, third_token).await, Released);
    assert_eq!(lock.release(&second, second_token).await, Lost);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_any_withdrawal_hands_a_free_lock_over() {
    for is_queued in [true, false] {
        let lock = Fixture::new(KIND).await;
        let (holder, _) = lock.hold(1).await;
        let leaving = if is_queued { lock.enqueue(1).await } else { lock.waiter(1) };
        let next = lock.enqueue(1).await;
        lock.expire(&holder).await;
        lock.send(|backend| backend.release(Release::new(&leaving, None, false))).await;
        assert_eq!(lock.holders().await, owners([&next]));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_newcomer_never_passes_the_queue_of_a_free_lock() {
    for mode in [Enqueue, Try] {
        let lock = Fixture::new(KIND).await;
        let (holder, _) = lock.hold(1).await;
        let (waiting, newcomer) = (lock.enqueue(1).await, lock.waiter(1));
        lock.expire(&holder).await;
        let reply = lock.acquire(&newcomer, mode).await;
        assert_eq!(lock.holders().await, owners([&waiting]));
        if mode == Try {
            assert_eq!(reply, AcquireReply::Busy);
            assert!(lock.queue().await.is_empty());
        } else {
            assert!(expect_queued(reply).first);
            assert_eq!(lock.queue().await, owners([&newcomer]));
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_g5_readers_share_and_a_writer_excludes_them_in_its_turn() {
    let lock = Fixture::new(KIND).await;
    let (first, first_token) = lock.hold(NO_LIMIT).await;
    let (second, second_token) = lock.hold(NO_LIMIT).await;
    assert!(second_token > first_token);
    let writer = lock.enqueue(1).await;
    // Later readers don't pass the writer. They are all admitted together after it.
    let readers = [lock.enqueue(NO_LIMIT).await, lock.enqueue(NO_LIMIT).await];
    assert_eq!(lock.acquire(&lock.waiter(NO_LIMIT), Try).await, AcquireReply::Busy);
    assert_eq!(lock.release(&first, first_token).await, Released);
    assert_eq!(lock.holders().await, owners([&second]));
    assert_eq!(lock.release(&second, second_token).await, Released);
    let (written, _) = expect_granted(lock.acquire(&writer, Poll).await);
    assert!(written > second_token);
    assert_eq!(lock.release(&writer, written).await, Released);
    assert_eq!(lock.holders().await, owners(readers.each_ref()));
    for reader in &readers {
        assert!(expect_granted(lock.acquire(reader, Poll).await).0 > written);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_each_lease_keeps_to_its_own_limit_and_to_that_of_the_others() {
    let lock = Fixture::new(KIND).await;
    let [(three, token), (five, _)] = [lock.hold(3).await, lock.hold(5).await];
    assert_eq!(lock.acquire(&lock.waiter(2), Try).await, AcquireReply::Busy);
    let (reader, _) = lock.hold(NO_LIMIT).await;
    let waiting = lock.enqueue(5).await;
    // The smallest limit ends with its lease, so there is room for two more.
    lock.release(&three, token).await;
    let (last, _) = lock.hold(5).await;
    assert_eq!(lock.holders().await, owners([&five, &reader, &waiting, &last]));
    let limits = Vec::from_iter(lock.inspect().await.holders.iter().map(|holder| holder.limit));
    assert_eq!(limits, [Some(5), None, Some(5), Some(5)]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_shared_lease_that_is_not_renewed_expires_alone() {
    let lock = Fixture::new(KIND).await;
    let [(dead, dead_token), (alive, token)] = [lock.hold(2).await, lock.hold(2).await];
    let [waiting, writer] = [lock.enqueue(2).await, lock.enqueue(1).await];
    assert!(matches!(lock.renew(&alive, token).await, RenewReply::Renewed(_)));
    lock.expire(&dead).await;
    assert_eq!(lock.renew(&dead, dead_token).await, RenewReply::Lost);
    // A poll of any waiter admits the next one.
    expect_queued(lock.acquire(&writer, Poll).await);
    assert_eq!(lock.holders().await, owners([&alive, &waiting]));
    assert_eq!(lock.release(&dead, dead_token).await, Lost);
    assert_eq!(lock.release(&alive, token).await, Released);
    assert_eq!(lock.release(&alive, token).await, RELEASED_EARLIER);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_dead_holder_fails_no_release_of_a_healthy_one() {
    for (limit, cooldown) in [(5, Duration::ZERO), (NO_LIMIT, TTL)] {
        let lock = Fixture::new(KIND).await;
        let (older, older_token) = lock.hold(limit).await;
        let healthy = [lock.hold(limit).await, lock.hold(limit).await];
        let (newer, newer_token) = lock.hold(limit).await;
        lock.expire(&older).await;
        lock.expire(&newer).await;
        // The second round repeats each release, as after a lost reply.
        for (holder, token) in healthy.iter().chain(&healthy) {
            let release = Release { cooldown, ..Release::new(holder, Some(*token), false) };
            assert_eq!(lock.send(|backend| backend.release(release.clone())).await, Released);
        }
        assert_eq!(lock.inspect().await.is_in_use(), !cooldown.is_zero());
        // A tombstone alone doesn't prove a release.
        let release = Release::new(&older, Some(older_token), true);
        assert_eq!(lock.send(|backend| backend.release(release.clone())).await, Unknown);
        assert_eq!(lock.release(&newer, newer_token).await, Lost);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_forced_release_ends_all_leases_that_exist() {
    let lock = Fixture::new(KIND).await;
    let holders = [lock.hold(2).await, lock.hold(2).await];
    let waiting = [lock.enqueue(1).await, lock.enqueue(2).await];
    assert!(lock.backend.force_release(&lock.name, None).await.unwrap());
    assert_eq!(lock.holders().await, owners([&waiting[0]]));
    // The server only remembers the newest lost lease.
    for ((holder, token), reply) in holders.into_iter().zip([Unknown, Lost]) {
        let mut renewed = lock.renew(&holder, token).await;
        // Redis may only report the loss when the client tries to restore the lease.
        if KIND == Redis && renewed != RenewReply::Lost {
            let restored = lock.backend.restore(vec![Renewal::new(holder.clone(), token)]).await;
            renewed = restored.unwrap().remove(0).unwrap();
        }
        assert_eq!(renewed, RenewReply::Lost);
        assert_eq!(lock.release(&holder, token).await, reply);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_inspect_shows_holder_and_queue_in_order() {
    let lock = Fixture::new(KIND).await;
    assert_eq!(lock.inspect().await.state, LockState::Free);
    let (holder, token) = lock.hold(1).await;
    let waiting = [lock.enqueue(1).await, lock.enqueue(1).await];
    let info = lock.inspect().await;
    assert_eq!((&*info.name, info.state, info.token), ("n", LockState::Held, Some(token)));
    assert_eq!(info.owner, Some(holder.owner.to_string()));
    assert_eq!(info.metadata.as_deref(), Some(&*holder.metadata.text));
    assert!(info.ttl_left.is_some_and(|left| left > TTL / 3 && left <= TTL), "{info:?}");
    assert_eq!(lock.queue().await, owners(waiting.each_ref()));
    let metadata = Vec::from_iter(info.queue.iter().map(|waiter| waiter.metadata.as_deref()));
    assert_eq!(metadata, waiting.each_ref().map(|waiter| Some(&*waiter.metadata.text)));
    lock.expire(&holder).await;
    let info = lock.inspect().await;
    assert_eq!((info.state, info.queue.len()), (LockState::Free, 2));
}
