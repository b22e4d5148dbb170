//! Turns: handovers within a client keep all promises except the order between clients.
//!
//! A turn ends after 100 ms, which a busy machine can miss. So these tests hold with and without
//! a handover, or repeat until one happens. The simulator checks the exact times.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use fencelock::{Client, ErrorKind, Lease, LeaseEnd, Lock, LockOptions};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::Mutex;

use crate::common::{
    Fixture, HANG_TIMEOUT, expect_soon, is_taken, ms, on_each_backend, on_servers, spawn_waiter,
    wait_until,
};

on_each_backend!(
    g1_fair_and_unfair_callers_exclude_each_other_with_rising_tokens,
    g7_a_successor_that_gives_up_at_the_handover_leaves_nothing,
    g7_close_releases_a_grant_between_two_callers,
    g6_a_client_passes_on_no_grant_that_it_has_revoked,
    g5_several_names_keep_their_min_hold_next_to_a_local_waiter,
    g5_fair_and_unrenewed_locks_share_no_grant,
    g5_a_turn_overtakes_no_earlier_caller_of_its_client,
);

on_servers!(
    g2_each_caller_of_a_lost_turn_finds_out,
    g2_the_end_of_a_turn_causes_no_false_loss,
    g6_an_earlier_caller_cannot_touch_its_successor,
    g6_concurrent_releases_spare_the_successor,
    g3_a_forced_release_ends_the_successor_and_skips_its_block,
    g6_the_token_of_a_successor_ends_its_turn,
    g5_a_lone_caller_waits_for_two_turns_of_a_crowd_at_most_slow,
    g4_a_successor_that_is_never_polled_blocks_no_other,
    g2_a_successor_is_renewed_until_its_own_max_hold_slow,
    g12_a_successor_travels_and_the_other_callers_wait,
);

fn unfair(client: &Client) -> Lock {
    client.lock("a").unwrap()
}

/// Starts an acquire of a busy lock. The acquire only continues when you await it.
fn waiter(lock: &Lock) -> BoxFuture<'static, fencelock::Result<Lease>> {
    let lock = lock.clone();
    let mut acquire = async move { lock.acquire().await }.boxed();
    assert!(acquire.as_mut().now_or_never().is_none());
    acquire
}

/// Releases a lease, and lets a waiter claim the lock before the release returns.
async fn succeed(holder: &Lease, next: BoxFuture<'_, fencelock::Result<Lease>>) -> Lease {
    let (released, next) = tokio::join!(biased; holder.release(), next);
    released.and(next).unwrap()
}

/// Returns a released lease, and the successor that has its grant.
async fn hand_over(lock: &Lock) -> (Lease, Lease) {
    let attempts = async {
        loop {
            let first = lock.acquire().await.unwrap();
            let next = waiter(lock);
            let next = succeed(&first, next).await;
            if next.owner() == first.owner() {
                return (first, next);
            }
            next.release().await.unwrap();
        }
    };
    expect_soon("a handover", attempts).await
}

async fn g1_fair_and_unfair_callers_exclude_each_other_with_rising_tokens(fixture: Fixture) {
    let clients = [fixture.client().await, fixture.client().await];
    let last_token = Arc::new(Mutex::new(0));
    let caller = |number: usize| {
        let names: &[&str] = if number < 4 { &["a", "b"] } else { &["a"] };
        let options = LockOptions::new().fair(number >= 18);
        let lock = clients[number % 2].lock_all_with(names, options).unwrap();
        let last_token = last_token.clone();
        tokio::spawn(async move {
            for _ in 0..5 {
                let lease = lock.acquire().await.unwrap();
                let mut last = last_token.try_lock().expect("one holder");
                assert!(*last < lease.token().get());
                *last = lease.token().get();
                tokio::task::yield_now().await;
                drop(last);
                lease.release().await.unwrap();
            }
        })
    };
    for result in expect_soon("all turns", join_all((0..20).map(caller))).await {
        result.unwrap();
    }
    let stats = &clients[0].stats()[0];
    assert_eq!((stats.held, stats.waiting, stats.use_time.count()), (0, 0, 60));
}

async fn g7_a_successor_that_gives_up_at_the_handover_leaves_nothing(fixture: Fixture) {
    let client = fixture.client().await;
    let lock = unfair(&client);
    let first = lock.acquire().await.unwrap();
    let [second, third, fourth] = [(); 3].map(|()| waiter(&lock));
    first.release().await.unwrap();
    drop(second);
    expect_soon("the lock", third).await.unwrap().release().await.unwrap();
    drop(fourth);
    expect_soon("the withdrawal", client.settled()).await;
    assert!(client.inspect("a").await.unwrap().holders.is_empty());
}

