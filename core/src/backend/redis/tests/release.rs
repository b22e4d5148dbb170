//! Tests of every branch of `release.lua`: leases, places in the queue, and verdicts about the
//! past.

use super::*;
use crate::protocol::messages::ReleaseReply::{self, Lost, Released, Unknown};

impl Scene {
    async fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: impl Into<Option<Token>>,
    ) -> ReleaseReply {
        self.redis.release(waiter, token.into(), false).await.unwrap()
    }
}

#[tokio::test]
async fn g7_a_release_leaves_only_the_token_record_for_ten_minutes() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    assert_eq!(scene.release(&waiter, token).await, Released);
    let names = keys("n");
    assert_eq!(scene.record(), Some((token.get(), "R".to_owned(), token.get() - 1)));
    assert_just_below(scene.pttl(&names.record), ms(600_000) + TTL);
    assert_eq!(scene.all_keys(), [names.record]);
}

#[tokio::test]
async fn g8_a_repeated_release_is_told_the_truth() {
    let mut scene = Scene::new().await;
    let (first, first_token) = scene.hold(TTL).await;
    assert_eq!(scene.release(&first, first_token).await, Released);
    assert_eq!(scene.release(&first, first_token).await, Released);
    // The answer stays the same while another client holds the lock, and after that lease has
    // ended.
    let (second, second_token) = scene.hold(TTL).await;
    assert_eq!(scene.release(&first, first_token).await, Released);
    assert_eq!(scene.get(&keys("n").lock), Some(owner_value(&second, &scene.redis)));
    scene.expire_lock();
    assert_eq!(scene.release(&second, second_token).await, Lost);
    assert_eq!(scene.release(&second, second_token).await, Lost);
    let (third, third_token) = scene.hold(TTL).await;
    assert_eq!(scene.release(&second, second_token).await, Lost);
    // The first lease was released, but a later one was lost. The record can't tell them apart now.
    assert_eq!(scene.release(&first, first_token).await, Unknown);
    assert_eq!(scene.release(&third, third_token).await, Released);
    assert_eq!(scene.release(&second, second_token).await, Lost);
}

/// Tests every row of the verdict table, with lock, record and token set by hand. Each release
/// leaves a tombstone. Without it, an existing lease would be released with any token.
#[tokio::test]
async fn g8_the_verdict_goes_by_token() {
    let mut scene = Scene::new().await;
    let text = |token: u64, flag: &str, lost: u64| format!("{token:016} {flag} {lost:016}");
    const HELD: Option<&str> = Some("H");
    const GIVEN_BACK: Option<&str> = Some("R");
    for (ours, flag, token, expected) in [
        (true, HELD, 100, Released),
        (true, None, 100, Released),
        // A late request granted the lock to the same owner id again. The old token has its own
        // verdict.
        (true, HELD, 60, Released),
        (true, HELD, 50, Lost),
        (true, HELD, 40, Unknown),
        (true, HELD, 101, Unknown),
        (false, None, 100, Unknown),
        (false, HELD, 101, Unknown),
        (false, GIVEN_BACK, 101, Unknown),
        (false, HELD, 100, Lost),
        (false, GIVEN_BACK, 100, Released),
        (false, HELD, 99, Released),
        (false, GIVEN_BACK, 51, Released),
        (false, HELD, 50, Lost),
        (false, GIVEN_BACK, 50, Lost),
        (false, HELD, 49, Unknown),
        (false, GIVEN_BACK, 1, Unknown),
    ] {
        let () = scene.command(&["FLUSHALL"]);
        let waiter = waiter("n", TTL);
        let names = keys("n");
        let holder = if ours { owner_value(&waiter, &scene.redis) } else { "other".to_owned() };
        let () = scene.command(&["SET", &names.lock, &holder, "PX", "30000"]);
        let record = flag.map(|flag| text(100, flag, 50));
        if let Some(record) = &record {
            scene.set(&names.record, record);
        }
        let verdict = scene.redis.release(&waiter, Token::new(token), true).await.unwrap();
        let row = format!("ours {ours}, flag {flag:?}, token {token}");
        assert_eq!(verdict, expected, "{row}");
        assert_eq!(scene.get(&names.lock), (!ours).then_some(holder), "{row}");
        let after = match (ours, record) {
            (false, record) => record,
            (true, None) => Some(text(token, "R", token - 1)),
            (true, Some(_)) => Some(text(token.max(100), "R", 50)),
        };
        assert_eq!(scene.get(&names.record), after, "{row}");
    }
}

#[tokio::test]
async fn g8_after_loss_of_the_data_an_old_token_is_unknown() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    let () = scene.command(&["FLUSHALL"]);
    assert_eq!(scene.release(&waiter, token).await, Unknown);
    // The verdict stays the same after another client took the lock. A lost lease never counts as
    // released.
    scene.hold(TTL).await;
    assert_eq!(scene.release(&waiter, token).await, Unknown);
}

