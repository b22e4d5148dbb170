//! G7: an acquire that is cancelled, times out or loses its reply leaves nothing behind.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fencelock::LockState;

use crate::common::{
    Fixture, expect_soon, lock, ms, on_each_backend, spawn_waiter, unless_simulated, wait_until,
};

on_each_backend!(
    g7_a_cancelled_waiter_is_withdrawn_at_once,
    g7_an_interrupted_waiter_has_withdrawn_when_the_call_returns,
    #[ignore = "slow: make test-core"]
    g7_a_timed_out_waiter_is_withdrawn_slow,
    g7_a_dropped_lease_is_released,
    g7_a_cancelled_release_continues_and_a_second_one_succeeds,
    #[ignore = "slow: make test-core"]
    g7_a_forced_close_releases_many_leases_and_hands_over_those_with_waiters_slow,
    #[ignore = "slow: make test-core"]
    g7_a_cancelled_close_continues_and_a_second_one_waits_for_it_slow,
    #[ignore = "slow: make test-core"]
    g7_a_blocking_lease_that_is_dropped_last_is_released_slow,
);
unless_simulated!(
    #[ignore = "slow: make test-core"]
    g7_300_acquires_cancelled_at_random_moments_leave_nothing_slow,
);

fn random_micros(bound: u64) -> Duration {
    static SEED: AtomicU64 = AtomicU64::new(0x9e37_79b9_7f4a_7c15);
    let mut x = SEED.load(Ordering::Relaxed);
    x ^= x << 13;
    x ^= x >> 7;
    x ^= x << 17;
    SEED.store(x, Ordering::Relaxed);
    Duration::from_micros(x % bound)
}

async fn free_and_unqueued(client: &fencelock::Client, name: &str) -> bool {
    let info = client.inspect(name).await.unwrap();
    info.state == LockState::Free && info.queue.is_empty()
}

async fn g7_300_acquires_cancelled_at_random_moments_leave_nothing_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let contended = lock(&client, "contended", ms(30_000));
    let free = lock(&client, "free", ms(30_000));
    let mut holder = contended.acquire().await.unwrap();
    let mut obtained = 0;
    for round in 0..300 {
        let lock = if round % 2 == 0 { &contended } else { &free };
        let lease = tokio::time::timeout(random_micros(1_500), lock.acquire()).await;
        obtained += u32::from(lease.is_ok());
        drop(lease);
        if round % 30 == 0 {
            // At this moment, some of the cancelled waiters are getting the lock.
            holder.release().await.unwrap();
            holder =
                expect_soon("the lock among cancelled waiters", contended.acquire()).await.unwrap();
        }
    }
    assert!(obtained < 300, "nothing was cancelled");
    holder.release().await.unwrap();
    wait_until("nothing left of the contended name", || free_and_unqueued(&client, "contended"))
        .await;
    wait_until("nothing left of the free name", || free_and_unqueued(&client, "free")).await;
    // Another client gets the lock at once.
    for name in ["contended", "free"] {
        assert!(fixture.lock(name, ms(30_000)).await.try_acquire().await.unwrap().is_held());
    }
}

async fn g7_a_cancelled_waiter_is_withdrawn_at_once(fixture: Fixture) {
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let cancelled = spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await;
    let behind = spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await;
    cancelled.abort();
    wait_until("the withdrawal", || async { client.inspect("a").await.unwrap().queue.len() == 1 })
        .await;
    holder.release().await.unwrap();
    expect_soon("the handover", behind).await.unwrap().release().await.unwrap();
}

async fn g7_an_interrupted_waiter_has_withdrawn_when_the_call_returns(fixture: Fixture) {
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let waiting = lock(&client, "a", ms(30_000));
    let (interrupt, interrupted) = tokio::sync::oneshot::channel::<()>();
    let task = tokio::spawn(async move {
        waiting
            .acquire_unless(
                fencelock::CallTimeout::NotGiven,
                async move { drop(interrupted.await) },
            )
            .await
    });
    wait_until("the waiter", || async { client.inspect("a").await.unwrap().queue.len() == 1 })
        .await;
    interrupt.send(()).unwrap();
    let error = expect_soon("the end of the call", task).await.unwrap().unwrap_err();
    assert_eq!(error.kind().code(), "CANCELLED");
    wait_until("an empty queue", || async { client.inspect("a").await.unwrap().queue.is_empty() })
        .await;
    holder.release().await.unwrap();
}

