//! Tests of every branch of `acquire.lua` except the handovers.

use super::*;
use crate::ErrorKind;
use crate::protocol::messages::Renewal;
use crate::protocol::timing::Validity;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_acquiring_a_free_lock_sets_an_expiry_on_every_key() {
    let mut fixture = Fixture::new().await;
    let before = fixture.micros();
    let (waiter, token) = fixture.hold(TTL).await;
    let after = fixture.micros();
    assert!((before..=after).contains(&token.get()), "tokens are the server's microseconds");
    let names = keys("n");
    assert_eq!(fixture.get(&names.lock), Some(owner_value(&waiter, &fixture.redis)));
    assert_just_below(fixture.pttl(&names.lock), TTL);
    assert_eq!(fixture.record(), Some((token.get(), "H".to_owned(), token.get() - 1)));
    assert_just_below(fixture.pttl(&names.record), ms(600_000) + TTL);
    assert_eq!(fixture.all_keys(), [names.lock, names.record]);
}

/// The old primary's clock is 10 s ahead, and the new primary doesn't know the last grant.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_a_client_that_saw_a_token_gets_a_higher_one_from_a_new_primary_that_is_behind() {
    for queue in [false, true] {
        let mut fixture = Fixture::new().await;
        let ahead = fixture.micros() + 10_000_000;
        fixture.set(keys("n").record, format!("{ahead} R {}", ahead - 1));
        let (_, seen) = fixture.hold(TTL).await;
        assert!(seen.get() > ahead);
        let () = fixture.command(&["FLUSHALL"]);
        if queue {
            let other = fixture.client().await;
            fixture.insert_queue_entry(&waiter("n", TTL), &other, ms(60_000));
        }
        let (waiter, next) = fixture.hold(TTL).await;
        assert!(next > seen, "{next:?} after {seen:?}");
        fixture.redis.release(Release::new(&waiter, Some(next), false)).await.unwrap();
        assert!(fixture.hold(TTL).await.1 > next);
    }
}

