//! G12: only one resume takes over a detached lease. `tests/conformance` has the plain cases.

use std::sync::Arc;

use fencelock::{Client, ErrorKind, Lease, LockOptions, blocking};
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::RedisServer;
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::common::{
    Fixture, expect_soon, lock, long_timeouts, ms, on_backend, on_server, spawn_waiter, wait_until,
};

macro_rules! on_backends_with_travel {
    ($($(#[$slow:meta])? $test:ident),* $(,)?) => {
        #[cfg(feature = "memory")]
        on_backend!(memory, $($(#[$slow])? $test),*);
        #[cfg(feature = "redis")]
        on_server!(redis as redis, $($test),*);
        #[cfg(feature = "redis")]
        on_server!(cluster as cluster_slow, $($test),*);
        #[cfg(feature = "mongodb")]
        on_server!(mongodb as mongodb, $($test),*);
    };
}

on_backends_with_travel!(
    g12_one_of_many_concurrent_resumes_succeeds,
    g12_a_block_and_its_client_end_without_a_release,
    g12_a_resume_passes_the_local_queue,
    g12_a_long_renewal_lasts_until_the_resume,
    g12_the_blocking_api_detaches_and_resumes,
);

/// Returns a lease that outlasts any hang.
async fn acquire(client: &Client) -> Lease {
    lock(client, "a", ms(600_000)).acquire().await.unwrap()
}

async fn g12_one_of_many_concurrent_resumes_succeeds(fixture: Fixture) {
    let clients = join_all((0..3).map(|_| fixture.client())).await;
    let mut lease = acquire(&clients[0]).await;
    for _ in 0..5 {
        let detached = lease.detach().await.unwrap();
        let resumes = clients.iter().cycle().take(9).map(|client| client.resume(&detached));
        let mut results = join_all(resumes).await;
        results.retain(|result| !matches!(result, Err(error) if error.kind() == ErrorKind::Lost));
        let [result] = results.try_into().unwrap();
        let old = std::mem::replace(&mut lease, result.unwrap());
        assert!(lease.token() > old.token());
        assert_eq!(clients[0].inspect("a").await.unwrap().owner, Some(lease.owner()));
    }
    lease.release().await.unwrap();
}

async fn g12_a_block_and_its_client_end_without_a_release(fixture: Fixture) {
    let (sender, worker) = (fixture.client().await, fixture.client().await);
    let lock = sender.lock_with("a", LockOptions::new().ttl(ms(600_000)).group("jobs")).unwrap();
    let detached = lock.with(async |lease: Arc<Lease>| lease.detach().await).await.unwrap();
    sender.close().await;
    let _lease = worker.resume(&detached).await.unwrap();
    for (client, held) in [(sender, 0), (worker, 1)] {
        let stats = &client.stats()[0];
        assert_eq!((&*stats.group, stats.held, stats.expired + stats.revoked), ("jobs", held, 0));
    }
}

async fn g12_a_resume_passes_the_local_queue(fixture: Fixture) {
    let client = fixture.client().await;
    let detached = acquire(&client).await.detach().await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..5 {
        waiters.push(spawn_waiter(&client, &lock(&client, "a", ms(600_000))).await);
    }
    drop(expect_soon("the resume", client.resume(&detached)).await.unwrap());
    let turns = waiters.into_iter().map(async |waiter| drop(waiter.await.unwrap()));
    expect_soon("all turns", join_all(turns)).await;
}

async fn g12_a_long_renewal_lasts_until_the_resume(fixture: Fixture) {
    let client = fixture.client().await;
    let ttl_left = async || client.inspect("a").await.unwrap().holders[0].ttl_left.unwrap();
    let lease = acquire(&client).await;
    lease.renew_for(ms(3_600_000)).await.unwrap();
    let detached = lease.detach().await.unwrap();
    client.settled().await;
    assert!(ttl_left().await > ms(3_000_000));
    let _lease = client.resume(&detached).await.unwrap();
    assert!(ttl_left().await <= ms(600_000));
}

async fn g12_the_blocking_api_detaches_and_resumes(fixture: Fixture) {
    let url = fixture.url.clone();
    let thread = std::thread::spawn(move || {
        let connect = || blocking::Client::connect_with(&url, long_timeouts().lazy(true));
        let detached = connect()?.lock("a")?.with(blocking::Lease::detach)?;
        connect()?.resume(&detached)?.release()
    });
    thread.join().unwrap().unwrap();
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g12_a_quorum_keeps_a_lease_that_it_cannot_detach_slow() {
    let fixture = Fixture::quorum();
    let lease = fixture.lock("a", ms(30_000)).await.acquire().await.unwrap();
    assert_eq!(lease.detach().await.unwrap_err().kind(), ErrorKind::Unsupported);
    lease.renew().await.unwrap();
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g12_cancelled_calls_leave_nothing_behind_on_redis() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let direct = Client::connect_with(&server.url(), long_timeouts()).await.unwrap();
    let client = Client::connect_with(&proxy.redis_url(), long_timeouts()).await.unwrap();
    let owner = async || direct.inspect("a").await.unwrap().owner;
    // A first resume loads its script, which would otherwise need a reply.
    let lease = client.resume(&acquire(&client).await.detach().await.unwrap()).await.unwrap();
    proxy.pause_connections();
    assert!(lease.detach().now_or_never().is_none());
    proxy.resume_connections();
    assert!(lease.is_held());
    let detached = lease.detach().await.unwrap();

    proxy.inject(Direction::Replies, Fault::Discard);
    tokio::select! {
        result = client.resume(&detached) => panic!("{result:?}"),
        () = wait_until("the transfer", || async { owner().await != Some(lease.owner()) }) => {}
    }
    proxy.heal();
    wait_until("a free lock", || async { owner().await.is_none() }).await;
}