async fn g7_a_timed_out_waiter_is_withdrawn_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let start = Instant::now();
    let error = lock(&client, "a", ms(30_000)).acquire_timeout(ms(100)).await.unwrap_err();
    let waited = start.elapsed();
    assert_eq!(error.kind().code(), "TIMEOUT");
    assert!(error.to_string().contains("\"a\""), "{error}");
    assert!(waited >= ms(100) && waited < ms(5_000), "{waited:?}");
    wait_until("an empty queue", || async { client.inspect("a").await.unwrap().queue.is_empty() })
        .await;
    holder.release().await.unwrap();
}

async fn g7_a_dropped_lease_is_released(fixture: Fixture) {
    let client = fixture.client().await;
    drop(lock(&client, "a", ms(30_000)).acquire().await.unwrap());
    wait_until("the release", || free_and_unqueued(&client, "a")).await;
}

async fn g7_a_cancelled_release_continues_and_a_second_one_succeeds(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    {
        // The release is polled once, so its request is sent. Then it is dropped.
        let release = lease.release();
        tokio::pin!(release);
        let _ = futures_util::poll!(release.as_mut());
    }
    assert!(!lease.is_held());
    wait_until("the release", || free_and_unqueued(&client, "a")).await;
    lease.release().await.unwrap();
}

async fn g7_a_forced_close_releases_many_leases_and_hands_over_those_with_waiters_slow(
    fixture: Fixture,
) {
    for has_waiter in [false, true] {
        let (client, other) = (fixture.client().await, fixture.client().await);
        let mut leases = Vec::new();
        for name in 0..8 {
            leases.push(lock(&client, &name.to_string(), ms(30_000)).acquire().await.unwrap());
        }
        let next = lock(&other, "0", ms(30_000));
        let next = async move { next.acquire().await.unwrap().release().await.unwrap() };
        let waiter = has_waiter.then(|| tokio::spawn(next));
        let queue = async || other.inspect("0").await.unwrap().queue.len();
        wait_until("the waiter", || async { queue().await == usize::from(has_waiter) }).await;
        let start = Instant::now();
        client.force_close().await;
        assert!(leases.iter().all(|lease| lease.is_lost()));
        if let Some(waiter) = waiter {
            expect_soon("the handover", waiter).await.unwrap();
        }
        for name in (0..8).map(|name| name.to_string()) {
            wait_until("the release", || free_and_unqueued(&other, &name)).await;
        }
        assert!(start.elapsed() < ms(15_000), "the leases expired instead");
    }
}

async fn g7_a_cancelled_close_continues_and_a_second_one_waits_for_it_slow(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let held = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    {
        let closing = client.force_close();
        tokio::pin!(closing);
        let _ = futures_util::poll!(closing.as_mut());
    }
    client.close().await;
    assert!(free_and_unqueued(&other, "a").await);
    assert!(!held.is_held());
}

async fn g7_a_blocking_lease_that_is_dropped_last_is_released_slow(fixture: Fixture) {
    let url = fixture.url.clone();
    let blocking = std::thread::spawn(move || {
        for round in 0..5 {
            let client = fencelock::blocking::Client::connect(&url).unwrap();
            let lease = client.lock(&format!("a{round}")).unwrap().acquire().unwrap();
            drop(client);
            drop(lease);
        }
    });
    tokio::task::spawn_blocking(|| blocking.join().unwrap()).await.unwrap();
    let client = fixture.client().await;
    for round in 0..5 {
        assert!(free_and_unqueued(&client, &format!("a{round}")).await, "round {round}");
    }
}
