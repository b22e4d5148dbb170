//! Ten times the job takes about ten times the work. `make growth` checks the other backends.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use fencelock::{Client, ErrorKind, LockOptions};
use rustix::time::{ClockId, clock_gettime};

use crate::common::{Fixture, ms};

/// Compares the processor time of this thread, which does all the work of `memory:`. Unlike real
/// time, it hardly depends on the machine's load. Quadratic work would give a ratio of 100.
async fn assert_linear(size: usize, job: impl AsyncFn(&Client, usize)) {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let mut times = Vec::new();
    for size in [size, 10 * size] {
        let client = Fixture::memory().client().await;
        let start = now();
        job(&client, size).await;
        times.push(now() - start);
    }
    assert!(times[1] < 30 * times[0], "{times:?}");
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("product/{number:07}"))
}

#[tokio::test]
#[ignore = "slow: 50,000 names"]
async fn the_work_of_lock_all_is_linear_slow() {
    assert_linear(5000, async |client, count| {
        let lease = client.lock_all(names(count)).unwrap().acquire().await.unwrap();
        assert_eq!((lease.tokens().len(), lease.token_of("product/")), (count, None));
        assert!(lease.tokens().all(|(name, token)| lease.token_of(name) == Some(token)));
        lease.release().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_release_of_many_names_ignores_the_budget_of_its_task() {
    let client = Fixture::memory().client().await;
    let lease = client.lock_all(names(2000)).unwrap().acquire().await.unwrap();
    let (mut release, mut polls) = (pin!(lease.release()), 0);
    let counted = poll_fn(|context| {
        polls += 1;
        release.as_mut().poll(context)
    });
    counted.await.unwrap();
    // Each poll visits all unfinished releases.
    assert!(polls < 5, "{polls} polls");
}

#[tokio::test]
#[ignore = "slow: compares processor times"]
async fn the_work_of_a_check_for_each_name_is_linear_slow() {
    assert_linear(500, async |client, count| {
        let lease = client.lock_all(names(count)).unwrap().acquire().await.unwrap();
        for _ in 0..count {
            assert!(lease.check().is_ok() && lease.is_held() && !lease.is_lost());
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: compares processor times"]
async fn the_work_of_readers_is_linear_slow() {
    assert_linear(1000, async |client, count| {
        let lock = client.lock_with("a", LockOptions::new().shared()).unwrap();
        let mut leases = Vec::new();
        for _ in 0..count {
            leases.push(lock.acquire().await.unwrap());
        }
        for lease in leases {
            lease.renew().await.unwrap();
            lease.release().await.unwrap();
        }
    })
    .await;
}

/// A check of several names remembers its result, which must not hide a later end.
#[tokio::test]
async fn g2_a_check_of_several_names_sees_each_end_at_once() {
    let fixture = Fixture::memory();
    let (client, other) = (fixture.client().await, fixture.client().await);
    let hour = LockOptions::new().ttl(ms(3_600_000));
    let lease = client.lock_all_with(["a", "b", "c"], hour).unwrap().acquire().await.unwrap();
    lease.check().unwrap();
    other.force_release("c").await.unwrap();
    assert!(!lease.is_held() && lease.is_lost());
    assert_eq!(lease.check().unwrap_err().kind(), ErrorKind::Lost);

    let lease = client.lock_all(["d", "e"]).unwrap().acquire().await.unwrap();
    lease.check().unwrap();
    lease.release().await.unwrap();
    assert!(!lease.is_held() && !lease.is_lost());

    let brief = LockOptions::new().max_hold(ms(100));
    let lease = client.lock_all_with(["f", "g"], brief).unwrap().acquire().await.unwrap();
    std::thread::sleep(lease.remaining());
    assert!(!lease.is_held() && lease.is_lost());
}
