//! Tests the errors, statistics and lists of a lock.

use std::time::{Duration, Instant};

use fencelock::{Client, Error, ErrorKind, LockOptions, Stats};

use crate::common::{
    Fixture, expect_soon, is_taken, lock, ms, on_each_backend, spawn_waiter, wait_until,
};

on_each_backend!(
    #[ignore = "slow: make test-core"]
    a_timeout_names_the_holder_and_the_queue_position_slow,
    a_single_attempt_names_the_holder,
    the_test_lock_of_guarantees_is_released_and_not_counted,
    a_wait_that_a_close_ends_counts_as_cancelled,
    the_age_of_a_lease_begins_at_its_grant_and_survives_a_renewal,
    #[ignore = "slow: make test-core"]
    stats_count_waits_and_leases_slow,
);

/// Returns a timeout error that names the holder.
///
/// It may take several attempts: a slow machine may not reply in the moment after a time limit.
async fn timeout_error_with_holder(client: &Client, limit: Duration) -> Error {
    let waiting = lock(client, "a", ms(30_000));
    let waiting = tokio::spawn(async move {
        loop {
            let error = waiting.acquire_timeout(limit).await.unwrap_err();
            if error.holder().is_some() {
                return error;
            }
        }
    });
    expect_soon("an error that names the holder", waiting).await.unwrap()
}

async fn a_timeout_names_the_holder_and_the_queue_position_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let holder = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let others = [
        spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await,
        spawn_waiter(&client, &lock(&client, "a", ms(30_000))).await,
    ];
    let error = timeout_error_with_holder(&client, ms(500)).await;
    assert_eq!(error.kind(), ErrorKind::Timeout);
    let found = error.holder().unwrap();
    assert_eq!((&found.owner, found.token), (&holder.owner(), Some(holder.token())));
    assert_eq!(error.ahead(), Some(2));
    let text = error.to_string();
    let process = format!("(rust, pid {})", std::process::id());
    assert!(text.starts_with("lock \"a\": not acquired within 500 ms; held by "), "{text}");
    assert!(text.contains(&process) && text.ends_with(", 2 ahead of you"), "{text}");
    others.iter().for_each(|other| other.abort());
}

async fn a_single_attempt_names_the_holder(fixture: Fixture) {
    let client = fixture.client().await;
    // A slow server may not name the holder in time. The next attempt then needs another lock, or it
    // would share the late inspection, and could count the ZooKeeper node of the earlier attempt.
    let attempts = async {
        let mut name = String::new();
        loop {
            name.push('a');
            let options = LockOptions::new().metadata("nightly report");
            let holder = client.lock_with(&name, options).unwrap().acquire().await.unwrap();
            let error = lock(&client, &name, ms(30_000)).acquire_timeout(ms(0)).await.unwrap_err();
            if error.holder().is_some() {
                return (name, holder, error);
            }
        }
    };
    let (name, holder, error) = expect_soon("an error that names the holder", attempts).await;
    assert_eq!(error.holder().unwrap().owner, holder.owner());
    assert_eq!(error.ahead(), Some(0));
    let start = format!("lock {name:?}: not free; held by \"nightly report\"");
    assert!(error.to_string().starts_with(&start), "{error}");
}

async fn the_test_lock_of_guarantees_is_released_and_not_counted(fixture: Fixture) {
    let client = fixture.client().await;
    let found = client.guarantees().await.unwrap();
    assert!(!found.iter().any(|one| one.text.contains("fencelock-doctor")), "{found:?}");
    assert!(client.stats().is_empty());
    wait_until("the release", || async { client.list().await.unwrap().is_empty() }).await;
}

fn group_stats(client: &Client, group: &str) -> Stats {
    client.stats().into_iter().find(|stats| stats.group == group).unwrap()
}

fn wait_count(stats: &Stats, outcome: &str) -> u64 {
    stats.wait_time[outcome].count()
}

async fn a_wait_that_a_close_ends_counts_as_cancelled(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let held = lock(&other, "orders/42", ms(30_000)).acquire().await.unwrap();
    let orders = lock(&client, "orders/42", ms(30_000));
    let close = async {
        wait_until("the wait", || async { client.stats().iter().any(|it| it.waiting == 1) }).await;
        client.close().await;
    };
    let (result, ()) = tokio::join!(orders.acquire(), close);
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Closed);
    let stats = group_stats(&client, "orders");
    assert_eq!((wait_count(&stats, "cancelled"), wait_count(&stats, "unavailable")), (1, 0));
    held.release().await.unwrap();
}

async fn the_age_of_a_lease_begins_at_its_grant_and_survives_a_renewal(fixture: Fixture) {
    let client = fixture.client().await;
    let age = || group_stats(&client, "orders").oldest_lease_age;
    let orders = lock(&client, "orders/42", ms(30_000));
    let first = orders.acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &orders).await;
    wait_until("a rising age", || async { age() >= ms(100) }).await;
    first.renew().await.unwrap();
    assert!(age() >= ms(100));
    let handover = Instant::now();
    first.release().await.unwrap();
    let second = expect_soon("the next lease", waiting).await.unwrap();
    assert!(age() <= handover.elapsed() + ms(1));
    second.release().await.unwrap();
    assert_eq!(age(), Duration::ZERO);
}

async fn stats_count_waits_and_leases_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let orders = lock(&client, "orders/42", ms(30_000));
    let first = orders.acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "orders/42", ms(30_000))).await;
    assert!(is_taken(lock(&client, "orders/42", ms(30_000)).try_acquire().await));
    orders.acquire_timeout(ms(20)).await.unwrap_err();
    let stats = group_stats(&client, "orders");
    assert_eq!((wait_count(&stats, "acquired"), wait_count(&stats, "timeout")), (1, 2));
    assert_eq!((stats.held, stats.waiting, stats.use_time.count()), (1, 1, 0));
    waiting.abort();
    wait_until("the end of a cancelled wait", || async {
        wait_count(&group_stats(&client, "orders"), "cancelled") == 1
    })
    .await;
    tokio::time::sleep(ms(20)).await;
    first.release().await.unwrap();
    let stats = group_stats(&client, "orders");
    assert_eq!((wait_count(&stats, "acquired"), stats.held, stats.waiting), (1, 0, 0));
    assert_eq!(stats.use_time.count(), 1);
    assert!(stats.use_time.sum() >= ms(20), "{stats:?}");
    let mine = LockOptions::new().group("mine").ttl(ms(200)).renew(false);
    let short = client.lock_with("a", mine).unwrap().acquire().await.unwrap();
    expect_soon("the end of a fixed lease", short.lost()).await;
    let stats = group_stats(&client, "mine");
    assert_eq!((stats.held, stats.expired, stats.revoked), (0, 1, 0));
    let ended = lock(&client, "a", ms(6_000)).acquire().await.unwrap();
    assert!(fixture.client().await.force_release("a").await.unwrap());
    expect_soon("the loss after a forced release", ended.lost()).await;
    assert_eq!((group_stats(&client, "").revoked, group_stats(&client, "").held), (1, 0));
}
