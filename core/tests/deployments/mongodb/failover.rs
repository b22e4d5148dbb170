//! The primary fails in many ways while clients hold locks, renew them and wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fencelock_testkit::mongodb::MongoReplicaSet;
use mongodb::bson::doc;
use tokio::sync::Mutex;

use super::*;
use crate::common::{HANG_TIMEOUT, unless_taken};

/// Long enough for an election. Short enough that a lease soon needs a renewal.
const TTL: Duration = ms(12_000);

/// Allows one set at a time, because an election of three members needs much of the machine.
static ONE_SET_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Returns a client that tolerates a fault during its first request.
///
/// The waiter may already be in the queue while that reply is still in flight.
async fn connect(url: &str) -> Client {
    let options = fencelock::ClientOptions::new().connect_timeout(HANG_TIMEOUT);
    Client::connect_with(url, options).await.expect("the set is up")
}

/// A client that keeps trying to take a held lock. It must not succeed while the lock is held.
struct Competitor {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<u32>,
}

impl Competitor {
    async fn start(url: &str, held: Arc<Lease>) -> Self {
        let client = Client::connect(url).await.unwrap();
        let lock = lock(&client, held.name(), TTL);
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut rejected = 0;
            while !stopped.load(Ordering::Acquire) {
                match unless_taken(lock.try_acquire().await) {
                    Ok(Some(lease)) => {
                        assert!(!held.is_held(), "two holders at once: {lease:?}");
                        assert!(lease.token() > held.token());
                        lease.release().await.unwrap();
                        break;
                    }
                    Ok(None) => rejected += 1,
                    Err(error) => assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}"),
                }
                tokio::time::sleep(ms(20)).await;
            }
            rejected
        });
        Competitor { stop, task }
    }

    async fn stop(self) {
        self.stop.store(true, Ordering::Release);
        assert!(expect_soon("the competitor's end", self.task).await.unwrap() > 0);
    }
}

/// The expected effect of a fault on leases with a watchdog.
#[derive(PartialEq)]
enum ExpectedLeases {
    Kept,
    /// The leases may reach their deadline.
    ///
    /// The other members may need many seconds to notice that their primary is silent. Without them
    /// there is no majority.
    MayEnd,
}

