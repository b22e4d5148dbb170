//! Tests of every branch of `acquire.lua` except the handovers.

use super::*;
use crate::ErrorKind;
use crate::protocol::timing::Validity;

#[tokio::test]
async fn g1_a_free_lock_is_taken_with_a_limit_on_every_key() {
    let mut scene = Scene::new().await;
    let before = scene.micros();
    let (waiter, token) = scene.hold(TTL).await;
    let after = scene.micros();
    assert!((before..=after).contains(&token.get()), "tokens are the server's microseconds");
    let names = keys("n");
    assert_eq!(scene.get(&names.lock), Some(owner_value(&waiter, &scene.redis)));
    assert_just_below(scene.pttl(&names.lock), TTL);
    assert_eq!(scene.record(), Some((token.get(), "H".to_owned(), token.get() - 1)));
    assert_just_below(scene.pttl(&names.record), ms(600_000) + TTL);
    assert_eq!(scene.all_keys(), [names.lock, names.record]);
}

/// The old primary's clock is 10 s ahead, and the new primary doesn't know the last grant.
#[tokio::test]
async fn g3_a_client_that_saw_a_token_gets_a_higher_one_from_a_new_primary_that_is_behind() {
    for queue in [false, true] {
        let mut scene = Scene::new().await;
        let ahead = scene.micros() + 10_000_000;
        scene.set(keys("n").record, format!("{ahead} R {}", ahead - 1));
        let (_, seen) = scene.hold(TTL).await;
        assert!(seen.get() > ahead);
        let () = scene.command(&["FLUSHALL"]);
        if queue {
            let other = scene.client().await;
            scene.enqueue(&waiter("n", TTL), &other, ms(60_000));
        }
        let (waiter, next) = scene.hold(TTL).await;
        assert!(next > seen, "{next:?} after {seen:?}");
        scene.redis.release(&waiter, Some(next), false).await.unwrap();
        assert!(scene.hold(TTL).await.1 > next);
    }
}

/// If a lease only overwrote the record, it would expire ten minutes after the first lease.
#[tokio::test]
async fn g3_the_token_record_of_a_lock_in_use_does_not_expire() {
    let mut scene = Scene::new().await;
    let record = keys("n").record;
    for (age, ttl) in [(ms(100_000), TTL), (ms(0), ms(3_600_000))] {
        let token = scene.micros() - age.as_micros() as u64 - 1;
        let text = format!("{token} R {}", token - 1);
        let () = scene.command(&["SET", &record, &text, "PX", "500000"]);
        let (waiter, _) = scene.hold(ttl).await;
        assert_just_below(scene.pttl(&record), ms(600_000) + ttl);
        scene.redis.release(&waiter, None, false).await.unwrap();
    }
}

#[tokio::test]
async fn g1_a_held_lock_is_not_granted_to_others() {
    let mut scene = Scene::new().await;
    let (_, token) = scene.hold(TTL).await;
    let [second, third] = [waiter("n", TTL), waiter("n", TTL)];
    let before = scene.micros();
    let look = queued(scene.intro(&second).await);
    assert!(look.first && !look.foreign);
    assert_just_below(look.remaining.unwrap().as_millis() as i64, TTL);
    assert!(look.min_token > token.get() && look.min_token >= before);
    let look = queued(scene.intro(&third).await);
    assert!(!look.first && !look.foreign);
    let names = keys("n");
    let expected = [owner_value(&second, &scene.redis), owner_value(&third, &scene.redis)];
    assert_eq!(scene.queue(), expected);
    assert_just_below(scene.pttl(&names.queue), ms(120_000));
    // The order is the first sign of life. Only a repeated look writes another one.
    assert_eq!(scene.known_for(&second), None);
    assert_eq!(scene.attempt(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_eq!(scene.queue(), expected, "a try never queues");
}

#[tokio::test]
async fn g8_an_intro_sent_again_is_granted_the_same_lease_for_a_full_ttl() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    let lock = keys("n").lock;
    let () = scene.command(&["PEXPIRE", &lock, "20000"]);
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        assert_eq!(
            scene.redis.acquire(&waiter, mode).await.unwrap(),
            AcquireReply::Granted(token, Validity::FullTtl)
        );
        assert_just_below(scene.pttl(&lock), TTL);
    }
}

#[tokio::test]
async fn g8_a_lease_whose_record_was_lost_gets_one_again() {
    let mut scene = Scene::new().await;
    let (waiter, first) = scene.hold(TTL).await;
    let () = scene.command(&["DEL", &keys("n").record]);
    let token = granted(scene.intro(&waiter).await);
    assert!(token > first);
    assert_eq!(scene.record(), Some((token.get(), "H".to_owned(), token.get() - 1)));
    assert_just_below(scene.pttl(&keys("n").record), ms(600_000) + TTL);
    assert_eq!(granted(scene.intro(&waiter).await), token);
}

