//! The counter that numbers waiters ends at 2^31 - 1. No test can wait for that, so these tests
//! set it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fencelock::Client;
use futures_util::future::join_all;
use zookeeper_client as zk;

use crate::site::{lock, ms, queue_up, soon};
use crate::zookeeper_server::ZooKeeperServer;

const NODE: &str = "/fencelock/a";

/// Returns a server on which the lock `a` has had this many waiters, and the last token.
async fn used(count: u32) -> (ZooKeeperServer, u64) {
    let mut server = tokio::task::spawn_blocking(ZooKeeperServer::start).await.unwrap();
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = client.lock("a").unwrap().acquire().await.unwrap();
    let token = lease.token().get();
    lease.release().await.unwrap();
    client.close().await;
    let restarted = tokio::task::spawn_blocking(move || {
        server.restart_with_counter(NODE, count);
        server
    });
    (restarted.await.unwrap(), token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g3_one_holds_at_a_time_and_tokens_rise_when_the_counter_of_a_lock_ends() {
    let (server, token) = used(i32::MAX as u32 - 10).await;
    let is_held = Arc::new(AtomicBool::new(false));
    let last = Arc::new(AtomicU64::new(token));
    let waiters = (0..6).map(|_| {
        let (url, is_held, last) = (server.url(), is_held.clone(), last.clone());
        tokio::spawn(async move {
            let client = Client::connect(&url).await.unwrap();
            let lock = lock(&client, "a", ms(30_000));
            for _ in 0..20 {
                let lease = lock.acquire().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two hold at once");
                let token = lease.token().get();
                assert!(last.swap(token, Ordering::SeqCst) < token, "a token fell");
                tokio::time::sleep(ms(1)).await;
                is_held.store(false, Ordering::SeqCst);
                lease.release().await.unwrap();
            }
        })
    });
    for ended in soon("all leases", join_all(waiters)).await {
        ended.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_waiters_that_came_before_the_end_of_the_counter_are_served_first() {
    let (server, _) = used(1_999_999_998).await;
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = lock(&client, "a", ms(30_000));
    let holder = soon("a lease", lock.acquire()).await.unwrap();
    let waiting = queue_up(&client, &lock).await;
    assert!(lock.try_acquire().await.unwrap().is_none());
    let late = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire().await.unwrap() }
    });
    holder.release().await.unwrap();
    let next = soon("the handover", waiting).await.unwrap();
    assert!(next.is_held() && !late.is_finished());
    let token = next.token();
    next.release().await.unwrap();
    assert!(soon("the last lease", late).await.unwrap().token() > token);
}

/// Curator and kazoo continue to the end of the counter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_holder_of_another_library_close_to_the_end_of_the_counter_is_waited_for() {
    let (server, _) = used(i32::MAX as u32 - 10).await;
    let theirs = zk::Client::connect(&server.host()).await.unwrap();
    let options = zk::CreateMode::EphemeralSequential.with_acls(zk::Acls::anyone_all());
    let prefix = format!("{NODE}/_c_0-lock-");
    let (_, number) = theirs.create(&prefix, b"", &options).await.unwrap();
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = lock(&client, "a", ms(30_000));
    assert!(lock.try_acquire().await.unwrap().is_none());
    let error = lock.acquire_timeout(ms(300)).await.unwrap_err();
    assert_eq!(error.kind().code(), "TIMEOUT", "{error}");
    theirs.delete(&format!("{prefix}{number}"), None).await.unwrap();
    soon("a lease", lock.acquire()).await.unwrap().release().await.unwrap();
}
