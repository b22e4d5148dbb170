//! A client has more calls than its server answers.

use std::time::{Duration, Instant};

use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use futures_util::future::{join_all, try_join_all};
use mongodb::bson::doc;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::sleep;

use super::slow::mongodb_behind_proxy;
use crate::common::{expect_soon, fair_lock, is_taken, lock, ms, spawn_waiter, wait_until};

/// Starts an acquire of each lock at once, and returns their errors with the longest time of one.
async fn burst(
    locks: impl Iterator<Item = (Lock, Duration)>,
    timeout: Duration,
) -> (Vec<fencelock::Error>, Duration) {
    let call = |lock: Lock, work| async move {
        let start = Instant::now();
        let result = lock.acquire_timeout(timeout).await;
        let waited = start.elapsed();
        let Ok(lease) = result else { return (result.err(), waited) };
        sleep(work).await;
        lease.release().await.unwrap();
        (None, waited)
    };
    let calls = try_join_all(locks.map(|(lock, work)| tokio::spawn(call(lock, work))));
    let (errors, waits): (Vec<_>, Vec<_>) =
        expect_soon("the burst", calls).await.unwrap().into_iter().unzip();
    (errors.into_iter().flatten().collect(), waits.into_iter().max().unwrap())
}

/// The kinds of free lock whose calls wait for room.
#[derive(Clone, Copy, Debug)]
enum Shape {
    Names,
    Readers,
    Permits,
}

