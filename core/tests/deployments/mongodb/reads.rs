//! Holders and waiters find out about changes by reads, and leave no cursor on the server.

use fencelock::ClientOptions;
use fencelock_testkit::mongodb::MongoReplicaSet;
use futures_util::future::try_join_all;

use super::*;

/// No renewal finds a loss during a test.
const TTL: Duration = ms(600_000);
const READS: &str = "metrics.commands.aggregate.total";

async fn patient_client(url: &str) -> Client {
    Client::connect_with(url, ClientOptions::new().request_timeout(ms(60_000))).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_read_in_each_second_covers_all_leases_and_causes_no_renewal() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(1));
    let (client, server) = (patient_client(&set.url()).await, &set.members[0]);
    let reader = client.lock_with("shared", LockOptions::new().ttl(TTL).shared()).unwrap();
    let jobs = Vec::from_iter((0..20).map(|number| lock(&client, &format!("$job/{number}"), TTL)));
    let began = Instant::now();
    let leases = try_join_all(jobs.iter().chain([&reader; 3]).map(Lock::acquire)).await.unwrap();
    wait_until("three reads", || async { counter(server, READS) >= 3 }).await;
    assert!(counter(server, READS) <= began.elapsed().as_secs() as i64);
    assert_eq!(counter(server, "metrics.commands.update.total"), 0);
    assert!(leases.iter().all(Lease::is_held));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_holder_finds_a_deleted_lease_or_a_forced_release_on_a_standalone_server() {
    let server = block_in_place(MongoServer::start);
    let client = patient_client(&server.url()).await;
    let acquire = async |name| fair_lock_with_ttl(&client, name).acquire().await.unwrap();
    let (deleted, forced, kept) = (acquire("a").await, acquire("b").await, acquire("c").await);
    let driver = mongodb::Client::with_uri_str(server.url()).await.unwrap();
    let locks = driver.database("fencelock").collection::<Bson>("locks");
    locks.delete_one(doc! { "_id": "a" }).await.unwrap();
    // The same client's next lease of that name must not hide the loss.
    let rival = patient_client(&server.url()).await;
    let next = spawn_waiter(&rival, &fair_lock_with_ttl(&client, "b")).await;
    assert!(rival.force_release("b").await.unwrap());
    for lease in [&deleted, &forced] {
        expect_soon("the notice", lease.lost()).await;
    }
    assert!(next.await.unwrap().is_held() && kept.is_held());
}

fn fair_lock_with_ttl(client: &Client, name: &str) -> Lock {
    client.lock_with(name, LockOptions::new().ttl(TTL).fair(true)).unwrap()
}

/// A cursor would outlast a process that ends without any clean-up, and slow the service's writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_neither_a_holder_nor_a_waiter_opens_a_cursor() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(1));
    let (url, server) = (set.url(), &set.members[0]);
    let (rival, client) = (patient_client(&url).await, patient_client(&url).await);
    let first = lock(&rival, "a", TTL).acquire().await.unwrap();
    let waiter = spawn_waiter(&rival, &lock(&client, "a", TTL)).await;
    tokio::time::sleep(ms(2_500)).await;
    assert_eq!(counter(server, "metrics.cursor.open.total"), 0);
    first.release().await.unwrap();
    let lease = waiter.await.unwrap();
    assert!(rival.force_release("a").await.unwrap());
    expect_soon("the notice", lease.lost()).await;
    assert_eq!(counter(server, "metrics.commands.getMore.total"), 0);
}