#[tokio::test]
async fn g8_an_intro_sent_again_keeps_its_place_and_is_a_sign_of_life_slow() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    scene.intro(&first).await;
    scene.intro(&second).await;
    let names = keys("n");
    let line = ["ZRANGEBYSCORE", &names.queue, "0", BEHIND, "WITHSCORES"];
    let order: Vec<String> = scene.command(&line);
    assert!(queued(scene.intro(&first).await).first);
    assert!(!queued(scene.intro(&second).await).first);
    let same: Vec<String> = scene.command(&line);
    assert_eq!(order, same);
    for waiter in [&first, &second] {
        assert_just_below(scene.known_for(waiter).unwrap(), ms(6_000));
    }
}

#[tokio::test]
async fn g4_a_look_again_is_a_sign_of_life_and_keeps_the_queue_slow() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", ms(900))];
    scene.intro(&first).await;
    scene.intro(&second).await;
    let names = keys("n");
    let () = scene.command(&["PEXPIRE", &names.queue, "1000"]);
    assert!(queued(scene.again(&first).await).first);
    assert!(!queued(scene.again(&second).await).first);
    assert_just_below(scene.pttl(&names.queue), ms(120_000));
    // The sign of life lasts for min(ttl, 6 s) from now.
    for (waiter, life) in [(first, ms(6_000)), (second, ms(900))] {
        assert_just_below(scene.known_for(&waiter).unwrap(), life);
    }
}

#[tokio::test]
async fn g7_a_look_again_never_introduces() {
    let mut scene = Scene::new().await;
    let waiter = waiter("n", TTL);
    assert_eq!(scene.again(&waiter).await, AcquireReply::Gone);
    assert!(scene.all_keys().is_empty());
    let (_, token) = scene.hold(TTL).await;
    let before = scene.all_keys();
    assert_eq!(scene.again(&waiter).await, AcquireReply::Gone);
    assert_eq!(scene.all_keys(), before);
    assert_eq!(scene.record().map(|r| r.0), Some(token.get()));
}

#[tokio::test]
async fn g7_an_intro_that_comes_after_its_end_finds_the_tombstone() {
    let mut scene = Scene::new().await;
    let late = waiter("n", TTL);
    scene.redis.release(&late, None, true).await.unwrap();
    for held in [false, true] {
        if held {
            scene.hold(TTL).await;
        }
        let before = scene.all_keys();
        assert_eq!(scene.intro(&late).await, AcquireReply::Gone);
        assert_eq!(scene.attempt(&late).await, AcquireReply::Gone);
        assert_eq!(scene.all_keys(), before);
    }
    assert!(scene.queue().is_empty());
    assert_just_below(scene.known_for(&late).unwrap(), ms(120_000));
}

#[tokio::test]
async fn g7_an_intro_that_comes_after_its_end_does_not_pass_the_queue_either() {
    let mut scene = Scene::new().await;
    let [late, waiting] = [waiter("n", TTL), waiter("n", TTL)];
    scene.redis.release(&late, None, true).await.unwrap();
    scene.hold(TTL).await;
    scene.intro(&waiting).await;
    scene.expire_lock();
    assert_eq!(scene.intro(&late).await, AcquireReply::Gone);
    assert_eq!(scene.get(&keys("n").lock), None);
}

#[tokio::test]
async fn g1_a_foreign_holder_excludes_us_and_is_told_apart() {
    let mut scene = Scene::new().await;
    let lock = keys("n").lock;
    // redis-py, redlock and other clients write such values.
    for value in ["5f0b7a3c-95d1-4a0e-8d4e-3d1a3a0a8f11", "", "fl1:x", "flx:"] {
        let () = scene.command(&["SET", &lock, value, "NX", "PX", "20000"]);
        let look = queued(scene.intro(&waiter("n", TTL)).await);
        assert!(look.foreign, "{value:?}");
        assert_just_below(look.remaining.unwrap().as_millis() as i64, ms(20_000));
        assert_eq!(scene.attempt(&waiter("n", TTL)).await, AcquireReply::Busy);
        assert_eq!(scene.get(&lock).as_deref(), Some(value));
        let () = scene.command(&["FLUSHALL"]);
    }
}

