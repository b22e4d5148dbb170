//! `lock.with` runs work under the lock, and a lazy client connects when it is first used.

use std::future::pending;
use std::sync::Arc;

use fencelock::{Client, ClientOptions, Error, ErrorKind, LockOptions};

use crate::common::{Fixture, expect_soon, is_taken, lock, ms, on_each_backend};

on_each_backend!(
    g1_with_holds_the_lock_during_its_closure_and_releases_it,
    #[ignore = "slow: make test-core"]
    g2_with_cancels_its_closure_when_the_lease_is_lost_slow,
    #[ignore = "slow: make test-core"]
    g2_renew_does_not_shorten_a_lease_after_renew_for_slow,
    #[ignore = "slow: make test-core"]
    g4_a_lazy_client_connects_at_its_first_request_slow,
);

/// An application's own error type.
#[derive(Debug)]
enum SaleError {
    SoldOut,
    Lock(Error),
}

impl From<Error> for SaleError {
    fn from(error: Error) -> Self {
        SaleError::Lock(error)
    }
}

async fn g1_with_holds_the_lock_during_its_closure_and_releases_it(fixture: Fixture) {
    let (scoped, competing) =
        (fixture.lock("a", ms(30_000)).await, fixture.lock("a", ms(30_000)).await);
    // The work runs in a task, which requires a future that can move between threads.
    let working = scoped.clone();
    let token = tokio::spawn(async move {
        let work = |lease: Arc<fencelock::Lease>| async move {
            assert!(is_taken(competing.try_acquire().await));
            Ok::<_, Error>(lease.token())
        };
        working.with(work).await
    });
    let token = token.await.unwrap().unwrap();
    let failed = scoped.with(async |_| Err::<(), _>(SaleError::SoldOut)).await;
    assert!(matches!(failed, Err(SaleError::SoldOut)));
    assert!(scoped.try_acquire().await.unwrap().token() > token);
}

async fn g2_with_cancels_its_closure_when_the_lease_is_lost_slow(fixture: Fixture) {
    let options = LockOptions::new().ttl(ms(1_000)).renew(false);
    let lock = fixture.client().await.lock_with("a", options).unwrap();
    let endless = lock.with(async |_| pending::<Result<(), SaleError>>().await);
    let lost = expect_soon("the end of the work", endless).await;
    assert!(matches!(lost, Err(SaleError::Lock(error)) if error.kind() == ErrorKind::Lost));
    // This work doesn't notice the loss in time. It gets the error at its end.
    let late = lock.with(async |_| {
        std::thread::sleep(ms(1_100));
        Ok::<_, Error>(())
    });
    assert_eq!(late.await.unwrap_err().kind(), ErrorKind::Lost);
}

async fn g2_renew_does_not_shorten_a_lease_after_renew_for_slow(fixture: Fixture) {
    for renew in [false, true] {
        let options = LockOptions::new().ttl(ms(2_000)).renew(renew);
        let lock = fixture.client().await.lock_with("a", options).unwrap();
        let lease = lock.acquire().await.unwrap();
        lease.renew_for(ms(8_000)).await.unwrap();
        // The ttl is shorter than the time left, so the lease stays as it is, even on the server.
        lease.renew().await.unwrap();
        tokio::time::sleep(ms(3_000)).await;
        assert!(lease.is_held());
        assert!(is_taken(fixture.lock("a", ms(30_000)).await.try_acquire().await));
        assert_eq!(lease.renew_for(ms(99)).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        lease.release().await.unwrap();
    }
}

async fn g4_a_lazy_client_connects_at_its_first_request_slow(fixture: Fixture) {
    let client = Client::connect_with(&fixture.url, ClientOptions::new().lazy(true)).await.unwrap();
    assert!(client.list().await.unwrap().is_empty());
    let lease = lock(&client, "a", ms(3_000)).acquire().await.unwrap();
    let waiting = lock(&fixture.client().await, "a", ms(3_000));
    let (next, released) = tokio::join!(expect_soon("the handover", waiting.acquire()), async {
        tokio::time::sleep(ms(3_500)).await;
        lease.release().await
    });
    released.unwrap();
    next.unwrap().release().await.unwrap();
    client.close().await;
}

#[cfg(feature = "redis")]
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_lazy_client_waits_for_a_server_that_starts_later_slow() {
    let mut server = fencelock_testkit::redis::RedisServer::start();
    server.kill();
    let options = ClientOptions::new().lazy(true);
    let client = Client::connect_with(&server.url(), options.clone()).await.unwrap();
    let early = tokio::spawn(async move { client.lock("a").unwrap().acquire().await.map(drop) });
    tokio::time::sleep(ms(500)).await;
    server.restart();
    expect_soon("the lock", early).await.unwrap().unwrap();
    server.kill();
    let options = options.connect_timeout(ms(300));
    let client = Client::connect_with(&server.url(), options.clone()).await.unwrap();
    let lock = client.lock("a").unwrap();
    let error = expect_soon("an error", lock.acquire_timeout(ms(100))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    // An error in the URL is reported at once.
    let error = Client::connect_with("redis://127.0.0.1:1/?db=x", options).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
}
