//! A crowd on one name: only a few of a client's waiters reach the backend.

use std::time::Instant;

use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::common::{
    Fixture, expect_soon, fair_lock, lock, ms, on_each_backend, spawn_waiter, unless_taken,
    wait_until,
};

on_each_backend!(
    g7_a_fair_crowd_has_two_entries_on_the_backend_and_leaves_nothing,
    g5_one_of_a_crowd_of_tries_wins,
    readers_and_permits_fill_the_lock,
    a_timeout_counts_the_local_waiters_ahead,
    g7_close_ends_local_waits,
    a_crowd_on_many_names_is_served,
    #[ignore = "slow: make test-core"]
    g5_a_crowd_is_served_in_the_order_of_its_calls_slow,
    #[ignore = "slow: make test-core"]
    g5_a_lone_caller_gets_its_turn_next_to_a_fair_crowd_slow,
    #[ignore = "slow: make test-core"]
    g5_each_of_many_clients_gets_its_turns_slow,
    #[ignore = "slow: make test-core"]
    a_backlog_of_first_requests_holds_up_no_release_slow,
    #[ignore = "slow: make test-core"]
    g5_the_readers_of_a_client_enter_before_a_later_writer_slow,
    #[ignore = "slow: make test-core"]
    g4_400_readers_behind_a_writer_are_all_served_slow,
    #[ignore = "slow: make test-core"]
    a_burst_of_short_calls_gets_all_free_names_slow,
    #[ignore = "slow: make test-core"]
    g4_waiters_that_are_never_polled_block_no_other_slow,
);

/// Starts acquires in this order. Each runs in its own task.
fn crowd(lock: &Lock, size: usize) -> Vec<JoinHandle<fencelock::Result<Lease>>> {
    let start = |_| {
        let lock = lock.clone();
        let mut acquire = Box::pin(async move { lock.acquire().await });
        match acquire.as_mut().now_or_never() {
            Some(result) => tokio::spawn(async { result }),
            None => tokio::spawn(acquire),
        }
    };
    (0..size).map(start).collect()
}

async fn await_waiters(client: &Client, name: &str, count: usize) {
    wait_until("the waiters", || async {
        client.inspect(name).await.unwrap().queue.len() == count
    })
    .await;
}

/// Releases each lease at once, and returns the tokens in the order of the calls.
async fn serve(crowd: Vec<JoinHandle<fencelock::Result<Lease>>>) -> Vec<u64> {
    let turn = async |task: JoinHandle<fencelock::Result<Lease>>| {
        let lease = task.await.unwrap().unwrap();
        lease.release().await.unwrap();
        lease.token().get()
    };
    expect_soon("all turns", join_all(crowd.into_iter().map(turn))).await
}

async fn g7_a_fair_crowd_has_two_entries_on_the_backend_and_leaves_nothing(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let holder = lock(&other, "a", ms(30_000)).acquire().await.unwrap();
    let crowd = crowd(&fair_lock(&client, "a"), 2_000);
    await_waiters(&client, "a", 2_000).await;
    await_waiters(&other, "a", 2).await;
    wait_until("the list", || async { client.list().await.unwrap()[0].queue.len() == 2_000 }).await;
    assert_eq!(client.stats()[0].waiting, 2_000);
    crowd.iter().for_each(JoinHandle::abort);
    expect_soon("the withdrawals", client.settled()).await;
    assert!(client.inspect("a").await.unwrap().queue.is_empty());
    holder.release().await.unwrap();
    let _lease = expect_soon("the lock", client.lock("a").unwrap().acquire()).await.unwrap();
}

async fn g5_a_crowd_is_served_in_the_order_of_its_calls_slow(fixture: Fixture) {
    let lock = fixture.lock("a", ms(30_000)).await;
    let turn = async |task| (serve(vec![task]).await[0], Instant::now());
    wait_until("a round in order", || async {
        let start = Instant::now();
        let (tokens, mut releases): (Vec<_>, Vec<_>) =
            join_all(crowd(&lock, 50).into_iter().map(turn)).await.into_iter().unzip();
        releases.push(start);
        releases.sort();
        // A stall can make a waiter miss its claim window, which begins during the release before.
        let has_stalled = releases.windows(3).any(|it| it[2] - it[0] >= ms(1_000));
        assert!(tokens.is_sorted() || has_stalled, "{tokens:?}");
        tokens.is_sorted()
    })
    .await;
}

