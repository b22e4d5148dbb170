//! Outages that are just shorter than half the ttl.

use std::time::Duration;

use fencelock::Client;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;
use futures_util::future::join_all;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::common::{expect_soon, lock, ms, spawn_waiter};

const TTL: Duration = ms(30_000);
const OUTAGE: Duration = ms(14_900);

/// Cuts off a session of this age just after a handover. Returns true if the lease survives.
async fn survives(port: u16, age: Duration) -> bool {
    let proxy = Proxy::to(port);
    let client = Client::connect(&format!("zookeeper://{}/", proxy.host())).await.unwrap();
    let lock = lock(&client, &age.as_millis().to_string(), TTL);
    let first = lock.acquire().await.unwrap();
    let second = spawn_waiter(&client, &lock).await;
    sleep(age).await;
    first.release().await.unwrap();
    let lease = expect_soon("the handover", second).await.unwrap();
    let third = spawn_waiter(&client, &lock).await;
    proxy.cut();
    sleep(OUTAGE).await;
    proxy.heal();
    // By then, only writes after the outage can have moved the deadline.
    sleep(TTL - OUTAGE).await;
    let has_survived = lease.is_held() && !third.is_finished() && lease.release().await.is_ok();
    has_survived && expect_soon("the next handover", third).await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_lease_and_a_waiter_survive_half_the_ttl_at_each_phase_of_the_heartbeat() {
    let ensemble = block_in_place(|| ZooKeeperEnsemble::start_with_default_times(1));
    let port = ensemble.members[0].port();
    let results = join_all((0..16).map(|seconds| survives(port, ms(seconds * 1_000)))).await;
    assert_eq!(results, [true; 16]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_lease_survives_two_outages_that_are_a_third_of_the_ttl_apart() {
    let ensemble = block_in_place(|| ZooKeeperEnsemble::start_with_default_times(1));
    let survives_twice = async |age: Duration| {
        let proxy = Proxy::to(ensemble.members[0].port());
        let client = Client::connect(&format!("zookeeper://{}/", proxy.host())).await.unwrap();
        let lease = lock(&client, &age.as_millis().to_string(), TTL).acquire().await.unwrap();
        sleep(age).await;
        for _ in 0..2 {
            proxy.cut();
            sleep(OUTAGE).await;
            proxy.heal();
            sleep(TTL / 3).await;
        }
        lease.is_held() && lease.release().await.is_ok()
    };
    let results = join_all((0..10).map(|seconds| survives_twice(ms(seconds * 1_000)))).await;
    assert_eq!(results, [true; 10]);
}
