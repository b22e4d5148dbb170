//! G1: at most one lease of a name is held at any instant.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::common::{
    Fixture, OtherProcess, between_processes, expect_soon, is_taken, ms, on_each_backend,
    wait_until,
};

on_each_backend!(
    g1_a_counter_loses_no_update,
    #[ignore = "slow: make test-core"]
    g1_a_counter_loses_no_update_under_high_contention_slow,
    #[ignore = "slow: make test-core"]
    g1_two_tasks_on_one_lock_object_exclude_each_other_slow,
    g1_names_that_differ_in_a_byte_do_not_exclude_each_other,
);
between_processes!(
    #[ignore = "slow: make test-core"]
    g1_a_waiter_frozen_during_its_grant_never_becomes_a_second_holder_slow,
);

async fn g1_a_counter_loses_no_update_under_high_contention_slow(fixture: Fixture) {
    count_in_turns(&fixture, 4, 4, (fixture.max_parallel_holders / 4).max(8)).await;
}

async fn g1_a_counter_loses_no_update(fixture: Fixture) {
    count_in_turns(&fixture, 2, 2, 4).await;
}

async fn count_in_turns(fixture: &Fixture, clients: u64, tasks_each: u64, rounds: u64) {
    let counter = Arc::new(AtomicU64::new(0));
    let inside = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for _ in 0..clients {
        let client = fixture.client().await;
        for _ in 0..tasks_each {
            let (lock, counter, inside) =
                (client.lock("counter").unwrap(), counter.clone(), inside.clone());
            tasks.push(tokio::spawn(async move {
                for _ in 0..rounds {
                    let lease = lock.acquire().await.unwrap();
                    assert!(!inside.swap(true, Ordering::SeqCst), "two holders at once");
                    let seen = counter.load(Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    counter.store(seen + 1, Ordering::SeqCst);
                    inside.store(false, Ordering::SeqCst);
                    lease.release().await.unwrap();
                }
            }));
        }
    }
    for task in tasks {
        expect_soon("a worker's end", task).await.unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), clients * tasks_each * rounds);
}

/// A frozen waiter is granted the lock, and misses its claim window. When it continues, it finds a
/// stale notification.
async fn g1_a_waiter_frozen_during_its_grant_never_becomes_a_second_holder_slow(fixture: Fixture) {
    let ttl = ms(1_000);
    let lock = fixture.lock("a", ms(30_000)).await;
    let first = lock.acquire().await.unwrap();
    let mut frozen = OtherProcess::start(&fixture.url);
    frozen.enqueue("a", ttl);
    frozen.freeze();
    first.release().await.unwrap();
    // The frozen waiter has the lock for the claim window. After that, this client gets it.
    let second = expect_soon("the lock after the claim window", lock.acquire()).await.unwrap();
    frozen.thaw();
    // While this client holds the lock, the other waiter must not believe that it holds it.
    tokio::time::sleep(ms(300)).await;
    assert!(second.is_held());
    assert_eq!(frozen.token("a"), None, "two holders at once");
    second.release().await.unwrap();
    wait_until("the other waiter's turn", || {
        std::future::ready(frozen.token("a").is_some_and(|token| token > second.token().get()))
    })
    .await;
}

async fn g1_two_tasks_on_one_lock_object_exclude_each_other_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let shared = client.lock("a").unwrap();
    let lease = shared.acquire().await.unwrap();
    assert!(is_taken(shared.try_acquire().await));
    let code = shared.acquire_timeout(ms(30)).await.unwrap_err().kind().code();
    assert_eq!(code, "TIMEOUT");
    // The failed attempts did not touch the first lease.
    assert!(lease.is_held());
    lease.release().await.unwrap();
    assert!(shared.try_acquire().await.unwrap().is_held());
}

async fn g1_names_that_differ_in_a_byte_do_not_exclude_each_other(fixture: Fixture) {
    let client = fixture.client().await;
    let names = [
        "a", "A", "a ", "a\n", "a/b", "a//b", "/a/b", "..", ".", "{x}", "x", "{x", "x}", "{}x",
        "a{b}", "*", "a*", "$ne", "%61", "e\u{301}", "\u{e9}", "🔒", "q:a", "~f", ":",
    ];
    let mut leases = Vec::new();
    for name in names {
        let lease = client.lock(name).unwrap().try_acquire().await;
        leases.push(lease.unwrap_or_else(|e| panic!("{name:?} is taken by another name: {e}")));
    }
    for (name, lease) in names.iter().zip(&leases) {
        assert_eq!(client.inspect(name).await.unwrap().owner, Some(lease.owner()));
    }
    for lease in leases {
        lease.release().await.unwrap();
    }
}
