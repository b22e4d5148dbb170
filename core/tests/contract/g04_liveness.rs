//! G4: no waiter waits much longer than it must.

use std::time::{Duration, Instant};

use crate::other_process::OtherProcess;
use crate::site::{Site, between_processes, lock, ms, on_each_backend, queue_up, soon};

on_each_backend!(g4_a_release_wakes_the_next_without_waiting_for_its_look_slow);
between_processes!(
    g4_a_crashed_holder_blocks_for_its_ttl_and_a_second_at_most_slow,
    g4_dead_waiters_are_passed_over_slow,
);

async fn g4_a_crashed_holder_blocks_for_its_ttl_and_a_second_at_most_slow(site: Site) {
    let ttl = ms(1_000);
    let lock = site.lock("a", ms(30_000)).await;
    let mut holder = OtherProcess::start(&site.url);
    let start = Instant::now();
    holder.acquire("a", ttl);
    drop(holder);
    soon("the lock after the crash", lock.acquire()).await.unwrap().release().await.unwrap();
    let blocked = start.elapsed();
    // A busy machine adds a delay.
    assert!(blocked < site.longest_block(ttl) + ms(2_000), "{blocked:?}");
    // With `file:`, the kernel ends the locks of a dead process at once.
    assert!(blocked > ttl * 9 / 10 || site.url.starts_with("file:"), "{blocked:?}");
}

async fn g4_dead_waiters_are_passed_over_slow(site: Site) {
    let ttl = ms(600);
    let client = site.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let mut others = OtherProcess::start(&site.url);
    for _ in 0..5 {
        others.queue_up("a", ttl);
    }
    drop(others);
    let waiting = queue_up(&client, &lock(&client, "a", ms(30_000))).await;
    tokio::time::sleep(site.longest_block(ttl) - ms(1_000)).await;
    let start = Instant::now();
    holder.release().await.unwrap();
    soon("the lock behind five dead waiters", waiting).await.unwrap().release().await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
}

async fn g4_a_release_wakes_the_next_without_waiting_for_its_look_slow(site: Site) {
    let client = site.client().await;
    let mut delays = Vec::new();
    for _ in 0..10 {
        let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
        let waiting = queue_up(&client, &lock(&client, "a", ms(30_000))).await;
        let start = Instant::now();
        holder.release().await.unwrap();
        soon("the handover", waiting).await.unwrap().release().await.unwrap();
        delays.push(start.elapsed());
    }
    delays.sort();
    // Looks come only every two seconds. One delay may be long, because a busy machine can be slow
    // once.
    assert!(delays[5] < ms(500), "{delays:?}");
}