#[tokio::test]
async fn g8_a_lease_that_ran_out_is_lost_also_after_the_next_grant() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(ms(100)).await;
    let lock = keys("n").lock;
    wait_until("the end of the lease", || std::future::ready(scene.pttl(&lock) == -2)).await;
    assert_eq!(scene.release(&waiter, token).await, Lost);
    let (_, next) = scene.hold(TTL).await;
    assert_eq!(scene.release(&waiter, token).await, Lost);
    assert_eq!(scene.record().unwrap(), (next.get(), "H".to_owned(), token.get()));
}

#[tokio::test]
async fn g6_a_release_of_somebody_else_changes_nothing() {
    let mut scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    scene.intro(&waiting).await;
    let stranger = waiter("n", TTL);
    for token in [None, Some(token), Token::new(token.get() + 1)] {
        scene.release(&stranger, token).await;
    }
    assert_eq!(scene.get(&keys("n").lock), Some(owner_value(&holder, &scene.redis)));
    assert_eq!(scene.record().unwrap(), (token.get(), "H".to_owned(), token.get() - 1));
    assert_eq!(scene.queue(), [owner_value(&waiting, &scene.redis)]);
}

#[tokio::test]
async fn g7_a_waiter_that_leaves_is_in_the_queue_no_more() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let [leaving, staying] = [waiter("n", TTL), waiter("n", TTL)];
    for waiter in [&leaving, &staying] {
        scene.intro(waiter).await;
        scene.again(waiter).await;
    }
    scene.release(&leaving, None).await;
    assert_eq!(scene.queue(), [owner_value(&staying, &scene.redis)]);
    assert!(scene.known_for(&staying).is_some());
    assert_eq!(scene.known_for(&leaving), None, "the normal way leaves no tombstone");
}

#[tokio::test]
async fn g7_a_waiter_that_was_granted_while_it_left_hands_the_lock_on() {
    let mut scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let [leaving, next] = [waiter("n", TTL), waiter("n", TTL)];
    scene.intro(&leaving).await;
    scene.intro(&next).await;
    scene.release(&holder, token).await;
    assert_eq!(scene.get(&keys("n").lock), Some(owner_value(&leaving, &scene.redis)));
    scene.release(&leaving, None).await;
    assert_eq!(scene.get(&keys("n").lock), Some(owner_value(&next, &scene.redis)));
    // The lease was given back, not lost.
    assert_eq!(scene.record().unwrap().2, token.get() - 1);
    scene.release(&next, None).await;
    let record = keys("n").record;
    assert_eq!(scene.all_keys(), [record]);
}

#[tokio::test]
async fn g7_a_leave_without_a_record_writes_none_that_could_not_be_read() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    let () = scene.command(&["DEL", &keys("n").record]);
    scene.release(&waiter, None).await;
    assert!(scene.all_keys().is_empty());
    let (_, next) = scene.hold(TTL).await;
    assert!(next > token);
}

#[tokio::test]
async fn g4_a_leave_hands_a_free_lock_on() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let [leaving, next] = [waiter("n", TTL), waiter("n", TTL)];
    scene.intro(&leaving).await;
    scene.intro(&next).await;
    scene.expire_lock();
    scene.release(&leaving, None).await;
    assert_eq!(scene.get(&keys("n").lock), Some(owner_value(&next, &scene.redis)));
}

#[tokio::test]
async fn g7_a_late_intro_that_took_the_lock_once_more_is_cleaned_up_by_the_same_owner_id() {
    let mut scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    scene.expire_lock();
    let again = granted(scene.intro(&waiter).await);
    assert!(again > token);
    // This releases the first lease, which was lost. Nothing stays behind.
    assert_eq!(scene.redis.release(&waiter, Some(token), true).await.unwrap(), Lost);
    assert_eq!(scene.get(&keys("n").lock), None);
    assert_eq!(scene.record().unwrap(), (again.get(), "R".to_owned(), token.get()));
    assert_eq!(scene.intro(&waiter).await, AcquireReply::Gone);
}

#[tokio::test]
async fn g7_every_key_has_an_end() {
    let mut scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    scene.intro(&first).await;
    scene.again(&first).await;
    scene.intro(&second).await;
    scene.intro(&second).await;
    scene.redis.release(&waiter("n", TTL), None, true).await.unwrap();
    let assert_limited = |scene: &mut Scene| {
        for key in scene.all_keys() {
            let left = scene.pttl(&key);
            assert!((1..=630_000).contains(&left), "{key} lives {left} ms");
        }
    };
    assert_eq!(scene.all_keys().len(), 3, "one of each kind");
    assert_limited(&mut scene);
    scene.release(&holder, token).await;
    assert_limited(&mut scene);
    scene.expire_lock();
    scene.intro(&waiter("n", TTL)).await;
    assert_limited(&mut scene);
}

#[tokio::test]
async fn g7_a_tombstone_expires() {
    let mut scene = Scene::new().await;
    scene.redis.release(&waiter("n", TTL), None, true).await.unwrap();
    let keys = scene.all_keys();
    assert_eq!(keys.len(), 1, "{keys:?}");
    assert_just_below(scene.pttl(&keys[0]), ms(120_000));
}
