//! G1: at most one lease of a name is held at any instant.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::other_process::OtherProcess;
use crate::site::{Site, between_processes, ms, on_each_backend, soon, until};

on_each_backend!(
    g1_an_unguarded_counter_loses_nothing,
    g1_an_unguarded_counter_loses_nothing_in_a_crowd_slow,
    g1_two_tasks_on_one_lock_object_exclude_each_other_slow,
    g1_names_that_differ_in_a_byte_do_not_exclude_each_other,
);
between_processes!(g1_a_waiter_that_slept_through_its_grant_never_holds_beside_another_slow);

async fn g1_an_unguarded_counter_loses_nothing_in_a_crowd_slow(site: Site) {
    count_in_turns(&site, 4, 4, (site.holders_at_once / 4).max(8)).await;
}

async fn g1_an_unguarded_counter_loses_nothing(site: Site) {
    count_in_turns(&site, 2, 2, 4).await;
}

async fn count_in_turns(site: &Site, clients: u64, tasks_each: u64, rounds: u64) {
    let counter = Arc::new(AtomicU64::new(0));
    let inside = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for _ in 0..clients {
        let client = site.client().await;
        for _ in 0..tasks_each {
            let (lock, counter, inside) =
                (client.lock("counter").unwrap(), counter.clone(), inside.clone());
            tasks.push(tokio::spawn(async move {
                for _ in 0..rounds {
                    let lease = lock.acquire().await.unwrap();
                    assert!(!inside.swap(true, Ordering::SeqCst), "two hold at once");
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
        soon("a worker's end", task).await.unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), clients * tasks_each * rounds);
}

/// The process of a waiter is stopped. The waiter is granted the lock and passed over. When
/// it wakes up, it finds an outdated push.
async fn g1_a_waiter_that_slept_through_its_grant_never_holds_beside_another_slow(site: Site) {
    let ttl = ms(1_000);
    let lock = site.lock("a", ms(30_000)).await;
    let first = lock.acquire().await.unwrap();
    let mut sleeper = OtherProcess::start(&site.url);
    sleeper.queue_up("a", ttl);
    sleeper.freeze();
    first.release().await.unwrap();
    // The sleeper has the lock for the claim window. After that, this client gets it.
    let ours = soon("the lock after the sleeper", lock.acquire()).await.unwrap();
    sleeper.go_on();
    // While this client holds the lock, the sleeper must not believe that it holds it.
    tokio::time::sleep(ms(300)).await;
    assert!(ours.is_held());
    assert_eq!(sleeper.token("a"), None, "two hold at once");
    ours.release().await.unwrap();
    until("the sleeper's turn", || {
        std::future::ready(sleeper.token("a").is_some_and(|token| token > ours.token().get()))
    })
    .await;
}

async fn g1_two_tasks_on_one_lock_object_exclude_each_other_slow(site: Site) {
    let client = site.client().await;
    let shared = client.lock("a").unwrap();
    let lease = shared.acquire().await.unwrap();
    assert!(shared.try_acquire().await.unwrap().is_none());
    let code = shared.acquire_timeout(ms(30)).await.unwrap_err().kind().code();
    assert_eq!(code, "TIMEOUT");
    // The failed attempts did not touch the first lease.
    assert!(lease.is_held());
    lease.release().await.unwrap();
    assert!(shared.try_acquire().await.unwrap().is_some());
}

async fn g1_names_that_differ_in_a_byte_do_not_exclude_each_other(site: Site) {
    let client = site.client().await;
    let names = [
        "a", "A", "a ", "a\n", "a/b", "a//b", "/a/b", "..", ".", "{x}", "x", "{x", "x}", "{}x",
        "a{b}", "*", "a*", "$ne", "%61", "e\u{301}", "\u{e9}", "🔒", "q:a", "~f", ":",
    ];
    let mut leases = Vec::new();
    for name in names {
        let lease = client.lock(name).unwrap().try_acquire().await.unwrap();
        leases.push(lease.unwrap_or_else(|| panic!("{name:?} is taken by another name")));
    }
    for (name, lease) in names.iter().zip(&leases) {
        assert_eq!(client.inspect(name).await.unwrap().owner, Some(lease.owner()));
    }
    for lease in leases {
        lease.release().await.unwrap();
    }
}
