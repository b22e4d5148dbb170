//! New processes, long work, cooldowns, flushes and evictions give no second holder either.

use std::time::Instant;

use fencelock::{Client, ErrorKind, Lease, LockOptions, LockState};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisCluster, RedisPair, RedisServer};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::probes::start_sticky_proxy;
use super::restarts::{LONG_TTL, PAST_GRACE, check_that_holders_go_first, spawn_rival};
use crate::common::{expect_soon, is_taken, lock, ms, wait_until};

async fn connect(url: &str) -> Client {
    Client::connect(url).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_client_that_starts_in_a_restart_lets_the_holder_go_first() {
    let mut server = RedisServer::start();
    let network = Proxy::to(server.port());
    let _lease = lock(&connect(&network.redis_url()).await, "a", LONG_TTL).acquire().await.unwrap();
    network.cut();
    server.restart();
    let rival = lock(&connect(&server.url()).await, "a", LONG_TTL);
    let (tried, ()) = tokio::join!(rival.try_acquire(), async {
        sleep(ms(500)).await;
        network.heal();
    });
    assert!(is_taken(tried));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_all_clients_of_a_cluster_node_count_one_grace_period() {
    let mut cluster = RedisCluster::start();
    let (idle, node) = (connect(&cluster.url()).await, cluster.master_of(cluster.slot("{b}")));
    lock(&idle, "{b}a", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    cluster.nodes[node].restart();
    let run_keys = || cluster.query::<Vec<String>>(node, &["KEYS", "fencelock:~fl1:r*"]);
    wait_until("the run key", || async { !run_keys().is_empty() }).await;
    for expected in [ms(700)..ms(2_500), ms(0)..ms(700)] {
        let (began, client) = (Instant::now(), connect(&cluster.url()).await);
        lock(&client, "{b}b", LONG_TTL).try_acquire().await.unwrap().release().await.unwrap();
        assert!(expected.contains(&began.elapsed()), "{:?}", began.elapsed());
    }
    assert_eq!(run_keys().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_process_that_flushes_a_young_server_waits_only_once() {
    let server = RedisServer::start();
    for round in 0..3 {
        server.query::<()>(&["FLUSHALL"]);
        let (began, client) = (Instant::now(), connect(&server.url()).await);
        lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().release().await.unwrap();
        assert_eq!(began.elapsed() > ms(1_400), round == 0, "{:?}", began.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_server_that_is_over_a_minute_old_has_no_grace_period_unless_it_was_promoted() {
    let (server, mut pair) = (RedisServer::start_with_clock(), RedisPair::start());
    server.step_clock(120);
    wait_until("the uptime", || async {
        server.query::<String>(&["INFO", "server"]).contains("uptime_in_seconds:12")
    })
    .await;
    pair.fail_over();
    for (server, has_grace) in [(&server, false), (&pair.primary, true)] {
        server.query::<()>(&["FLUSHALL"]);
        let (began, client) = (Instant::now(), connect(&server.url()).await);
        assert!(lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().is_held());
        assert_eq!(began.elapsed() > ms(1_400), has_grace, "{:?}", began.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_address_that_moves_before_the_promotion_gives_no_second_holder() {
    let mut pair = RedisPair::start();
    let address = Proxy::to(pair.primary.port());
    pair.replica.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
    check_that_holders_go_first(&address.redis_url(), async || {
        address.redirect(pair.replica.port());
        pair.primary.kill();
        sleep(PAST_GRACE).await;
        pair.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_the_restore_of_an_old_primary_s_lease_spares_the_new_primary_s_holder() {
    let mut pair = RedisPair::start();
    let address = Proxy::to(pair.primary.port());
    let old_client = connect(&address.redis_url()).await;
    pair.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    address.redirect(pair.replica.port());
    let new_client = connect(&address.redis_url()).await;
    let rightful = lock(&new_client, "a", LONG_TTL).acquire().await.unwrap();
    let stale = lock(&old_client, "a", LONG_TTL).acquire().await.unwrap();
    pair.primary.kill();
    wait_until("the loss", || async { stale.is_lost() }).await;
    sleep(ms(500)).await;
    stale.release().await.unwrap_err();
    rightful.renew().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_snapshot_whose_permits_have_expired_gets_them_all_back() {
    let mut server = RedisServer::start();
    let (client, options) = (connect(&server.url()).await, LockOptions::new().ttl(ms(3_000)));
    let permits = client.lock_with("a", options.limit(3)).unwrap();
    let leases = join_all([(); 3].map(async |()| permits.acquire().await.unwrap())).await;
    server.query::<()>(&["SAVE"]);
    sleep(ms(3_200)).await;
    server.restart();
    wait_until("the losses", || async { leases.iter().all(Lease::is_lost) }).await;
    assert!(is_taken(permits.try_acquire().await));
    assert_eq!(client.inspect("a").await.unwrap().holders.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_restored_keys_outlast_their_ttl_in_a_restart_a_flush_and_both() {
    let mut server = RedisServer::start();
    let (client, options) = (connect(&server.url()).await, LockOptions::new().ttl(ms(2_000)));
    let locks = [
        client.lock_with("plain", options.clone()),
        client.lock_with("reader", options.clone().shared()),
        client.lock_all_with(["one", "other"], options),
    ];
    let leases = join_all(locks.map(async |lock| lock.unwrap().acquire().await.unwrap())).await;
    for is_flush in [true, false, true] {
        if is_flush {
            server.query(&["FLUSHALL"])
        } else {
            server.restart()
        }
        sleep(ms(4_500)).await;
        assert!(!leases.iter().any(Lease::is_held));
        assert_eq!(client.list().await.unwrap().len(), 4, "{is_flush}");
    }
    server.query::<()>(&["DEL", "fencelock:plain"]);
    assert!(client.force_release("reader").await.unwrap());
    assert_eq!(leases[2].release().await.unwrap_err().kind(), ErrorKind::Lost);
    sleep(ms(1_500)).await;
    assert_eq!(client.list().await.unwrap().len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_live_client_restores_its_cooldowns_in_a_new_run_but_not_after_a_flush() {
    let mut server = RedisServer::start();
    let network = Proxy::to(server.port());
    let (client, rival) = (connect(&network.redis_url()).await, connect(&server.url()).await);
    let options = LockOptions::new().min_hold(LONG_TTL);
    let names = Vec::from_iter((0..1_000).map(|n| format!("job/{n}")));
    for (name, limit) in names.iter().zip([1, 2].into_iter().cycle()) {
        let job = client.lock_with(name, options.clone().limit(limit)).unwrap();
        job.acquire().await.unwrap().release().await.unwrap();
    }
    assert!(client.force_release(&names[0]).await.unwrap());
    server.restart();
    assert!(is_taken(lock(&rival, &names[998], LONG_TTL).try_acquire().await));
    let locks = rival.list().await.unwrap();
    assert_eq!(locks.iter().filter(|it| it.state == LockState::Cooldown).count(), 999);
    server.query::<()>(&["FLUSHALL"]);
    network.close_connections();
    sleep(ms(1_000)).await;
    assert_eq!(rival.list().await.unwrap().len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_release_that_only_reaches_the_new_run_still_gets_its_cooldown() {
    let mut server = RedisServer::start();
    let client = connect(&server.url()).await;
    let job = client.lock_with("a", LockOptions::new().min_hold(LONG_TTL)).unwrap();
    let lease = job.acquire().await.unwrap();
    server.kill();
    drop(lease);
    server.restart();
    assert!(is_taken(job.try_acquire().await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_full_cache_with_a_volatile_policy_gives_no_second_holder() {
    let server =
        RedisServer::start_with(&["--maxmemory", "6mb", "--maxmemory-policy", "volatile-ttl"]);
    let client = connect(&server.url()).await;
    let lease = lock(&client, "a", ms(2_000)).acquire().await.unwrap();
    let (rival, began) = (spawn_rival(&server.url(), "a").await, Instant::now());
    let (mut cache, page) = (server.blocking_connection(), "x".repeat(4_000));
    // A busy machine needs longer to fill the cache.
    for number in (0..).take_while(|number| *number < 3_000 || began.elapsed() < ms(7_000)) {
        redis::cmd("SETEX").arg(number).arg(3_600).arg(&page).exec(&mut cache).unwrap();
        sleep(ms(1)).await;
    }
    assert!(lease.is_lost(), "the lock wasn't evicted");
    assert!(!rival.is_finished(), "the lock had two holders");
    lease.release().await.unwrap_err();
    let released = Instant::now();
    assert!(expect_soon("the rival", rival).await.unwrap().is_held());
    assert!(released.elapsed() < ms(1_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_cooldown_returns_when_its_client_next_meets_a_run_that_was_hidden() {
    let mut server = RedisServer::start();
    let port = server.port();
    let client = connect(&start_sticky_proxy(move |_| port)).await;
    let job = client.lock_with("a", LockOptions::new().min_hold(LONG_TTL)).unwrap();
    job.acquire().await.unwrap().release().await.unwrap();
    server.restart();
    assert!(is_taken(job.try_acquire().await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_outside_a_block_a_flush_ends_a_lease_but_a_hidden_restart_does_not() {
    let mut server = RedisServer::start();
    let port = server.port();
    let url = start_sticky_proxy(move |_| port);
    // The holder's own renewal meets the new run long before a probe does.
    let client = connect(&format!("{url}?fl.restart_grace_ms=60000")).await;
    for is_flush in [true, false] {
        let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
        lease.set_in_block(false);
        if is_flush {
            server.query(&["FLUSHDB"])
        } else {
            server.restart()
        }
        assert_eq!(lease.renew().await.unwrap_err().kind(), ErrorKind::Lost);
        sleep(ms(1_000)).await;
        assert_eq!(server.query::<bool>(&["EXISTS", "fencelock:a"]), !is_flush);
    }
}