/// Checks the effects of a fault of the primary.
///
/// No two clients hold a lock, no waiter loses its queue entry, and all waiters get their turn. A
/// lease may end only if there is no majority for too long.
async fn check_failover(
    mut set: MongoReplicaSet,
    leases: ExpectedLeases,
    fault: impl FnOnce(&mut MongoReplicaSet),
    recover: impl FnOnce(&mut MongoReplicaSet),
) {
    let url = set.url();
    let (client, other) = (connect(&url).await, connect(&url).await);
    let held = Arc::new(lock(&client, "held", TTL).acquire().await.unwrap());
    let competitor = Competitor::start(&url, held.clone()).await;
    let waited_for = lock(&client, "waited for", TTL).acquire().await.unwrap();
    let first = spawn_waiter(&other, &lock(&other, "waited for", TTL)).await;
    let start = Instant::now();
    tokio::task::block_in_place(|| fault(&mut set));
    // The release may need more than one attempt. It then reports the true outcome.
    wait_until("the release", || async {
        match waited_for.release().await {
            Ok(()) => true,
            Err(error) => error.kind().code() == "LOST" || start.elapsed() > TTL / 3,
        }
    })
    .await;
    tokio::task::block_in_place(|| recover(&mut set));
    let next = expect_soon("the handover", first).await.unwrap();
    assert!(next.token() > waited_for.token() && !waited_for.is_held());
    // After this time, a lease is held only if the new primary has renewed it.
    let renewed_by = start + TTL + ms(1_000);
    tokio::time::sleep(renewed_by.saturating_duration_since(Instant::now())).await;
    let lost = held.is_lost() || next.is_lost();
    assert!(!lost || leases == ExpectedLeases::MayEnd, "a lease was lost");
    competitor.stop().await;
    for lease in [&held, &next] {
        wait_until("a release", || async { lease.is_lost() || lease.release().await.is_ok() })
            .await;
    }
    for name in ["held", "waited for"] {
        let lease = expect_soon("the lock", lock(&other, name, TTL).acquire()).await.unwrap();
        assert!(lease.token() > held.token().min(next.token()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g1_g2_g4_leases_and_waiters_survive_a_primary_that_steps_down() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    check_failover(set, ExpectedLeases::Kept, |set| _ = set.step_down(), |_| {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g1_g2_g4_leases_and_waiters_survive_a_killed_primary() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    let kill = |set: &mut MongoReplicaSet| {
        let primary = set.primary();
        set.members[primary].kill();
        set.primary_after(primary);
    };
    check_failover(set, ExpectedLeases::Kept, kill, |_| {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g1_g2_g4_a_primary_that_was_frozen_makes_no_valid_grant() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    let primary = tokio::task::block_in_place(|| set.primary());
    let freeze = |set: &mut MongoReplicaSet| {
        set.members[primary].freeze();
        set.primary_after(primary);
    };
    // The primary now serves the requests that wait in its sockets.
    check_failover(set, ExpectedLeases::MayEnd, freeze, |set| set.members[primary].thaw()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g1_g2_g4_an_isolated_primary_makes_no_valid_grant() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start_with_network);
    check_failover(
        set,
        ExpectedLeases::MayEnd,
        |set| _ = set.isolate_primary(),
        |set| set.network().heal(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g2_without_a_majority_leases_end_at_their_deadline_and_nothing_is_granted() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    let ttl = ms(4_000);
    let client = Client::connect(&set.url()).await.unwrap();
    let lease = lock(&client, "a", ttl).acquire().await.unwrap();
    let free = lock(&client, "b", ttl);
    free.acquire().await.unwrap().release().await.unwrap();
    let secondaries = tokio::task::block_in_place(|| set.secondaries());
    for &member in &secondaries {
        set.members[member].freeze();
    }
    let start = Instant::now();
    let loss = async {
        expect_soon("lost", lease.lost()).await;
        assert!(start.elapsed() < ttl, "{:?}", start.elapsed());
    };
    // The primary grants the lock, but reports that no majority has the write.
    let error = tokio::join!(free.try_acquire(), loss).0.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    for &member in &secondaries {
        set.members[member].thaw();
    }
    let next = expect_soon("a lease when all are back", async {
        loop {
            if let Ok(lease) = lock(&client, "a", ttl).acquire().await {
                return lease;
            }
        }
    })
    .await;
    assert!(next.token() > lease.token());
}

/// The other members reply to heartbeats but fetch no data, so the primary stays the primary.
///
/// Only the write concern of each command shows that no majority has the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g1_a_write_without_a_majority_is_not_a_grant() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    let client = Client::connect(&set.url()).await.unwrap();
    let ttl = ms(4_000);
    let short = lock(&client, "a", ttl);
    let first = short.acquire().await.unwrap();
    let token = first.token();
    first.release().await.unwrap();
    let stop_replication = |mode: &str| {
        for member in set.secondaries() {
            let stop = doc! { "configureFailPoint": "stopReplProducer", "mode": mode };
            set.members[member].admin(stop);
        }
    };
    tokio::task::block_in_place(|| stop_replication("alwaysOn"));
    for lock in [&short, &lock(&client, "b", ttl)] {
        let error = lock.try_acquire().await.unwrap_err();
        assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    }
    tokio::task::block_in_place(|| stop_replication("off"));
    let next = expect_soon("a lease after the replication resumes", async {
        loop {
            if let Ok(lease) = short.acquire().await {
                return lease;
            }
        }
    });
    assert!(next.await.token() > token);
}

/// The driver may still use the old primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g4_a_client_that_connects_during_an_election_gets_its_primary() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let set = tokio::task::block_in_place(MongoReplicaSet::start);
    let url = set.url();
    let stepping_down = tokio::task::spawn_blocking(move || {
        for _ in 0..2 {
            set.step_down();
        }
        set
    });
    while !stepping_down.is_finished() {
        let connecting = fencelock::ClientOptions::new().connect_timeout(Duration::from_secs(60));
        let client = Client::connect_with(&url, connecting).await.unwrap();
        client.close().await;
    }
    stepping_down.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g4_no_primary_is_reported_within_the_connect_timeout() {
    let _guard = ONE_SET_AT_A_TIME.lock().await;
    let mut set = tokio::task::block_in_place(MongoReplicaSet::start);
    let url = format!("{}&fl.connect_timeout_ms=2000", set.url());
    for member in tokio::task::block_in_place(|| set.secondaries()) {
        set.members[member].kill();
    }
    // The last member steps down when it notices that it is alone.
    let start = Instant::now();
    wait_until("no primary", || {
        let url = url.clone();
        async move { Client::connect(&url).await.is_err() }
    })
    .await;
    assert!(start.elapsed() < HANG_TIMEOUT);
    let start = Instant::now();
    let error = Client::connect(&url).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    assert!(start.elapsed() < ms(4_900), "{:?}", start.elapsed());
}
