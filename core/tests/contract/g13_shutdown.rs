//! G13: closing a client never takes a lock from running work, unless the user forces it. The
//! conformance cases have the basic rules.

use std::future::pending;

use fencelock::{Error, ErrorKind, LockOptions, LockState};

use crate::common::{Fixture, expect_soon, lock, ms, on_each_backend, spawn_waiter, wait_until};

on_each_backend!(
    g13_a_block_runs_to_its_end_after_a_close,
    g13_a_forced_close_cancels_a_block,
    g13_a_close_rolls_back_an_acquire_of_several_names,
    g13_the_last_lease_is_released_although_it_is_only_dropped,
    #[ignore = "slow: make test-core"]
    g13_a_lease_that_reaches_max_hold_after_a_close_frees_its_lock_slow,
);

async fn g13_a_block_runs_to_its_end_after_a_close(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let (ours, theirs) = (client.lock_all(["a", "b"]).unwrap(), other.lock("b").unwrap());
    let block = ours.with(async |lease| {
        let rival = spawn_waiter(&other, &theirs).await;
        client.close().await;
        lease.renew().await?;
        assert_eq!(other.inspect("b").await?.queue.len(), 1);
        assert!(!rival.is_finished());
        Ok::<_, Error>(rival)
    });
    // A lease that wasn't released would expire only after 30 s.
    let rival = tokio::time::timeout(ms(25_000), block.await.unwrap()).await;
    rival.unwrap().unwrap().release().await.unwrap();
}

async fn g13_a_forced_close_cancels_a_block(fixture: Fixture) {
    let client = fixture.client().await;
    let lock = client.lock("a").unwrap();
    let block = lock.with(async |_| {
        client.force_close().await;
        pending::<Result<(), Error>>().await
    });
    assert_eq!(expect_soon("the loss", block).await.unwrap_err().kind(), ErrorKind::Lost);
}

async fn g13_a_close_rolls_back_an_acquire_of_several_names(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let _second = other.lock("b").unwrap().acquire().await.unwrap();
    let both = client.lock_all(["a", "b"]).unwrap();
    let waiting = tokio::spawn(async move { both.acquire().await });
    wait_until("the waiter", || async { !other.inspect("b").await.unwrap().queue.is_empty() })
        .await;
    client.close().await;
    assert_eq!(waiting.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    let _first = other.lock("a").unwrap().acquire_timeout(ms(25_000)).await.unwrap();
}

async fn g13_the_last_lease_is_released_although_it_is_only_dropped(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let first = client.lock("a").unwrap().acquire().await.unwrap();
    let last = client.lock("b").unwrap().acquire().await.unwrap();
    client.close().await;
    drop(client);
    first.release().await.unwrap();
    last.renew().await.unwrap();
    drop(last);
    let _next = other.lock("b").unwrap().acquire_timeout(ms(25_000)).await.unwrap();
    assert_eq!(other.inspect("a").await.unwrap().state, LockState::Free);
}

async fn g13_a_lease_that_reaches_max_hold_after_a_close_frees_its_lock_slow(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let options = LockOptions::new().ttl(ms(6_000)).max_hold(ms(6_500));
    let lease = client.lock_with("a", options).unwrap().acquire().await.unwrap();
    client.close().await;
    expect_soon("the loss", lease.lost()).await;
    let _next = lock(&other, "a", ms(30_000)).acquire_timeout(ms(1_000)).await.unwrap();
}
