//! Tests of every branch of `release.lua`: releases, withdrawals, and replies to repeated releases.

use super::*;
use crate::protocol::messages::ReleaseReply::{self, Lost, Released, Superseded, Unknown};

impl Fixture {
    async fn release(
        &self,
        waiter: &Arc<LockRequest>,
        token: impl Into<Option<Token>>,
    ) -> ReleaseReply {
        self.redis.release(Release::new(waiter, token.into(), false)).await.unwrap()
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_release_leaves_only_the_token_record_for_ten_minutes() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    assert_eq!(fixture.release(&waiter, token).await, Released);
    let names = keys("n");
    assert_eq!(fixture.record(), Some((token.get(), "R".to_owned(), token.get() - 1)));
    assert_just_below(fixture.pttl(&names.record), ms(600_000) + TTL);
    assert_eq!(fixture.all_keys(), [names.record]);
}

/// Tests the reply for each combination of lock, record and token. Each release leaves a tombstone,
/// because the fast path would release an existing lease with any token.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_the_token_decides_the_reply_to_a_release() {
    let mut fixture = Fixture::new().await;
    let text = |token: u64, flag: &str, lost: u64| format!("{token:016} {flag} {lost:016}");
    const HELD: Option<&str> = Some("H");
    const RELEASED: Option<&str> = Some("R");
    for (is_holder, flag, token, expected) in [
        (true, HELD, 100, Released),
        (true, None, 100, Released),
        // A late request granted the lock to the same owner id again. The reply is about the old
        // token.
        (true, HELD, 60, Superseded),
        (true, HELD, 50, Lost),
        (true, HELD, 40, Unknown),
        (true, HELD, 101, Unknown),
        (false, None, 100, Unknown),
        (false, HELD, 101, Unknown),
        (false, RELEASED, 101, Unknown),
        (false, HELD, 100, Lost),
        (false, RELEASED, 100, Released),
        (false, HELD, 99, Superseded),
        (false, RELEASED, 51, Superseded),
        (false, HELD, 50, Lost),
        (false, RELEASED, 50, Lost),
        (false, HELD, 49, Unknown),
        (false, RELEASED, 1, Unknown),
    ] {
        let () = fixture.command(&["FLUSHALL"]);
        let waiter = waiter("n", TTL);
        let names = keys("n");
        let holder =
            if is_holder { owner_value(&waiter, &fixture.redis) } else { "other".to_owned() };
        let () = fixture.command(&["SET", &names.lock, &holder, "PX", "30000"]);
        let record = flag.map(|flag| text(100, flag, 50));
        if let Some(record) = &record {
            fixture.set(&names.record, record);
        }
        let reply =
            fixture.redis.release(Release::new(&waiter, Token::new(token), true)).await.unwrap();
        let row = format!("is_holder {is_holder}, flag {flag:?}, token {token}");
        assert_eq!(reply, expected, "{row}");
        assert_eq!(fixture.get(&names.lock), (!is_holder).then_some(holder), "{row}");
        let after = match (is_holder, record) {
            (false, record) => record,
            (true, None) => Some(text(token, "R", token - 1)),
            (true, Some(_)) => Some(text(token.max(100), "R", 50)),
        };
        assert_eq!(fixture.get(&names.record), after, "{row}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_after_loss_of_the_data_an_old_token_is_unknown() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let () = fixture.command(&["FLUSHALL"]);
    assert_eq!(fixture.release(&waiter, token).await, Unknown);
    // The reply stays the same after another client took the lock. A lost lease never counts as
    // released.
    fixture.hold(TTL).await;
    assert_eq!(fixture.release(&waiter, token).await, Unknown);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_lease_that_ran_out_is_lost_also_after_the_next_grant() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(ms(100)).await;
    let lock = keys("n").lock;
    wait_until("the end of the lease", || std::future::ready(fixture.pttl(&lock) == -2)).await;
    assert_eq!(fixture.release(&waiter, token).await, Lost);
    let (_, next) = fixture.hold(TTL).await;
    assert_eq!(fixture.release(&waiter, token).await, Lost);
    assert_eq!(fixture.record().unwrap(), (next.get(), "H".to_owned(), token.get()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_release_by_another_owner_changes_nothing() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    let stranger = waiter("n", TTL);
    for token in [None, Some(token), Token::new(token.get() + 1)] {
        fixture.release(&stranger, token).await;
    }
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&holder, &fixture.redis)));
    assert_eq!(fixture.record().unwrap(), (token.get(), "H".to_owned(), token.get() - 1));
    assert_eq!(fixture.queue(), [owner_value(&waiting, &fixture.redis)]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_withdrawal_removes_the_queue_entry() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [leaving, staying] = [waiter("n", TTL), waiter("n", TTL)];
    for waiter in [&leaving, &staying] {
        fixture.enqueue(waiter).await;
        fixture.poll(waiter).await;
    }
    fixture.release(&leaving, None).await;
    assert_eq!(fixture.queue(), [owner_value(&staying, &fixture.redis)]);
    assert!(fixture.id_ttl(&staying).is_some());
    assert_eq!(fixture.id_ttl(&leaving), None, "a normal withdrawal leaves no tombstone");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_waiter_that_withdraws_after_a_grant_hands_the_lock_over() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [leaving, next] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&leaving).await;
    fixture.enqueue(&next).await;
    fixture.release(&holder, token).await;
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&leaving, &fixture.redis)));
    fixture.release(&leaving, None).await;
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&next, &fixture.redis)));
    // The lease was given back, not lost.
    assert_eq!(fixture.record().unwrap().2, token.get() - 1);
    fixture.release(&next, None).await;
    let record = keys("n").record;
    assert_eq!(fixture.all_keys(), [record]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_withdrawal_without_a_record_writes_no_record() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let () = fixture.command(&["DEL", &keys("n").record]);
    fixture.release(&waiter, None).await;
    assert!(fixture.all_keys().is_empty());
    let (_, next) = fixture.hold(TTL).await;
    assert!(next > token);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_release_also_ends_a_lease_from_a_late_enqueue_of_its_owner() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.expire_lock();
    let again = expect_granted(fixture.enqueue(&waiter).await);
    assert!(again > token);
    // This releases the first lease, which was lost. Nothing stays behind.
    assert_eq!(
        fixture.redis.release(Release::new(&waiter, Some(token), true)).await.unwrap(),
        Lost
    );
    assert_eq!(fixture.get(&keys("n").lock), None);
    assert_eq!(fixture.record().unwrap(), (again.get(), "R".to_owned(), token.get()));
    assert_eq!(fixture.enqueue(&waiter).await, AcquireReply::Gone);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_every_key_expires() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&first).await;
    fixture.poll(&first).await;
    fixture.enqueue(&second).await;
    fixture.enqueue(&second).await;
    fixture.redis.release(Release::new(&waiter("n", TTL), None, true)).await.unwrap();
    let assert_limited = |fixture: &mut Fixture| {
        for key in fixture.all_keys() {
            let left = fixture.pttl(&key);
            assert!((1..=630_000).contains(&left), "{key} lives {left} ms");
        }
    };
    assert_eq!(fixture.all_keys().len(), 3, "one of each kind");
    assert_limited(&mut fixture);
    fixture.release(&holder, token).await;
    assert_limited(&mut fixture);
    fixture.expire_lock();
    fixture.enqueue(&waiter("n", TTL)).await;
    assert_limited(&mut fixture);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_tombstone_expires() {
    let mut fixture = Fixture::new().await;
    fixture.redis.release(Release::new(&waiter("n", TTL), None, true)).await.unwrap();
    let keys = fixture.all_keys();
    assert_eq!(keys.len(), 1, "{keys:?}");
    assert_just_below(fixture.pttl(&keys[0]), ms(120_000));
}