async fn g7_close_releases_a_grant_between_two_callers(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let first = unfair(&client).acquire().await.unwrap();
    let next = waiter(&unfair(&client));
    first.release().await.unwrap();
    let ((), next) = tokio::join!(biased; client.close(), next);
    assert_eq!(next.unwrap_err().kind(), ErrorKind::Closed);
    // The grant would expire only after 30 s.
    let _lease = unfair(&other).acquire_timeout(ms(25_000)).await.unwrap();
}

async fn g6_a_client_passes_on_no_grant_that_it_has_revoked(fixture: Fixture) {
    let client = fixture.client().await;
    for lock in [unfair(&client), client.lock_all(["a", "b"]).unwrap()] {
        let first = lock.acquire().await.unwrap();
        let next = waiter(&unfair(&client));
        assert!(client.force_release("a").await.unwrap());
        let (released, next) = tokio::join!(biased; first.release(), expect_soon("the lock", next));
        assert_eq!(released.unwrap_err().kind(), ErrorKind::Lost);
        let next = next.unwrap();
        assert_ne!(next.owner(), first.owner());
        next.release().await.unwrap();
    }
}

async fn g5_several_names_keep_their_min_hold_next_to_a_local_waiter(fixture: Fixture) {
    if fixture.has_session_leases() {
        return;
    }
    let client = fixture.client().await;
    let lock = client.lock_all_with(["a", "b"], LockOptions::new().min_hold(ms(500))).unwrap();
    for next in [lock.clone(), unfair(&client)] {
        let (start, first) = (Instant::now(), lock.acquire().await.unwrap());
        let next = succeed(&first, waiter(&next)).await;
        assert!(start.elapsed() >= ms(490) && next.owner() != first.owner());
        next.release().await.unwrap();
    }
}

async fn g5_fair_and_unrenewed_locks_share_no_grant(fixture: Fixture) {
    let client = fixture.client().await;
    for options in [LockOptions::new().renew(false), LockOptions::new().fair(true)] {
        let lock = client.lock_all_with(["a", "b"], options).unwrap();
        let mut lease = unfair(&client).acquire().await.unwrap();
        for next in [&lock, &lock, &unfair(&client)] {
            let next = succeed(&lease, waiter(next)).await;
            assert_ne!(next.owner(), lease.owner());
            lease = next;
        }
        lease.release().await.unwrap();
    }
}

async fn g5_a_turn_overtakes_no_earlier_caller_of_its_client(fixture: Fixture) {
    let client = fixture.client().await;
    for options in [LockOptions::new().fair(true), LockOptions::new().shared()] {
        // A quorum has no readers.
        let Ok(earlier) = client.lock_with("a", options) else { continue };
        let first = unfair(&client).acquire().await.unwrap();
        let callers = [waiter(&earlier), waiter(&unfair(&client))].map(async |acquire| {
            let lease = acquire.await.unwrap();
            lease.release().await.unwrap();
            lease.token()
        });
        let (released, tokens) = tokio::join!(biased; first.release(), join_all(callers));
        released.unwrap();
        assert!(tokens.is_sorted(), "{tokens:?}");
    }
}

async fn g2_each_caller_of_a_lost_turn_finds_out(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let lock = unfair(&client);
    for _ in 0..10 {
        let first = lock.acquire().await.unwrap();
        let callers = [(); 5].map(|()| waiter(&lock)).map(async |acquire| {
            let lease = acquire.await.unwrap();
            let expected = (lease.owner() == first.owner()).then_some(ErrorKind::Lost);
            assert_eq!(lease.release().await.err().map(|error| error.kind()), expected);
        });
        assert!(other.force_release("a").await.unwrap());
        let (released, _) = tokio::join!(biased; first.release(), join_all(callers));
        assert_eq!(released.unwrap_err().kind(), ErrorKind::Lost);
    }
}

async fn g2_the_end_of_a_turn_causes_no_false_loss(fixture: Fixture) {
    let lock = unfair(&fixture.client().await);
    for round in 0..30 {
        let first = lock.acquire().await.unwrap();
        let next = waiter(&lock);
        let end_turn = async {
            match round % 2 {
                0 => drop(next),
                _ => next.await.unwrap().release().await.unwrap(),
            }
        };
        tokio::join!(biased; first.release(), end_turn).0.unwrap();
    }
}

async fn g6_an_earlier_caller_cannot_touch_its_successor(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let (first, next) = hand_over(&unfair(&client)).await;
    assert_eq!(next.token().get(), first.token().get() + 1);
    assert_eq!(first.ended().await, LeaseEnd::Released);
    first.release().await.unwrap();
    assert_eq!(first.renew().await.unwrap_err().kind(), ErrorKind::Lost);
    drop(first);
    expect_soon("the background work", client.settled()).await;
    assert!(is_taken(unfair(&other).try_acquire().await));
    next.renew().await.unwrap();
    client.force_close().await;
    assert!(!next.is_held(), "the client still knew the successor");
}