#[tokio::test]
async fn g1_a_foreign_holder_without_a_limit_has_no_remaining_time() {
    let mut scene = Scene::new().await;
    scene.set(keys("n").lock, "forever");
    let waiting = waiter("n", TTL);
    let look = queued(scene.intro(&waiting).await);
    assert!(look.foreign && look.first && look.remaining.is_none());
    let look = queued(scene.again(&waiting).await);
    assert!(look.foreign && look.first && look.remaining.is_none());
    // Foreign clients send no message, so the first look after the release takes the lock.
    scene.expire_lock();
    granted(scene.again(&waiting).await);
}

#[tokio::test]
async fn g1_a_newer_layout_is_unsupported_and_left_untouched() {
    let mut scene = Scene::new().await;
    let lock = keys("n").lock;
    scene.set(&lock, "fl2:whatever");
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        let error = scene.redis.acquire(&waiter("n", TTL), mode).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
    }
    assert_eq!(scene.all_keys(), [lock]);
}

#[tokio::test]
async fn g1_a_key_of_another_type_is_a_conflict_before_anything_is_written() {
    let mut scene = Scene::new().await;
    let lock = keys("n").lock;
    let () = scene.command(&["HSET", &lock, "a", "b"]);
    let waiter = waiter("n", TTL);
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        let error = scene.redis.acquire(&waiter, mode).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert!(!error.is_transient());
    }
    let error = scene.redis.release(&waiter, Token::new(1), true).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert_eq!(scene.redis.inspect(&waiter.name).await.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(
        scene.redis.force_release(&waiter.name).await.unwrap_err().kind(),
        ErrorKind::Conflict
    );
    assert_eq!(scene.all_keys(), [lock]);
}

#[tokio::test]
async fn g3_tokens_grow_over_releases_expiry_and_loss_of_data() {
    let mut scene = Scene::new().await;
    let mut last = 0;
    for round in 0..60 {
        let (waiter, token) = scene.hold(TTL).await;
        assert!(token.get() > last, "round {round}");
        last = token.get();
        match round % 3 {
            0 => drop(scene.redis.release(&waiter, Some(token), false).await.unwrap()),
            1 => scene.expire_lock(),
            _ => scene.command(&["FLUSHALL"]),
        }
    }
}

#[tokio::test]
async fn g3_tokens_grow_although_the_servers_clock_is_set_back() {
    let mut scene = Scene::new().await;
    let ahead = scene.micros() + 3_600_000_000;
    scene.set(keys("n").record, format!("{ahead} R {}", ahead - 5));
    let (holder, token) = scene.hold(TTL).await;
    assert_eq!(token.get(), ahead + 1);
    let waiting = waiter("n", TTL);
    assert_eq!(queued(scene.intro(&waiting).await).min_token, ahead + 2);
    scene.redis.release(&holder, Some(token), false).await.unwrap();
    assert_eq!(granted(scene.again(&waiting).await).get(), ahead + 2);
}

#[tokio::test]
async fn g3_tokens_beyond_32_bits_come_back_to_the_digit() {
    let mut scene = Scene::new().await;
    // Slightly below the largest integer that a double can hold exactly.
    let last = (1_u64 << 53) - 10;
    scene.set(keys("n").record, format!("{last} R 1"));
    let (waiter, token) = scene.hold(TTL).await;
    assert_eq!(token.get(), last + 1);
    assert_eq!(scene.record(), Some((last + 1, "H".to_owned(), 1)));
    assert_eq!(
        scene.redis.release(&waiter, Some(token), false).await.unwrap(),
        crate::protocol::messages::ReleaseReply::Released
    );
    assert_eq!(scene.record(), Some((last + 1, "R".to_owned(), 1)));
}

#[tokio::test]
async fn g5_a_clock_set_back_does_not_reorder_the_queue() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let ahead = scene.micros() + 60_000_000;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let member = owner_value(&first, &scene.redis);
    let () = scene.command(&["ZADD", &keys("n").queue, &ahead.to_string(), &member]);
    scene.intro(&second).await;
    let member = owner_value(&second, &scene.redis);
    let order: u64 = scene.command(&["ZSCORE", &keys("n").queue, &member]);
    assert_eq!(order, ahead + 1);
}

#[tokio::test]
async fn g10_names_are_data_and_never_part_of_a_script_or_pattern() {
    let mut scene = Scene::new().await;
    let names = ["a\" b", "'", "]] --", "*", "a?[b]\\", "\r\nSET x y\r\n", "🔒", "{x}", "%s%.0f"];
    for name in names {
        let waiter = waiter(name, TTL);
        let token = granted(scene.intro(&waiter).await);
        assert_eq!(scene.get(&format!("{PREFIX}{name}")), Some(owner_value(&waiter, &scene.redis)));
        scene.redis.release(&waiter, Some(token), false).await.unwrap();
        assert_eq!(scene.get(&format!("{PREFIX}{name}")), None);
    }
}
