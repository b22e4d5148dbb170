//! G4: no waiter waits much longer than it must.

use std::time::{Duration, Instant};

use crate::common::{
    Fixture, OtherProcess, between_processes, expect_soon, lock, ms, spawn_waiter, unless_simulated,
};

unless_simulated!(
    #[ignore = "slow: make test-core"]
    g4_a_release_wakes_the_next_waiter_before_its_next_poll_slow,
);
unless_simulated!(
    between_processes:
    #[ignore = "slow: make test-core"]
    g4_a_crashed_holder_blocks_for_its_ttl_and_a_second_at_most_slow,
);
between_processes!(
    #[ignore = "slow: make test-core"]
    g4_dead_waiters_are_skipped_slow,
);

async fn g4_a_crashed_holder_blocks_for_its_ttl_and_a_second_at_most_slow(fixture: Fixture) {
    let ttl = ms(1_000);
    let lock = fixture.lock("a", ms(30_000)).await;
    let mut holder = OtherProcess::start(&fixture.url);
    let start = Instant::now();
    holder.acquire("a", ttl);
    drop(holder);
    expect_soon("the lock after the crash", lock.acquire()).await.unwrap().release().await.unwrap();
    let blocked = start.elapsed();
    // A busy machine adds a delay.
    assert!(blocked < fixture.max_block_after_crash(ttl) + ms(2_000), "{blocked:?}");
    // With `file:`, the kernel ends the locks of a dead process at once.
    assert!(blocked > ttl * 9 / 10 || fixture.url.starts_with("file:"), "{blocked:?}");
}

async fn g4_dead_waiters_are_skipped_slow(fixture: Fixture) {
    let ttl = ms(600);
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let mut others = [(); 5].map(|()| OtherProcess::start(&fixture.url));
    others.iter_mut().for_each(|other| other.enqueue("a", ttl));
    drop(others);
    let waiting = spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await;
    tokio::time::sleep(fixture.max_block_after_crash(ttl) - ms(1_000)).await;
    let start = Instant::now();
    holder.release().await.unwrap();
    expect_soon("the lock behind five dead waiters", waiting)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
}

async fn g4_a_release_wakes_the_next_waiter_before_its_next_poll_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let mut delays = Vec::new();
    for _ in 0..10 {
        let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        let waiting = spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await;
        let start = Instant::now();
        holder.release().await.unwrap();
        expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
        delays.push(start.elapsed());
    }
    delays.sort();
    // Waiters poll only every two seconds. The median tolerates a stall of a busy machine.
    assert!(delays[5] < ms(500), "{delays:?}");
}
