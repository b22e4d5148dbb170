//! Members of the ensemble die, freeze or get partitioned while a client holds a lock.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease};
use fencelock_testkit::zookeeper::ZooKeeperEnsemble;

use crate::common::{expect_soon, lock, ms, spawn_waiter, wait_until};

const TTL: Duration = ms(2_000);

async fn client(ensemble: &ZooKeeperEnsemble, members: &[usize]) -> Client {
    let hosts: Vec<_> = members.iter().map(|n| ensemble.members[*n].host()).collect();
    Client::connect(&format!("zookeeper://{}/", hosts.join(","))).await.unwrap()
}

/// Starts an ensemble on a thread that may block.
async fn start_ensemble() -> ZooKeeperEnsemble {
    tokio::task::spawn_blocking(ZooKeeperEnsemble::start).await.unwrap()
}

/// Spawns a thread that polls the lease, and returns the instant at which it notices the loss.
fn watch_for_loss(lease: Lease) -> std::thread::JoinHandle<Instant> {
    std::thread::spawn(move || {
        while lease.is_held() {
            std::thread::sleep(Duration::from_micros(200));
        }
        Instant::now()
    })
}

/// Waits behind the holder, in a session that outlives an election.
async fn queue_behind_holder(other: &Client) -> tokio::task::JoinHandle<Lease> {
    spawn_waiter(other, &lock(other, "a", ms(10_000))).await
}

/// Checks that the holder notices the loss before the next client gets the lock. Prints the time
/// between them.
async fn assert_lost_before_the_next_grant(holder: Lease, waiting: tokio::task::JoinHandle<Lease>) {
    let lost = watch_for_loss(holder);
    let next = expect_soon("the next lease", waiting).await.unwrap();
    let granted = Instant::now();
    let lost = tokio::task::spawn_blocking(|| lost.join().unwrap()).await.unwrap();
    assert!(lost < granted, "two holders for {:?}", lost - granted);
    println!("the holder knew {:?} before the next grant", granted - lost);
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_holder_behind_a_follower_that_lost_its_leader_is_lost_in_time() {
    let ensemble = start_ensemble().await;
    let followers = ensemble.followers();
    let holding = client(&ensemble, &followers[..1]).await;
    let other = client(&ensemble, &[ensemble.leader(), followers[1]]).await;
    let holder = lock(&holding, "a", TTL).acquire().await.unwrap();
    // During this time, the client sends several heartbeats.
    let waiting = queue_behind_holder(&other).await;
    tokio::time::sleep(TTL).await;
    assert!(holder.is_held());
    ensemble.isolate(followers[0]);
    assert_lost_before_the_next_grant(holder, waiting).await;
    ensemble.network().heal();
    // The server works again, and the client gets a new session.
    let again =
        expect_soon("a lease after the cut", lock(&holding, "a", TTL).acquire()).await.unwrap();
    again.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_holder_at_a_leader_without_its_quorum_is_lost_in_time() {
    let ensemble = start_ensemble().await;
    let leader = ensemble.leader();
    let holding = client(&ensemble, &[leader]).await;
    let other = client(&ensemble, &ensemble.followers()).await;
    let holder = lock(&holding, "a", TTL).acquire().await.unwrap();
    let waiting = queue_behind_holder(&other).await;
    tokio::time::sleep(TTL).await;
    assert!(holder.is_held(), "the lease ended before the fault");
    ensemble.isolate(leader);
    assert_lost_before_the_next_grant(holder, waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_holder_whose_server_is_frozen_is_lost_in_time() {
    let ensemble = start_ensemble().await;
    let follower = ensemble.followers()[0];
    let others: Vec<_> = (0..3).filter(|n| *n != follower).collect();
    let holding = client(&ensemble, &[follower]).await;
    let other = client(&ensemble, &others).await;
    let holder = lock(&holding, "a", TTL).acquire().await.unwrap();
    let waiting = queue_behind_holder(&other).await;
    tokio::time::sleep(TTL).await;
    assert!(holder.is_held(), "the lease ended before the fault");
    ensemble.members[follower].freeze();
    assert_lost_before_the_next_grant(holder, waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_lease_and_a_waiter_outlive_the_death_of_the_leader() {
    let mut ensemble = start_ensemble().await;
    let leader = ensemble.leader();
    let client = Client::connect(&ensemble.url()).await.unwrap();
    let ttl = ms(30_000);
    let holder = lock(&client, "a", ttl).acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&client, "a", ttl)).await;
    ensemble.members[leader].kill();
    let lease = expect_soon("another lease", lock(&client, "b", ttl).acquire()).await.unwrap();
    assert!(holder.is_held() && lease.token() > holder.token());
    wait_until("the failed renewal", || async { client.stats()[0].renewal_failures > 0 }).await;
    holder.release().await.unwrap();
    expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
}