/// If a lease only overwrote the record, it would expire ten minutes after the first lease.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_the_token_record_of_a_lock_in_use_does_not_expire() {
    let mut fixture = Fixture::new().await;
    let record = keys("n").record;
    for (age, ttl) in [(ms(100_000), TTL), (ms(0), ms(3_600_000))] {
        let token = fixture.micros() - age.as_micros() as u64 - 1;
        let text = format!("{token} R {}", token - 1);
        let () = fixture.command(&["SET", &record, &text, "PX", "500000"]);
        let (waiter, _) = fixture.hold(ttl).await;
        assert_just_below(fixture.pttl(&record), ms(600_000) + ttl);
        fixture.redis.release(Release::new(&waiter, None, false)).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_held_lock_is_not_granted_to_others() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    fixture.shift_last_grant(-1);
    let [second, third] = [waiter("n", TTL), waiter("n", TTL)];
    let reply = expect_queued(fixture.enqueue(&second).await);
    assert!(reply.first && !reply.foreign);
    assert_just_below(reply.remaining.unwrap().as_millis() as i64, TTL);
    let reply = expect_queued(fixture.enqueue(&third).await);
    assert!(!reply.first && !reply.foreign);
    let names = keys("n");
    let expected = [owner_value(&second, &fixture.redis), owner_value(&third, &fixture.redis)];
    assert_eq!(fixture.queue(), expected);
    assert_just_below(fixture.pttl(&names.queue), ms(120_000));
    // The enqueue time is the first heartbeat. Only a poll writes another one.
    assert_eq!(fixture.id_ttl(&second), None);
    assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_eq!(fixture.queue(), expected, "a try never queues");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_enqueue_is_granted_the_same_lease_for_a_full_ttl() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let lock = keys("n").lock;
    let () = fixture.command(&["PEXPIRE", &lock, "20000"]);
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        assert_eq!(
            fixture.redis.acquire_one(&waiter, mode).await.unwrap(),
            AcquireReply::Granted(token, Validity::FullTtl)
        );
        assert_just_below(fixture.pttl(&lock), TTL);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_lease_whose_record_was_lost_gets_one_again() {
    let mut fixture = Fixture::new().await;
    let (waiter, first) = fixture.hold(TTL).await;
    let () = fixture.command(&["DEL", &keys("n").record]);
    let token = expect_granted(fixture.enqueue(&waiter).await);
    assert!(token > first);
    assert_eq!(fixture.record(), Some((token.get(), "H".to_owned(), token.get() - 1)));
    assert_just_below(fixture.pttl(&keys("n").record), ms(600_000) + TTL);
    assert_eq!(expect_granted(fixture.enqueue(&waiter).await), token);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g8_a_repeated_enqueue_keeps_its_position_and_is_a_heartbeat_slow() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&first).await;
    fixture.enqueue(&second).await;
    let names = keys("n");
    let line = ["ZRANGEBYSCORE", &names.queue, "0", ID_SCORE_BASE, "WITHSCORES"];
    let order: Vec<String> = fixture.command(&line);
    assert!(expect_queued(fixture.enqueue(&first).await).first);
    assert!(!expect_queued(fixture.enqueue(&second).await).first);
    let same: Vec<String> = fixture.command(&line);
    assert_eq!(order, same);
    for waiter in [&first, &second] {
        assert_just_below(fixture.id_ttl(waiter).unwrap(), ms(6_000));
    }
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_poll_is_a_heartbeat_and_extends_the_queues_ttl_slow() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", ms(900))];
    fixture.enqueue(&first).await;
    fixture.enqueue(&second).await;
    let names = keys("n");
    let () = fixture.command(&["PEXPIRE", &names.queue, "1000"]);
    assert!(expect_queued(fixture.poll(&first).await).first);
    assert!(!expect_queued(fixture.poll(&second).await).first);
    assert_just_below(fixture.pttl(&names.queue), ms(120_000));
    // The heartbeat lasts for min(ttl, 6 s) from now.
    for (waiter, waiter_ttl) in [(first, ms(6_000)), (second, ms(900))] {
        assert_just_below(fixture.id_ttl(&waiter).unwrap(), waiter_ttl);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_poll_never_enqueues() {
    let mut fixture = Fixture::new().await;
    let waiter = waiter("n", TTL);
    assert_eq!(fixture.poll(&waiter).await, AcquireReply::Gone);
    assert!(fixture.all_keys().is_empty());
    let (_, token) = fixture.hold(TTL).await;
    let before = fixture.all_keys();
    assert_eq!(fixture.poll(&waiter).await, AcquireReply::Gone);
    assert_eq!(fixture.all_keys(), before);
    assert_eq!(fixture.record().map(|r| r.0), Some(token.get()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_an_enqueue_after_its_withdrawal_finds_the_tombstone() {
    let mut fixture = Fixture::new().await;
    let late = waiter("n", TTL);
    fixture.redis.release(Release::new(&late, None, true)).await.unwrap();
    for held in [false, true] {
        if held {
            fixture.hold(TTL).await;
        }
        let before = fixture.all_keys();
        assert_eq!(fixture.enqueue(&late).await, AcquireReply::Gone);
        assert_eq!(fixture.try_acquire(&late).await, AcquireReply::Gone);
        assert_eq!(fixture.all_keys(), before);
    }
    assert!(fixture.queue().is_empty());
    assert_just_below(fixture.id_ttl(&late).unwrap(), ms(120_000));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_an_enqueue_after_its_withdrawal_does_not_take_a_free_lock() {
    let mut fixture = Fixture::new().await;
    let [late, waiting] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.redis.release(Release::new(&late, None, true)).await.unwrap();
    fixture.hold(TTL).await;
    fixture.enqueue(&waiting).await;
    fixture.expire_lock();
    assert_eq!(fixture.enqueue(&late).await, AcquireReply::Gone);
    assert_eq!(fixture.get(&keys("n").lock), None);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_foreign_holder_blocks_the_lock_and_is_reported_as_foreign() {
    let mut fixture = Fixture::new().await;
    let lock = keys("n").lock;
    // redis-py, redlock and other clients write such values.
    for value in ["5f0b7a3c-95d1-4a0e-8d4e-3d1a3a0a8f11", "", "fl1:x", "flx:"] {
        let () = fixture.command(&["SET", &lock, value, "NX", "PX", "20000"]);
        let reply = expect_queued(fixture.enqueue(&waiter("n", TTL)).await);
        assert!(reply.foreign, "{value:?}");
        assert_just_below(reply.remaining.unwrap().as_millis() as i64, ms(20_000));
        assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
        assert_eq!(fixture.get(&lock).as_deref(), Some(value));
        let () = fixture.command(&["FLUSHALL"]);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_foreign_holder_without_an_expiry_has_no_remaining_time() {
    let mut fixture = Fixture::new().await;
    fixture.set(keys("n").lock, "forever");
    let waiting = waiter("n", TTL);
    let reply = expect_queued(fixture.enqueue(&waiting).await);
    assert!(reply.foreign && reply.first && reply.remaining.is_none());
    let reply = expect_queued(fixture.poll(&waiting).await);
    assert!(reply.foreign && reply.first && reply.remaining.is_none());
    // Foreign clients send no message, so the first poll after the release takes the lock.
    fixture.expire_lock();
    expect_granted(fixture.poll(&waiting).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_newer_layout_is_unsupported_and_left_untouched() {
    let mut fixture = Fixture::new().await;
    let lock = keys("n").lock;
    fixture.set(&lock, "fl2:whatever");
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        let error = fixture.redis.acquire_one(&waiter("n", TTL), mode).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
    }
    assert_eq!(fixture.all_keys(), [lock]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_key_of_another_type_is_a_conflict_before_anything_is_written() {
    let mut fixture = Fixture::new().await;
    let lock = keys("n").lock;
    let () = fixture.command(&["HSET", &lock, "a", "b"]);
    let waiter = waiter("n", TTL);
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        let error = fixture.redis.acquire_one(&waiter, mode).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert!(!error.is_transient());
    }
    let error =
        fixture.redis.release(Release::new(&waiter, Token::new(1), true)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert_eq!(fixture.redis.inspect(&waiter.name).await.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(
        fixture.redis.force_release(&waiter.name, None).await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
    assert_eq!(fixture.all_keys(), [lock]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_tokens_grow_over_releases_expiry_and_loss_of_data() {
    let mut fixture = Fixture::new().await;
    let mut last = 0;
    for round in 0..60 {
        let (waiter, token) = fixture.hold(TTL).await;
        assert!(token.get() > last, "round {round}");
        last = token.get();
        match round % 3 {
            0 => drop(
                fixture.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap(),
            ),
            1 => fixture.expire_lock(),
            _ => fixture.command(&["FLUSHALL"]),
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_tokens_grow_although_the_servers_clock_is_set_back() {
    let mut fixture = Fixture::new().await;
    let ahead = fixture.micros() + 3_600_000_000;
    fixture.set(keys("n").record, format!("{ahead} R {}", ahead - 5));
    let (holder, token) = fixture.hold(TTL).await;
    assert_eq!(token.get(), ahead + 16);
    let waiting = waiter("n", TTL);
    expect_queued(fixture.enqueue(&waiting).await);
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(expect_granted(fixture.poll(&waiting).await).get(), ahead + 32);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_the_fast_path_and_a_resume_skip_the_last_block() {
    let mut fixture = Fixture::new().await;
    let ahead = fixture.micros() + 3_600_000_000;
    fixture.redis.inner.context.observe_token(ahead - 1);
    fixture.set(keys("n").record, format!("{ahead} R {}", ahead - 5));
    let (holder, token) = fixture.hold(TTL).await;
    assert_eq!(token.get(), ahead + 16);
    let detached = crate::protocol::messages::Predecessor {
        owner: holder.owner,
        token,
        needs_tombstone: false,
    };
    let resumed = fixture.redis.transfer(detached, &waiter("n", TTL)).await.unwrap();
    assert_eq!(expect_granted(resumed).get(), ahead + 32);
    assert!(expect_granted(fixture.enqueue(&waiter("other", TTL)).await).get() >= ahead + 32);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_the_token_record_lasts_until_the_clock_has_passed_its_token() {
    for limit in [1, 2] {
        let mut fixture = Fixture::new().await;
        let (record, hour) = (keys("n").record, ms(3_600_000));
        let ahead = fixture.micros() + hour.as_micros() as u64;
        let check = |fixture: &mut Fixture, step: &str| {
            let expiry = fixture.pttl(&record) + fixture.micros() as i64 / 1000;
            let after_token = expiry - ahead as i64 / 1000;
            assert!((599_000..660_000).contains(&after_token), "{step}, {limit}: {after_token}");
        };
        fixture.set(&record, format!("{ahead} R {}", ahead - 1));
        // With a limit of 1, the later rounds take the fast path, because the client knows the token.
        for round in ["slow path", "fast path", "fast path after a recent lease"] {
            if round != "slow path" {
                let recent = fixture.micros() - if round == "fast path" { 200_000_000 } else { 1 };
                let text = format!("{recent} R {}", recent - 1);
                let () = fixture.command(&["SET", &record, &text, "PX", "600000"]);
            }
            let holder = limited("n", TTL, limit);
            let token = expect_granted(fixture.enqueue(&holder).await);
            check(&mut fixture, round);
            let renewal = vec![Renewal::new(holder.clone(), token)];
            fixture.redis.renew(renewal.clone()).await.unwrap();
            check(&mut fixture, "renewal");
            let () = fixture.command(&["DEL", &record]);
            fixture.redis.renew(renewal).await.unwrap();
            check(&mut fixture, "restored record");
            fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
            check(&mut fixture, "release");
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_large_tokens_are_not_rounded() {
    let mut fixture = Fixture::new().await;
    // Slightly below the largest integer that a double can hold exactly.
    let last = (1_u64 << 53) - 33;
    fixture.set(keys("n").record, format!("{last} R 1"));
    let (waiter, token) = fixture.hold(TTL).await;
    assert_eq!(token.get(), last + 16);
    assert_eq!(fixture.record(), Some((last + 16, "H".to_owned(), 1)));
    assert_eq!(
        fixture.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap(),
        crate::protocol::messages::ReleaseReply::Released
    );
    assert_eq!(fixture.record(), Some((last + 16, "R".to_owned(), 1)));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_clock_set_back_does_not_reorder_the_queue() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let ahead = fixture.micros() + 60_000_000;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let member = owner_value(&first, &fixture.redis);
    let () = fixture.command(&["ZADD", &keys("n").queue, &ahead.to_string(), &member]);
    fixture.enqueue(&second).await;
    let member = owner_value(&second, &fixture.redis);
    let order: u64 = fixture.command(&["ZSCORE", &keys("n").queue, &member]);
    assert_eq!(order, ahead + 1);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g10_names_are_data_and_never_part_of_a_script_or_pattern() {
    let mut fixture = Fixture::new().await;
    let names = ["a\" b", "'", "]] --", "*", "a?[b]\\", "\r\nSET x y\r\n", "🔒", "{x}", "%s%.0f"];
    for name in names {
        let waiter = waiter(name, TTL);
        let token = expect_granted(fixture.enqueue(&waiter).await);
        assert_eq!(
            fixture.get(&format!("{PREFIX}{name}")),
            Some(owner_value(&waiter, &fixture.redis))
        );
        fixture.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap();
        assert_eq!(fixture.get(&format!("{PREFIX}{name}")), None);
    }
}
