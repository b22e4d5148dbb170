//! G8: a repeated acquire or release has the effect of one.

use std::sync::Arc;
use std::time::Instant;

use fencelock::LeaseEnd;
use tokio::sync::Mutex;

use crate::common::{Fixture, expect_soon, lock, ms, on_each_backend};

on_each_backend!(
    g8_a_release_may_be_repeated,
    #[ignore = "slow: make test-core"]
    g8_concurrent_releases_all_report_success_slow,
    #[ignore = "slow: make test-core"]
    g8_a_release_that_races_with_a_renewal_reports_no_false_loss_slow,
);

async fn g8_a_release_may_be_repeated(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    lease.release().await.unwrap();
    let next = lock(&client, "a", ms(30_000)).try_acquire().await.unwrap();
    lease.release().await.unwrap();
    drop(lease);
    assert!(next.is_held());
    assert_eq!(client.inspect("a").await.unwrap().owner, Some(next.owner()));
}

/// Makes three releases at the same time. One of them was cancelled and continues in the
/// background.
async fn g8_concurrent_releases_all_report_success_slow(fixture: Fixture) {
    let client = fixture.client().await;
    for _ in 0..100 {
        let lease = Arc::new(lock(&client, "a", ms(30_000)).acquire().await.unwrap());
        {
            let cancelled = lease.release();
            tokio::pin!(cancelled);
            let _ = futures_util::poll!(cancelled.as_mut());
        }
        let other = lease.clone();
        let other = tokio::spawn(async move { other.release().await });
        lease.release().await.unwrap();
        other.await.unwrap().unwrap();
        assert_eq!(lease.ended().await, LeaseEnd::Released);
        assert!(!lease.is_lost());
    }
}

/// Sends the renewal and the release at about the same moment, again and again.
///
/// With a fast server, that happens 10,000 times in these seconds. A slow machine gets more time.
async fn g8_a_release_that_races_with_a_renewal_reports_no_false_loss_slow(fixture: Fixture) {
    // All backends share one background thread. Together they overload it, and leases really end.
    static ONE_BACKEND_AT_A_TIME: Mutex<()> = Mutex::const_new(());
    let _guard = ONE_BACKEND_AT_A_TIME.lock().await;
    let client = fixture.client().await;
    let end = Instant::now() + ms(10_000);
    let mut tasks = Vec::new();
    for worker in 0..fixture.max_parallel_holders {
        let lock = lock(&client, &format!("name {worker}"), ms(300));
        tasks.push(tokio::spawn(async move {
            let (mut holds, mut stalls) = (0, 0);
            while Instant::now() < end || stalls >= holds / 5 {
                let lease = lock.acquire().await.unwrap();
                let certain_until = Instant::now() + lease.remaining();
                // Renewals are due after 90 to 100 ms.
                tokio::time::sleep(ms(85 + (worker + holds) % 20)).await;
                if let Err(error) = lease.release().await {
                    // The machine stalled for so long that the lease was really lost.
                    assert!(Instant::now() >= certain_until, "{error}");
                    stalls += 1;
                }
                holds += 1;
            }
        }));
    }
    for task in tasks {
        expect_soon("four of five leases that last", task).await.unwrap();
    }
}
