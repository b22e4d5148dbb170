//! A job that several instances start during a stall of their server runs late, and only once.

use fencelock::{Client, ClientOptions, ErrorKind, LockOptions};
use fencelock_testkit::redis::RedisServer;
use futures_util::future::join_all;

use crate::common::{HANG_TIMEOUT, expect_soon, ms, unless_taken};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: stalls a server"]
async fn a_job_runs_once_after_a_stall_slow() {
    let scheduled = || LockOptions::new().min_hold(ms(30_000));
    let run = async |stall, lazy, names: &[&str]| {
        let server = RedisServer::start();
        let url = server.url();
        let connect = |_| Client::connect_with(&url, ClientOptions::new().lazy(lazy));
        let clients = join_all((0..3).map(connect)).await;
        server.freeze();
        let tick = async |client: &fencelock::Result<Client>| {
            let lock = client.as_ref().unwrap().lock_all_with(names, scheduled()).unwrap();
            let Some(lease) = unless_taken(lock.try_acquire().await).unwrap() else { return 0 };
            lease.release().await.unwrap();
            1
        };
        let thaw = async {
            tokio::time::sleep(ms(stall)).await;
            server.thaw();
        };
        let (runs, ()) = tokio::join!(join_all(clients.iter().chain(&clients).map(tick)), thaw);
        assert_eq!(runs.iter().sum::<u32>(), 1, "{stall} ms, lazy: {lazy}, {names:?}");
    };
    tokio::join!(
        run(3_000, false, &["a"]),
        run(3_000, true, &["a"]),
        run(3_000, false, &["a", "b"]),
        run(8_000, false, &["a"]),
        run(8_000, true, &["a"]),
    );
}

#[tokio::test]
#[ignore = "slow: stalls a server"]
async fn only_a_job_without_a_request_timeout_outwaits_a_stall_slow() {
    let server = RedisServer::start();
    let options = || ClientOptions::new().connect_timeout(HANG_TIMEOUT);
    let plain = Client::connect_with(&server.url(), options()).await.unwrap();
    let hasty = Client::connect_with(&server.url(), options().request_timeout(ms(300))).await;
    let (hasty, new) = (hasty.unwrap(), LockOptions::new);
    server.freeze();
    let others = async {
        let attempt = plain.lock("a").unwrap();
        let hasty_job = hasty.lock_with("b", new().job()).unwrap();
        let wait = plain.lock_with("c", new().min_hold(ms(30_000)).timeout(ms(100))).unwrap();
        let short_job = plain.lock_with("d", new().min_hold(ms(1_000))).unwrap();
        let results = tokio::join!(
            attempt.try_acquire(),
            hasty_job.try_acquire(),
            wait.acquire(),
            short_job.try_acquire(),
        );
        for result in <[_; 4]>::from(results) {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
        }
        server.thaw();
    };
    let job = plain.lock_with("e", new().job()).unwrap();
    let (lease, ()) = tokio::join!(job.try_acquire(), expect_soon("the errors", others));
    assert!(lease.unwrap().is_held());
}

#[cfg(feature = "zookeeper")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: stalls a server"]
async fn one_instance_gets_a_job_after_a_stall_of_zookeeper_slow() {
    let server = tokio::task::block_in_place(fencelock_testkit::zookeeper::ZooKeeperServer::start);
    let (url, options) = (server.url(), ClientOptions::new().connect_timeout(HANG_TIMEOUT));
    let clients = join_all((0..3).map(|_| Client::connect_with(&url, options.clone()))).await;
    let job = |client: Client| client.lock_with("a", LockOptions::new().job()).unwrap();
    let locks = Vec::from_iter(clients.into_iter().map(|client| job(client.unwrap())));
    server.freeze();
    let thaw = async {
        tokio::time::sleep(ms(3_000)).await;
        server.thaw();
    };
    let (tried, ()) = tokio::join!(join_all(locks.iter().map(|lock| lock.try_acquire())), thaw);
    assert_eq!(tried.into_iter().filter_map(|it| unless_taken(it).unwrap()).count(), 1);
}
