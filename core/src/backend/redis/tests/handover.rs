//! Tests of the handover to the first live waiter: `hand_over` in `queue.lua`, from every script.

use super::*;
use crate::protocol::messages::ReleaseReply;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_release_hands_over_to_the_first_waiter_and_notifies_its_client() {
    let mut fixture = Fixture::new().await;
    let other = fixture.client().await;
    let [mut ours, mut theirs] = [raw(fixture.server.port()), raw(fixture.server.port())];
    let mut inbox = ours.as_pubsub();
    inbox.subscribe(fixture.redis.inner.context.channel()).unwrap();
    let mut other_inbox = theirs.as_pubsub();
    other_inbox.subscribe(other.inner.context.channel()).unwrap();

    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    expect_queued(fixture.enqueue(&first).await);
    other.acquire_one(&second, AcquireMode::Enqueue).await.unwrap();
    let reply = fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Released);

    let member = owner_value(&first, &fixture.redis);
    assert_eq!(fixture.get(&keys("n").lock), Some(member.clone()));
    let (next, flag, lost) = fixture.record().unwrap();
    assert!(next > token.get() && flag == "W" && lost == token.get() - 1);
    let message: String = inbox.get_message().unwrap().get_payload().unwrap();
    assert_eq!(message, format!("poll {member}"));
    assert_eq!(fixture.queue(), [owner_value(&second, &other)]);

    // Only the client of the next waiter gets a message.
    let next = Token::new(next).unwrap();
    fixture.redis.release(Release::new(&first, Some(next), false)).await.unwrap();
    let message: String = other_inbox.get_message().unwrap().get_payload().unwrap();
    assert_eq!(message, format!("poll {}", owner_value(&second, &other)));
    inbox.set_read_timeout(Some(ms(50))).unwrap();
    assert!(inbox.get_message().unwrap_err().is_timeout());
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_handover_grants_the_claim_window_and_not_the_ttl_slow() {
    for (ttl, missed_claim, window) in
        [(ms(3_600_000), false, ms(1_000)), (TTL, true, ms(6_000)), (ms(2_000), true, ms(2_000))]
    {
        let mut fixture = Fixture::new().await;
        let (holder, token) = fixture.hold(TTL).await;
        let waiting =
            Arc::new(LockRequest { missed_claim, ..Arc::into_inner(waiter("n", ttl)).unwrap() });
        fixture.enqueue(&waiting).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        let names = keys("n");
        assert_just_below(fixture.pttl(&names.lock), window);
        assert_just_below(fixture.pttl(&names.record), ms(600_000) + ttl);
        // The waiter's next poll claims the lease for a full ttl.
        let token = expect_granted(fixture.poll(&waiting).await);
        assert_eq!(fixture.record().unwrap().0, token.get());
        assert_just_below(fixture.pttl(&names.lock), ttl);
        assert_eq!(fixture.all_keys(), [names.lock, names.record]);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_dead_waiter_is_skipped() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [dead, alive, late] = [waiter("n", TTL), waiter("n", TTL), waiter("n", ms(300))];
    let redis = fixture.client().await;
    fixture.insert_queue_entry(&dead, &redis, ms(6_001));
    fixture.insert_queue_entry(&late, &redis, ms(301));
    fixture.insert_queue_entry(&alive, &redis, ms(100));
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&alive, &redis)));
    assert!(fixture.queue().is_empty());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_waiter_that_polls_in_time_stays_alive_however_long_it_waits() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let redis = fixture.client().await;
    let [dead, alive] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.insert_queue_entry(&dead, &redis, ms(60_000));
    fixture.insert_queue_entry(&alive, &redis, ms(50_000));
    let now = ID_SCORE_BASE.parse::<u64>().unwrap() + fixture.micros();
    for (waiter, until) in [(&dead, now - 1_000), (&alive, now + 30_000_000)] {
        let owner = waiter.owner.to_string();
        let () = fixture.command(&["ZADD", &keys("n").queue, &until.to_string(), &owner]);
    }
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&alive, &redis)));
    let names = keys("n");
    assert_eq!(
        fixture.all_keys(),
        [names.lock, names.record],
        "heartbeats are removed with the queue entry"
    );
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g5_a_newcomer_that_finds_the_lock_free_does_not_jump_the_queue_slow() {
    let mut fixture = Fixture::new().await;
    let (_, token) = fixture.hold(TTL).await;
    let [waiting, newcomer] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&waiting).await;
    fixture.expire_lock();
    let reply = expect_queued(fixture.enqueue(&newcomer).await);
    assert!(reply.first && !reply.foreign);
    assert_just_below(reply.remaining.unwrap().as_millis() as i64, ms(1_000));
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&waiting, &fixture.redis)));
    // The lease that ran out counts as lost.
    let (_, _, lost) = fixture.record().unwrap();
    assert_eq!(lost, token.get());
    assert_eq!(fixture.queue(), [owner_value(&newcomer, &fixture.redis)]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_newcomers_and_tries_do_not_wait_behind_dead_waiters() {
    for mode in [AcquireMode::Enqueue, AcquireMode::Try] {
        let mut fixture = Fixture::new().await;
        let redis = fixture.client().await;
        for ago in [60_000, 50_000, 40_000] {
            fixture.insert_queue_entry(&waiter("n", TTL), &redis, ms(ago));
        }
        let waiter = waiter("n", TTL);
        expect_granted(fixture.redis.acquire_one(&waiter, mode).await.unwrap());
        let names = keys("n");
        assert_just_below(fixture.pttl(&names.lock), TTL);
        assert_eq!(fixture.all_keys(), [names.lock, names.record]);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_the_first_waiter_takes_a_free_lock_when_it_polls() {
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll] {
        let mut fixture = Fixture::new().await;
        fixture.hold(TTL).await;
        let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
        fixture.enqueue(&first).await;
        fixture.poll(&first).await;
        fixture.enqueue(&second).await;
        fixture.expire_lock();
        let token = expect_granted(fixture.redis.acquire_one(&first, mode).await.unwrap());
        assert_eq!(fixture.record().unwrap().0, token.get());
        assert_just_below(fixture.pttl(&keys("n").lock), TTL);
        assert_eq!(fixture.queue(), [owner_value(&second, &fixture.redis)]);
        assert_eq!(fixture.id_ttl(&first), None);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_any_poll_hands_a_free_lock_to_the_first_waiter() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [first, second, third] = [waiter("n", TTL), waiter("n", TTL), waiter("n", TTL)];
    for waiter in [&first, &second, &third] {
        fixture.enqueue(waiter).await;
    }
    fixture.expire_lock();
    let reply = expect_queued(fixture.poll(&third).await);
    assert!(!reply.first);
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&first, &fixture.redis)));
    fixture.expire_lock();
    assert!(expect_queued(fixture.poll(&third).await).first, "the second has the lock by now");
    fixture.expire_lock();
    expect_granted(fixture.poll(&third).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_late_waiter_keeps_its_queue_entry_until_it_is_skipped() {
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll] {
        let mut fixture = Fixture::new().await;
        let redis = fixture.client().await;
        let [dead, late, next] = [waiter("n", TTL), waiter("n", TTL), waiter("n", TTL)];
        fixture.insert_queue_entry(&dead, &redis, ms(60_000));
        fixture.insert_queue_entry(&late, &redis, ms(50_000));
        fixture.insert_queue_entry(&next, &redis, ms(100));
        // This attempt finds the lock free. It removes the dead waiter, so `late` is first.
        expect_granted(redis.acquire_one(&late, mode).await.unwrap());
        assert_eq!(fixture.queue(), [owner_value(&next, &redis)]);
    }
    // Behind a live holder, a late waiter counts as alive again after its poll.
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let late = waiter("n", TTL);
    let redis = fixture.client().await;
    fixture.insert_queue_entry(&late, &redis, ms(50_000));
    assert!(expect_queued(redis.acquire_one(&late, AcquireMode::Poll).await.unwrap()).first);
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&late, &redis)));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_skipped_waiter_loses_its_queue_entry() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [dead, alive] = [waiter("n", TTL), waiter("n", TTL)];
    let redis = fixture.client().await;
    fixture.insert_queue_entry(&dead, &redis, ms(7_000));
    fixture.insert_queue_entry(&alive, &redis, ms(10));
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(redis.acquire_one(&dead, AcquireMode::Poll).await.unwrap(), AcquireReply::Gone);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_many_dead_waiters_are_dropped_a_hundred_at_a_time() {
    let mut fixture = Fixture::new().await;
    let redis = fixture.client().await;
    for n in 0..150 {
        fixture.insert_queue_entry(&waiter("n", TTL), &redis, ms(60_000 - n));
    }
    let waiter = waiter("n", TTL);
    let reply = expect_queued(fixture.enqueue(&waiter).await);
    assert_eq!((reply.remaining, reply.first), (Some(Duration::ZERO), true), "it polls at once");
    assert_eq!(fixture.queue().len(), 51);
    expect_granted(fixture.poll(&waiter).await);
    assert!(fixture.queue().is_empty());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_malformed_queue_entries_are_dropped() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let now = fixture.micros();
    for member in ["", "x", "fl1:0:0:30000", "fl2:x"] {
        let () = fixture.command(&["ZADD", &keys("n").queue, &now.to_string(), member]);
    }
    let waiting = waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&waiting, &fixture.redis)));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_after_a_del_by_an_administrator_the_queue_continues_in_order() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&first).await;
    fixture.enqueue(&second).await;
    fixture.expire_lock();
    // The old holder's release reports the loss, and gives the lock to the next waiter.
    let reply = fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Lost);
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&first, &fixture.redis)));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_waiters_behind_a_foreign_holder_keep_their_order() {
    let mut fixture = Fixture::new().await;
    fixture.set(keys("n").lock, "foreign");
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&first).await;
    fixture.enqueue(&second).await;
    fixture.expire_lock();
    expect_queued(fixture.poll(&second).await);
    expect_granted(fixture.poll(&first).await);
}