async fn g5_a_lone_caller_gets_its_turn_next_to_a_fair_crowd_slow(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let holder = lock(&other, "a", ms(30_000)).acquire().await.unwrap();
    let mut crowd = crowd(&fair_lock(&client, "a"), 5_000);
    await_waiters(&other, "a", 2).await;
    let lone = spawn_waiter(&other, &fair_lock(&other, "a")).await;
    holder.release().await.unwrap();
    if !fixture.orders_clients() {
        return tokio::select! {
            _ = serve(crowd.drain(..1_000).collect()) => panic!("the crowd starves the lone caller"),
            _lease = lone => client.close().await,
        };
    }
    serve(crowd.drain(..2).collect()).await;
    let _lease = expect_soon("the third turn", lone).await.unwrap();
    client.close().await;
}

async fn g5_each_of_many_clients_gets_its_turns_slow(fixture: Fixture) {
    let mut locks = Vec::new();
    for _ in 0..16 {
        locks.push(fixture.lock("a", ms(30_000)).await);
    }
    serve(locks.iter().flat_map(|lock| crowd(lock, 3)).collect()).await;
}

async fn a_backlog_of_first_requests_holds_up_no_release_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = lock(&client, "held", ms(30_000)).acquire().await.unwrap();
    // These calls never read their replies, so they keep their slots for a while.
    let locks = Vec::from_iter((0..60).map(|n| lock(&client, &format!("a{n}"), ms(30_000))));
    let mut backlog = Vec::from_iter(locks.iter().map(|lock| Box::pin(lock.acquire())));
    backlog.retain_mut(|acquire| acquire.now_or_never().is_none());
    let other = lock(&client, "b", ms(30_000));
    lease.renew().await.unwrap();
    lease.release().await.unwrap();
    other.try_acquire().await.unwrap().release().await.unwrap();
    let _lease = expect_soon("a slot", other.acquire()).await.unwrap();
}

async fn a_crowd_on_many_names_is_served(fixture: Fixture) {
    let client = fixture.client().await;
    let start = |number| crowd(&lock(&client, &format!("a{number}"), ms(30_000)), 1);
    serve((0..100).flat_map(start).collect()).await;
}

async fn g5_one_of_a_crowd_of_tries_wins(fixture: Fixture) {
    let lock = fixture.lock("a", ms(30_000)).await;
    let tries =
        || join_all((0..2_000).map(|_| async { unless_taken(lock.try_acquire().await).unwrap() }));
    let leases = Vec::from_iter(expect_soon("the tries", tries()).await.into_iter().flatten());
    assert_eq!(leases.len(), 1);
    assert!(expect_soon("more tries", tries()).await.iter().all(Option::is_none));
}

async fn readers_and_permits_fill_the_lock(fixture: Fixture) {
    let client = fixture.client().await;
    for (options, callers, holders) in
        [(LockOptions::new().shared(), 30, 30), (LockOptions::new().limit(20), 40, 20)]
    {
        let name = format!("a{holders}");
        let Ok(lock) = client.lock_with(&name, options) else {
            return assert!(fixture.url.starts_with("redis-quorum:"));
        };
        let writer = client.lock(&name).unwrap().acquire().await.unwrap();
        let crowd = crowd(&lock, callers);
        await_waiters(&client, &name, callers).await;
        writer.release().await.unwrap();
        let granted = || crowd.iter().filter(|task| task.is_finished()).count();
        wait_until("all holders at once", || async { granted() == holders }).await;
        await_waiters(&client, &name, callers - holders).await;
        serve(crowd).await;
    }
}

async fn a_timeout_counts_the_local_waiters_ahead(fixture: Fixture) {
    let client = fixture.client().await;
    let lock = lock(&client, "a", ms(30_000));
    let holder = fixture.lock("a", ms(30_000)).await.acquire().await.unwrap();
    let mut crowd = crowd(&lock, 100);
    await_waiters(&client, "a", 100).await;
    for timeout in [ms(0), ms(20)] {
        // A slow machine may not reply in the moment after a timeout. A quorum may reply before its
        // last server has the newest waiter.
        wait_until("the holder and 100 ahead", || async {
            let error = lock.acquire_timeout(timeout).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Timeout);
            let found = error.holder().map(|found| found.owner.clone());
            (found, error.ahead()) == (Some(holder.owner()), Some(100))
        })
        .await;
    }
    holder.release().await.unwrap();
    let holder = expect_soon("the handover", crowd.remove(0)).await.unwrap().unwrap();
    wait_until("an error that names the next holder", || async {
        let error = lock.acquire_timeout(ms(20)).await.unwrap_err();
        error.holder().is_some_and(|found| found.owner == holder.owner())
    })
    .await;
    client.close().await;
}

