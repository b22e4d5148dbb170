//! The counter that numbers a lock's waiters overflows after 2^31 - 1. These tests start close to
//! that limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fencelock::Client;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use futures_util::future::join_all;
use zookeeper_client as zk;

use crate::common::{expect_soon, is_taken, lock, ms, spawn_waiter};

const NODE: &str = "/fencelock/a";

/// Returns a server on which the lock `a` has had this many waiters, and the last token.
async fn server_with_counter(count: u32) -> (ZooKeeperServer, u64) {
    let mut server = tokio::task::spawn_blocking(ZooKeeperServer::start).await.unwrap();
    // With any other layout, the close would remove the lock's node.
    let client = Client::connect(&format!("{}?fl.node_layout=plain", server.url())).await.unwrap();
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
async fn g1_g3_exclusion_holds_and_tokens_rise_across_the_counter_limit() {
    let (server, token) = server_with_counter(i32::MAX as u32 - 10).await;
    let is_held = Arc::new(AtomicBool::new(false));
    let last = Arc::new(AtomicU64::new(token));
    let waiters = (0..6).map(|_| {
        let (url, is_held, last) = (server.url(), is_held.clone(), last.clone());
        tokio::spawn(async move {
            let client = Client::connect(&url).await.unwrap();
            let lock = lock(&client, "a", ms(30_000));
            for _ in 0..20 {
                let lease = lock.acquire().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two holders at once");
                let token = lease.token().get();
                assert!(last.swap(token, Ordering::SeqCst) < token, "a token fell");
                tokio::time::sleep(ms(1)).await;
                is_held.store(false, Ordering::SeqCst);
                lease.release().await.unwrap();
            }
        })
    });
    for ended in expect_soon("all leases", join_all(waiters)).await {
        ended.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_waiters_from_before_the_counter_limit_are_served_first() {
    let (server, _) = server_with_counter(1_999_999_998).await;
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = lock(&client, "a", ms(30_000));
    let holder = expect_soon("a lease", lock.acquire()).await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    assert!(is_taken(lock.try_acquire().await));
    let late = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire().await.unwrap() }
    });
    holder.release().await.unwrap();
    let next = expect_soon("the handover", waiting).await.unwrap();
    assert!(next.is_held() && !late.is_finished());
    let token = next.token();
    next.release().await.unwrap();
    assert!(expect_soon("the last lease", late).await.unwrap().token() > token);
}

/// Curator and kazoo use the counter until it overflows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_foreign_holder_near_the_counter_limit_blocks_acquires() {
    let (server, _) = server_with_counter(i32::MAX as u32 - 10).await;
    let theirs = zk::Client::connect(&server.host()).await.unwrap();
    let options = zk::CreateMode::EphemeralSequential.with_acls(zk::Acls::anyone_all());
    let prefix = format!("{NODE}/_c_0-lock-");
    let (_, number) = theirs.create(&prefix, b"", &options).await.unwrap();
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = lock(&client, "a", ms(30_000));
    assert!(is_taken(lock.try_acquire().await));
    let error = lock.acquire_timeout(ms(300)).await.unwrap_err();
    assert_eq!(error.kind().code(), "TIMEOUT", "{error}");
    theirs.delete(&format!("{prefix}{number}"), None).await.unwrap();
    expect_soon("a lease", lock.acquire()).await.unwrap().release().await.unwrap();
}