async fn check_overload(url: &str, proxy: &Proxy, request_timeout: Duration, shapes: &[Shape]) {
    // From 1,000 waiters on, the permits would count as busy.
    const CALLS: usize = 990;
    let client = Client::connect(url).await.unwrap();
    let bystander = client.lock("bystander").unwrap().acquire().await.unwrap();
    for shape in shapes {
        let lock = |number| match shape {
            Shape::Names => client.lock(&format!("order/{number}")),
            Shape::Readers => client.lock_with("config", LockOptions::new().shared()),
            Shape::Permits => client.lock_with("api", LockOptions::new().limit(1_000)),
        };
        let locks = |count| (0..count).map(|number| (lock(number).unwrap(), Duration::ZERO));
        let check_that_calls_work = async || {
            let (errors, _) = burst(locks(100), ms(30_000)).await;
            assert!(errors.is_empty(), "{shape:?}: {errors:?}");
        };
        // This also loads the scripts, and fills the driver's pool.
        check_that_calls_work().await;

        // A pool's new connection and its request must both fit in the retry interval of 2 s.
        // Otherwise, the errors rightly report a missing reply.
        proxy.inject(Direction::Replies, Fault::Delay((request_timeout / 10).min(ms(400))));
        let (errors, longest) = burst(locks(CALLS), ms(1_000)).await;
        assert!((1..CALLS).contains(&errors.len()), "{shape:?}: {} errors", errors.len());
        assert!(longest < request_timeout * 2 + ms(1_000), "{shape:?}: {longest:?}");
        for error in errors {
            let text = error.to_string();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{text}");
            assert!(text.contains(&proxy.host()) && text.contains("more calls than"), "{text}");
        }

        proxy.heal();
        assert_eq!(client.list().await.unwrap().len(), 1, "{shape:?} left something behind");
        check_that_calls_work().await;
    }
    bystander.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_limits_the_wait_for_a_slow_redis() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    check_overload(&proxy.redis_url(), &proxy, ms(2_000), &[Shape::Readers, Shape::Permits]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_limits_the_wait_for_a_slow_mongodb() {
    let (_set, proxy, url) = mongodb_behind_proxy();
    check_overload(&url, &proxy, ms(10_000), &[Shape::Names, Shape::Readers, Shape::Permits]).await;
}

/// The pool of MongoDB's driver 3.9 drops only two cancelled requests a second, so it would need
/// minutes to reach the next request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mongodb_client_recovers_from_a_backlog_of_cancelled_requests() {
    let (set, _proxy, url) = mongodb_behind_proxy();
    let client = Client::connect(&url).await.unwrap();
    let locks: Vec<_> = (0..400).map(|n| lock(&client, &format!("job/{n}"), ms(600_000))).collect();
    let leases = try_join_all(locks.iter().map(Lock::acquire)).await.unwrap();

    set.members[0].freeze();
    let renewals = try_join_all(leases.iter().map(Lease::renew));
    assert!(tokio::time::timeout(ms(2_000), renewals).await.is_err());
    set.members[0].thaw();

    wait_until("a reply", || async { client.inspect("job/0").await.is_ok() }).await;
    try_join_all(leases.iter().map(Lease::release)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timeout_limits_the_wait_for_a_slow_zookeeper() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    let url = format!("zookeeper://{}/", proxy.host());
    check_overload(&url, &proxy, ms(2_000), &[Shape::Names, Shape::Readers, Shape::Permits]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_try_gives_up_after_30_seconds_and_still_reports_a_busy_lock() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&format!("zookeeper://{}/", proxy.host())).await.unwrap();
    let busy = fair_lock(&client, "busy");
    let _holder = busy.acquire().await.unwrap();
    let _waiter = spawn_waiter(&client, &busy).await;
    proxy.inject(Direction::Replies, Fault::Delay(ms(300)));

    let locks = (0..4_000).map(|n| (client.lock(&format!("order/{n}")).unwrap(), Duration::ZERO));
    let behind_the_burst = async {
        wait_until("a backlog", || async { client.stats().iter().any(|it| it.waiting > 3_800) })
            .await;
        busy.try_acquire().await
    };
    let ((errors, longest), tried) = tokio::join!(burst(locks, Duration::ZERO), behind_the_burst);
    assert!((ms(30_000)..ms(33_000)).contains(&longest), "{longest:?}");
    assert!(errors.iter().all(|error| error.to_string().contains("more calls than")), "{errors:?}");
    assert!(!errors.is_empty() && is_taken(tried));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_semaphore_on_a_healthy_redis_only_gives_leases_and_timeouts() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&proxy.redis_url()).await.unwrap();
    let lock = client.lock_with("api", LockOptions::new().limit(1_000)).unwrap();
    let check = async |callers: u64| {
        let callers = (0..callers).map(|number| (lock.clone(), ms(number * 1_237 % 5_000)));
        let (errors, _) = burst(callers, ms(2_000)).await;
        let other = errors.iter().find(|error| error.kind() != ErrorKind::Timeout);
        assert!(other.is_none(), "{other:?}");
        errors.len()
    };
    assert!(check(1_500).await > 0, "the semaphore was never full");

    // Fewer than 1,000 waiters only know from the replies that the lock is busy. With some latency,
    // the last reply is often a grant.
    proxy.inject(Direction::Replies, Fault::Delay(ms(5)));
    for _ in 0..3 {
        let are_granted =
            || async { client.stats()[0].waiting == 0 && client.stats()[0].held > 500 };
        let (_, timeouts) = tokio::join!(check(1_000), async {
            wait_until("the first callers", are_granted).await;
            check(900).await
        });
        assert!(timeouts > 0);
    }
}

/// Readers of a free name arrive behind a long batch of new names, and must not wait for its end.
async fn check_readers_next_to_a_batch(url: &str, proxy: &Proxy) {
    const READERS: usize = 100;
    let client = Client::connect(url).await.unwrap();
    let start = |lock: Lock| {
        tokio::spawn(async move { lock.acquire().await.unwrap().release().await.unwrap() })
    };
    let start_name = |n| start(client.lock(&format!("order/{n}")).unwrap());
    let reader = client.lock_with("config", LockOptions::new().shared()).unwrap();
    let done = |calls: &[JoinHandle<()>]| calls.iter().filter(|it| it.is_finished()).count();
    // This fills the driver's pool.
    try_join_all((0..64).map(start_name)).await.unwrap();
    proxy.inject(Direction::Replies, Fault::Delay(ms(100)));

    let batch = Vec::from_iter((0..3_000).map(start_name));
    wait_until("the batch's start", || async { done(&batch) > 0 }).await;
    let readers = Vec::from_iter((0..READERS).map(|_| start(reader.clone())));
    wait_until("the readers", || async { done(&readers) > READERS * 9 / 10 }).await;
    let names = done(&batch);
    assert!((32..batch.len() * 2 / 3).contains(&names), "{names} names came first");
    batch.iter().chain(&readers).for_each(JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_a_batch_of_new_names_starves_no_readers_on_mongodb() {
    let (_set, proxy, url) = mongodb_behind_proxy();
    check_readers_next_to_a_batch(&url, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_a_batch_of_new_names_starves_no_readers_on_zookeeper() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    check_readers_next_to_a_batch(&format!("zookeeper://{}/", proxy.host()), &proxy).await;
}

/// Each release is repeated before its reply arrives, and the small pool sends few batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_no_release_of_a_burst_fails_on_a_slow_mongodb() {
    let server = block_in_place(MongoServer::start);
    let url = format!("mongodb://{}/?maxPoolSize=20", server.host());
    let client = Client::connect(&url).await.unwrap();
    let locks = Vec::from_iter((0..1_500).map(|n| client.lock(&format!("job/{n}")).unwrap()));
    let leases = try_join_all(locks.iter().map(Lock::acquire)).await.unwrap();
    let writes = ["update", "findAndModify"].as_slice();
    let slow = doc! { "failCommands": writes, "blockConnection": true, "blockTimeMS": 3_000 };
    block_in_place(|| server.fail_commands(i32::MAX, slow));
    let results = join_all(leases.iter().map(Lease::release)).await;
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    assert!(errors.is_empty(), "{} releases failed: {}", errors.len(), errors[0]);
}