async fn g7_close_ends_local_waits(fixture: Fixture) {
    let client = fixture.client().await;
    let _holder = fixture.lock("a", ms(30_000)).await.acquire().await.unwrap();
    let crowd = crowd(&lock(&client, "a", ms(30_000)), 100);
    client.close().await;
    for result in expect_soon("the end of all waits", join_all(crowd)).await {
        assert_eq!(result.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    }
}

async fn g5_the_readers_of_a_client_enter_before_a_later_writer_slow(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    // On a busy machine, a reader can miss its claim window, and then rightly queues again behind
    // the writer. Such a round shows nothing, so the next name gets another.
    for name in ["a", "b", "c", "d", "e"] {
        let Ok(shared) = client.lock_with(name, LockOptions::new().shared()) else {
            return assert!(fixture.url.starts_with("redis-quorum:"));
        };
        // In a turn, the holder would pass the lock straight to the writer, which shares its client.
        let exclusive = fair_lock(&other, name);
        let holder = exclusive.acquire().await.unwrap();
        let mut readers = crowd(&shared, 100);
        await_waiters(&other, name, 100).await;
        let writer = spawn_waiter(&other, &exclusive).await;
        let queue = async || other.inspect(name).await.unwrap().queue;
        let last = queue().await.pop().unwrap().owner;
        let released = Instant::now();
        holder.release().await.unwrap();
        let overtaken = wait_until("all readers at once", || async {
            // Frequent inspections would slow the claims down.
            tokio::time::sleep(ms(200)).await;
            writer.is_finished() || queue().await.pop().is_some_and(|waiter| waiter.owner != last)
        });
        let leases = tokio::select! {
            leases = join_all(&mut readers) => leases,
            () = overtaken => {
                assert!(released.elapsed() >= ms(1_000), "overtaken within the claim window");
                readers.iter().for_each(JoinHandle::abort);
                writer.abort();
                continue;
            }
        };
        assert!(leases.iter().all(|lease| matches!(lease, Ok(Ok(_)))) && !writer.is_finished());
        drop(leases);
        let _lease = expect_soon("the writer", writer).await.unwrap();
        return;
    }
    panic!("the writer overtook a reader in each round");
}

async fn g4_400_readers_behind_a_writer_are_all_served_slow(fixture: Fixture) {
    let (client, other) = (fixture.client().await, fixture.client().await);
    let Ok(shared) = client.lock_with("a", LockOptions::new().shared()) else {
        return assert!(fixture.url.starts_with("redis-quorum:"));
    };
    let holder = lock(&other, "a", ms(30_000)).acquire().await.unwrap();
    let readers = crowd(&shared, 400).into_iter().map(async |reader| {
        reader.await.unwrap().unwrap().release().await.unwrap();
    });
    wait_until("100 readers", || async { other.inspect("a").await.unwrap().queue.len() >= 100 })
        .await;
    holder.release().await.unwrap();
    expect_soon("all readers", join_all(readers)).await;
}

async fn a_burst_of_short_calls_gets_all_free_names_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let call = async |number: u64| {
        let lock = lock(&client, &format!("a{number}"), ms(30_000));
        // A try has 30 s to get room, but an acquire needs a timeout that covers the burst.
        let timeout = ms(number % 2 * 30_000);
        lock.acquire_timeout(timeout).await.unwrap().release().await.unwrap();
    };
    expect_soon("all calls", join_all((0..fixture.max_parallel_holders * 15).map(call))).await;
}

async fn g4_waiters_that_are_never_polled_block_no_other_slow(fixture: Fixture) {
    let lock = fixture.lock("a", ms(6_000)).await;
    let holder = lock.acquire().await.unwrap();
    // Only the local waiters stop. The backend's rules for silent waiters have their own tests.
    let ahead = crowd(&lock, 2);
    let mut forgotten = Vec::from_iter((0..500).map(|_| Box::pin(lock.acquire())));
    assert!(forgotten.iter_mut().all(|acquire| acquire.now_or_never().is_none()));
    let behind = crowd(&lock, 1);
    holder.release().await.unwrap();
    serve(ahead.into_iter().chain(behind).collect()).await;
}

#[cfg(feature = "memory")]
#[tokio::test]
async fn the_future_of_a_local_waiter_is_small() {
    let lock = Fixture::memory().lock("a", ms(30_000)).await;
    // The entry in the local queue and its channel need about 400 bytes more.
    let size = size_of_val(&lock.acquire());
    assert!(size <= 1_600, "{size} bytes");
}