async fn g6_concurrent_releases_spare_the_successor(fixture: Fixture) {
    let lock = unfair(&fixture.client().await);
    let mut lease = Arc::new(lock.acquire().await.unwrap());
    for _ in 0..100 {
        let next = waiter(&lock);
        let release = |lease: Arc<Lease>| tokio::spawn(async move { lease.release().await });
        for result in join_all([lease.clone(), lease].map(release)).await {
            result.unwrap().unwrap();
        }
        lease = Arc::new(next.await.unwrap());
        assert!(is_taken(lock.try_acquire().await));
    }
}

async fn g3_a_forced_release_ends_the_successor_and_skips_its_block(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let (first, next) = hand_over(&unfair(&client)).await;
    assert!(other.force_release("a").await.unwrap());
    let later = other.lock("a").unwrap().acquire().await.unwrap();
    assert!(later.token().get() >= first.token().get() + 16);
    assert_eq!(next.renew().await.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!((first.ended().await, next.ended().await), (LeaseEnd::Released, LeaseEnd::Lost));
}

async fn g6_the_token_of_a_successor_ends_its_turn(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    for operator in [&other, &client] {
        let (first, next) = hand_over(&unfair(&client)).await;
        for outside in [first.token().get() - 1, first.token().get() + 16] {
            assert!(!operator.force_release_lease("a", outside).await.unwrap());
        }
        next.renew().await.unwrap();
        assert!(operator.force_release_lease("a", next.token()).await.unwrap());
        let later = other.lock("a").unwrap().acquire().await.unwrap();
        assert!(!operator.force_release_lease("a", next.token()).await.unwrap());
        assert_eq!(next.renew().await.unwrap_err().kind(), ErrorKind::Lost);
        later.release().await.unwrap();
    }
}

async fn g5_a_lone_caller_waits_for_two_turns_of_a_crowd_at_most_slow(fixture: Fixture) {
    if !fixture.orders_clients() {
        return;
    }
    let (client, other) = (fixture.client().await, fixture.client().await);
    let lock = unfair(&client);
    let first = lock.acquire().await.unwrap();
    let grants = Arc::new(Mutex::new(BTreeSet::from([first.owner()])));
    let caller = |_| {
        let (acquire, grants) = (waiter(&lock), grants.clone());
        tokio::spawn(async move {
            let Ok(lease) = acquire.await else { return };
            grants.lock().await.insert(lease.owner());
        })
    };
    let _crowd: Vec<_> = (0..5_000).map(caller).collect();
    // In the worst case, the crowd holds the lock and is also first in the queue.
    wait_until("the crowd's entry", || async {
        !other.inspect("a").await.unwrap().queue.is_empty()
    })
    .await;
    let lone = spawn_waiter(&other, &other.lock("a").unwrap()).await;
    first.release().await.unwrap();
    let _lease = expect_soon("the lock", lone).await.unwrap();
    assert!(grants.lock().await.len() <= 2);
    client.close().await;
}

async fn g4_a_successor_that_is_never_polled_blocks_no_other(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let first = unfair(&client).acquire().await.unwrap();
    let mut silent = waiter(&unfair(&client));
    first.release().await.unwrap();
    let later = unfair(&other).acquire_timeout(HANG_TIMEOUT).await.unwrap();
    assert!(silent.as_mut().now_or_never().is_none());
    later.release().await.unwrap();
    assert!(expect_soon("the lock", silent).await.unwrap().token() > later.token());
}

async fn g2_a_successor_is_renewed_until_its_own_max_hold_slow(fixture: Fixture) {
    let options = LockOptions::new().ttl(ms(4_000)).max_hold(ms(6_000));
    let lock = fixture.client().await.lock_with("a", options).unwrap();
    let start = Instant::now();
    let (_first, next) = hand_over(&lock).await;
    expect_soon("the loss", next.lost()).await;
    assert!(start.elapsed() >= ms(6_000));
}

async fn g12_a_successor_travels_and_the_other_callers_wait(fixture: Fixture) {
    let (client, worker) = (fixture.client().await, fixture.client().await);
    let (_first, second) = hand_over(&unfair(&client)).await;
    let mut third = waiter(&unfair(&client));
    let text = match second.detach().await {
        Err(error) if error.kind() == ErrorKind::Unsupported => return,
        result => result.unwrap(),
    };
    second.release().await.unwrap();
    assert!(third.as_mut().now_or_never().is_none());
    let third = tokio::spawn(third);
    let resumed = worker.resume(&text).await.unwrap();
    resumed.release().await.unwrap();
    let third = expect_soon("the lock", third).await.unwrap().unwrap();
    assert!(second.token() < resumed.token() && resumed.token() < third.token());
}
