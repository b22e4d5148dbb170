//! A program may block or end its own runtime. That costs no lease and delays no handover.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use fencelock::{Client, Lease};
use tokio::runtime::{Builder, Runtime};

use crate::common::{
    Fixture, OtherProcess, between_processes, expect_soon, lock, ms, on_each_backend, spawn_waiter,
};

const TTL: Duration = ms(3_000);
const LONG_TTL: Duration = ms(30_000);

on_each_backend!(
    #[ignore = "slow: make test-core"]
    g2_a_lease_survives_a_task_that_blocks_its_thread_slow,
    #[ignore = "slow: make test-core"]
    g2_a_client_outlives_the_runtime_it_was_connected_on_slow,
    #[ignore = "slow: make test-core"]
    g4_an_idle_runtime_delays_no_handover_slow,
    #[ignore = "slow: make test-core"]
    g4_timeouts_work_on_a_runtime_without_timers_slow,
    #[ignore = "slow: make test-core"]
    g7_a_lease_dropped_before_a_long_computation_is_free_at_once_slow,
);
between_processes!(
    #[ignore = "slow: make test-core"]
    g7_a_lease_dropped_as_the_process_exits_is_free_at_once_slow,
);

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Callers may have small stacks, and in a debug build each call copies the future.
#[tokio::test]
async fn public_futures_are_small() {
    assert!(size_of_val(&Client::connect("memory:")) < 8192);
    let client = Client::connect("memory:").await.unwrap();
    let lock = client.lock("a").unwrap();
    assert!(size_of_val(&lock.acquire()) < 8192);
}

/// Runs `work` on a thread outside the test's runtime.
async fn on_other_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap()
}

/// Returns how long another client waits for the lock.
async fn time_until_free(fixture: &Fixture, name: &str) -> Duration {
    let lock = fixture.lock(name, LONG_TTL).await;
    let start = Instant::now();
    expect_soon("the free lock", lock.acquire()).await.unwrap().release().await.unwrap();
    start.elapsed()
}

async fn g2_a_lease_survives_a_task_that_blocks_its_thread_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let of_another_task = lock(&client, "other", TTL).acquire().await.unwrap();
    let lock = lock(&client, "a", TTL);
    let blocking = tokio::spawn(async move {
        let lease = lock.acquire().await.unwrap();
        std::thread::sleep(TTL * 8 / 5);
        lease.is_held()
    });
    assert!(blocking.await.unwrap());
    assert!(of_another_task.is_held());
}

async fn g2_a_client_outlives_the_runtime_it_was_connected_on_slow(fixture: Fixture) {
    let url = fixture.url.clone();
    let held = on_other_thread(move || {
        let client = runtime().block_on(Client::connect(&url)).unwrap();
        let lease = runtime().block_on(lock(&client, "a", TTL).acquire()).unwrap();
        std::thread::sleep(TTL * 8 / 5);
        // The lease is dropped outside any runtime.
        lease.is_held()
    });
    assert!(held.await);
    let waited = time_until_free(&fixture, "a").await;
    assert!(waited < TTL / 2, "{waited:?}");
}

/// The wake-ups of a client must not depend on the runtime of the first caller that had to wait.
async fn g4_an_idle_runtime_delays_no_handover_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let elsewhere = lock(&fixture.client().await, "x", LONG_TTL).acquire().await.unwrap();
    let first = lock(&client, "x", LONG_TTL);
    let idle = on_other_thread(move || {
        let idle = runtime();
        let error = idle.block_on(first.acquire_timeout(ms(200))).unwrap_err();
        assert_eq!(error.kind().code(), "TIMEOUT");
        idle
    });
    let idle = idle.await;
    let mut delays = Vec::new();
    for _ in 0..5 {
        let holder = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
        let waiting = spawn_waiter(&client, &lock(&client, "a", LONG_TTL)).await;
        let start = Instant::now();
        holder.release().await.unwrap();
        expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
        delays.push(start.elapsed());
    }
    delays.sort();
    assert!(delays[2] < ms(500), "{delays:?}");
    elsewhere.release().await.unwrap();
    idle.shutdown_background();
}

/// The caller's runtime has neither timers nor sockets, so it can only wait.
async fn g4_timeouts_work_on_a_runtime_without_timers_slow(fixture: Fixture) {
    let url = fixture.url.clone();
    on_other_thread(move || {
        Builder::new_current_thread().build().unwrap().block_on(async {
            let client = Client::connect(&url).await.unwrap();
            let lease: Lease = lock(&client, "a", TTL).acquire().await.unwrap();
            let start = Instant::now();
            let waiting = lock(&client, "a", TTL).acquire_timeout(TTL * 8 / 5).await;
            assert_eq!(waiting.unwrap_err().kind().code(), "TIMEOUT");
            assert!(start.elapsed() >= TTL * 8 / 5 && start.elapsed() < TTL * 3);
            assert!(lease.is_held());
            lease.release().await.unwrap();
        });
    })
    .await;
}

async fn g7_a_lease_dropped_before_a_long_computation_is_free_at_once_slow(fixture: Fixture) {
    let held = lock(&fixture.client().await, "a", LONG_TTL);
    let (dropped, is_dropped) = mpsc::channel();
    let (end, ended) = mpsc::channel::<()>();
    let computing = std::thread::spawn(move || {
        runtime().block_on(async move {
            drop(held.acquire().await.unwrap());
            dropped.send(()).unwrap();
            // The task computes and never yields its thread.
            ended.recv().unwrap();
        });
    });
    on_other_thread(move || is_dropped.recv().unwrap()).await;
    let waited = time_until_free(&fixture, "a").await;
    assert!(waited < ms(5_000), "{waited:?}");
    end.send(()).unwrap();
    computing.join().unwrap();
}

async fn g7_a_lease_dropped_as_the_process_exits_is_free_at_once_slow(fixture: Fixture) {
    let mut holder = OtherProcess::start(&fixture.url);
    holder.acquire("a", LONG_TTL);
    holder.drop_and_exit("a");
    let waited = time_until_free(&fixture, "a").await;
    assert!(waited < ms(5_000), "{waited:?}");
}
