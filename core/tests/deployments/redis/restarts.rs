//! A restart that loses data gives no second holder, with default settings.

use std::time::{Duration, Instant};

use fencelock::{Client, ErrorKind, Lease, LockOptions};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisCluster, RedisPair, RedisSentinel, RedisServer};
use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::common::{OtherProcess, expect_soon, is_taken, lock, ms, spawn_waiter, wait_until};

pub(super) const LONG_TTL: Duration = Duration::from_secs(60);
/// A time in which a rival that obeys nothing but the grace period would enter.
pub(super) const PAST_GRACE: Duration = Duration::from_millis(2_500);

/// Connects a client, which then tries a name every 10 ms until it has the lock.
pub(super) async fn spawn_rival(url: &str, name: &str) -> JoinHandle<Lease> {
    let lock = lock(&Client::connect(url).await.unwrap(), name, LONG_TTL);
    tokio::spawn(async move {
        loop {
            match lock.try_acquire().await {
                Ok(lease) => return lease,
                Err(_) => sleep(ms(10)).await,
            }
        }
    })
}

/// Holds each kind of lease through `restart`, which must lose them all.
pub(super) async fn check_that_holders_go_first(url: &str, restart: impl AsyncFnOnce()) {
    let (client, options) = (Client::connect(url).await.unwrap(), LockOptions::new().ttl(LONG_TTL));
    let locks = [
        client.lock_with("{b}plain", options.clone()),
        client.lock_with("{b}fixed", options.clone().renew(false)),
        client.lock_with("{b}reader", options.clone().shared()),
        client.lock_with("{b}permit", options.clone().limit(2)),
        client.lock_all_with(["{b}one", "{c}other"], options),
    ];
    let leases = join_all(locks.map(async |lock| lock.unwrap().acquire().await.unwrap())).await;
    let names = ["{b}plain", "{b}fixed", "{b}reader", "{b}permit", "{b}one", "{c}other"];
    let mut rivals = join_all(names.map(|name| spawn_rival(url, name))).await;
    let waiter = Client::connect(url).await.unwrap();
    let queued = lock(&client, "{b}queued", LONG_TTL).acquire().await.unwrap();
    rivals.push(spawn_waiter(&waiter, &lock(&waiter, "{b}queued", LONG_TTL)).await);
    let leases = Vec::from_iter(leases.into_iter().chain([queued]));

    restart().await;
    wait_until("the losses", || async { leases.iter().all(Lease::is_lost) }).await;
    sleep(PAST_GRACE).await;
    assert!(rivals.iter().all(|rival| !rival.is_finished()), "a lock had two holders");
    for lease in &leases {
        assert_eq!(lease.release().await.unwrap_err().kind(), ErrorKind::Lost);
    }
    let released = Instant::now();
    expect_soon("the rivals", join_all(rivals)).await;
    assert!(released.elapsed() < ms(5_000), "a key has outlasted its release");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_empty_restart_gives_no_second_holder() {
    let mut server = RedisServer::start();
    check_that_holders_go_first(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_restart_that_slowly_loads_an_older_snapshot_gives_no_second_holder() {
    let slowly = ["--key-load-delay", "5000", "--loading-process-events-interval-bytes", "1024"];
    let mut server = RedisServer::start_with(&slowly);
    let pairs = Vec::from_iter((0..600).map(|n| (format!("cache/{n}"), n.to_string().repeat(20))));
    redis::cmd("MSET").arg(pairs).exec(&mut server.blocking_connection()).unwrap();
    server.query::<()>(&["SAVE"]);
    check_that_holders_go_first(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_snapshot_with_the_previous_holders_gives_no_second_holder_when_their_keys_expire() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let short = LockOptions::new().ttl(ms(2_000));
    let earlier = [("{b}plain", false), ("{b}fixed", true), ("{b}reader", false)].map(
        async |(name, is_shared)| {
            let options = if is_shared { short.clone().shared() } else { short.clone() };
            client.lock_with(name, options).unwrap().acquire().await.unwrap()
        },
    );
    let earlier = join_all(earlier).await;
    server.query::<()>(&["SAVE"]);
    join_all(earlier.iter().map(Lease::release)).await;
    check_that_holders_go_first(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_the_grace_period_only_begins_when_the_server_accepts_writes() {
    let mut server = RedisServer::start();
    server.add_arguments(&["--min-replicas-to-write", "1"]);
    check_that_holders_go_first(&server.url(), async || {
        server.restart();
        sleep(PAST_GRACE).await;
        server.query::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_a_restart_that_keeps_the_data_does_not_undo_a_forced_release() {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let (client, operator) =
        (Client::connect(&server.url()).await, Client::connect(&server.url()).await);
    let (client, operator) = (client.unwrap(), operator.unwrap());
    let mut hung = Vec::new();
    for (name, limit, has_successor) in [("a", 1, false), ("b", 1, true), ("c", 2, false)] {
        let options = LockOptions::new().ttl(LONG_TTL).renew(false).limit(limit);
        hung.push(client.lock_with(name, options).unwrap().acquire().await.unwrap());
        assert!(operator.force_release(name).await.unwrap());
        if has_successor {
            lock(&operator, name, LONG_TTL).acquire().await.unwrap().release().await.unwrap();
        }
    }
    server.restart();
    wait_until("the losses", || async { hung.iter().all(Lease::is_lost) }).await;
    sleep(ms(500)).await;
    assert_eq!(server.query::<u8>(&["EXISTS", "fencelock:a", "fencelock:b", "fencelock:c"]), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_a_restart_that_keeps_the_data_restores_no_permit_that_a_token_has_ended() {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    let operator = Client::connect(&server.url()).await.unwrap();
    let permits = client.lock_with("a", LockOptions::new().ttl(LONG_TTL).limit(3)).unwrap();
    let leases = join_all([(); 3].map(async |()| permits.acquire().await.unwrap())).await;
    // The holders must only find out after the restart.
    network.cut();
    for lease in &leases[..2] {
        assert!(operator.force_release_lease("a", lease.token()).await.unwrap());
    }
    server.restart();
    network.heal();
    wait_until("the losses", || async { leases[..2].iter().all(Lease::is_lost) }).await;
    sleep(ms(500)).await;
    let holders = operator.inspect("a").await.unwrap().holders;
    assert_eq!(Vec::from_iter(holders.iter().map(|h| h.token)), [Some(leases[2].token())]);
    leases[2].renew().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_address_that_moves_to_a_running_server_gives_no_second_holder() {
    let (old, new) = (RedisServer::start(), RedisServer::start());
    let address = Proxy::to(old.port());
    let switch = async || {
        address.cut();
        sleep(ms(3_000)).await;
        address.redirect(new.port());
        address.heal();
    };
    check_that_holders_go_first(&address.redis_url(), switch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_a_repeated_release_reports_the_overlap_of_a_failover() {
    let mut pair = RedisPair::start();
    let network = Proxy::to(pair.primary.port());
    let holder = lock(&Client::connect(&network.redis_url()).await.unwrap(), "a", LONG_TTL);
    holder.acquire().await.unwrap().release().await.unwrap();
    pair.attach_replica();
    pair.detach_replica();
    let lease = holder.acquire().await.unwrap();
    network.pause_connections();
    pair.fail_over();
    spawn_rival(&pair.url(), "a").await.await.unwrap().release().await.unwrap();
    network.redirect(pair.primary.port());
    assert_eq!(lease.release().await.unwrap_err().kind(), ErrorKind::Lost);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_restored_lease_that_is_dropped_as_the_process_exits_is_free_at_once() {
    let mut server = RedisServer::start();
    let network = Proxy::to(server.port());
    let mut holder = OtherProcess::start(&network.redis_url());
    holder.acquire("a", LONG_TTL);
    server.restart();
    wait_until("the restore", || async { server.query(&["EXISTS", "fencelock:a"]) }).await;
    network.delay(ms(20));
    holder.drop_and_exit("a");
    assert!(!server.query::<bool>(&["EXISTS", "fencelock:a"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_empty_restart_under_sentinel_gives_no_second_holder() {
    let mut service = RedisSentinel::start_with_default_times(1);
    check_that_holders_go_first(&service.url(), async || service.servers[0].restart()).await;
}

/// Only one node restarts, so the lock of several names loses one name and must keep the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_empty_restart_of_a_cluster_node_gives_no_second_holder() {
    let mut cluster = RedisCluster::start();
    let node = cluster.master_of(cluster.slot("{b}"));
    assert_ne!(node, cluster.master_of(cluster.slot("{c}")));
    check_that_holders_go_first(&cluster.url(), async || cluster.nodes[node].restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_idle_holder_finds_out_within_half_a_second_even_after_a_long_outage() {
    let mut server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "default", "-info"]);
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    server.kill();
    sleep(ms(10_000)).await;
    server.restart();
    let back = Instant::now();
    wait_until("the loss", || async { lease.is_lost() }).await;
    assert!(back.elapsed() < ms(500), "{:?}", back.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_holder_that_may_never_release_frees_its_name_within_a_ttl_of_seeing_the_loss() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = lock(&client, "a", ms(6_000)).acquire().await.unwrap();
    lease.set_in_block(false);
    let (earliest, rival) = (Instant::now() + ms(5_700), spawn_rival(&server.url(), "a").await);
    server.restart();
    wait_until("the loss", || async { !lease.report_held() }).await;
    let deadline = Instant::now() + ms(6_000);
    assert!(expect_soon("the rival", rival).await.unwrap().is_held());
    assert!((earliest..deadline + ms(700)).contains(&Instant::now()));
    assert!(lease.is_lost());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_a_deleted_lease_is_not_restored() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    server.query::<()>(&["DEL", "fencelock:a"]);
    server.query::<()>(&["CLIENT", "KILL", "TYPE", "normal"]);
    wait_until("the loss", || async { lease.is_lost() }).await;
    sleep(ms(300)).await;
    let asked = Instant::now();
    assert!(lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().is_held());
    assert!(asked.elapsed() < ms(1_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g13_only_a_forced_close_or_a_forced_release_takes_the_lock_from_a_forgotten_lease() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let acquire = async |name| lock(&client, name, LONG_TTL).acquire().await.unwrap();
    let leases = join_all(["broken", "released", "closed"].map(acquire)).await;
    server.restart();
    let exists = |name| server.query::<bool>(&["EXISTS", &format!("fencelock:{name}")]);
    wait_until("the keys", || async { ["broken", "released", "closed"].into_iter().all(exists) })
        .await;
    let other = Client::connect(&server.url()).await.unwrap();
    assert!(other.force_release("broken").await.unwrap() && !exists("broken"));
    client.close().await;
    assert!(is_taken(lock(&other, "released", LONG_TTL).try_acquire().await));
    leases[1].release().await.unwrap_err();
    let released = Instant::now();
    wait_until("the release", || async { !exists("released") }).await;
    assert!(released.elapsed() < ms(5_000) && exists("closed"));
    client.force_close().await;
    assert!(!exists("closed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_try_gets_its_answer_in_the_grace_period_and_an_idle_client_pays_nothing_later() {
    let mut server = RedisServer::start();
    let (busy, idle) = (Client::connect(&server.url()).await, Client::connect(&server.url()).await);
    server.restart();
    let back = Instant::now();
    assert!(lock(&busy.unwrap(), "a", ms(300)).try_acquire().await.unwrap().is_held());
    assert!(back.elapsed() > ms(1_000), "there was no grace period");
    sleep(ms(1_500)).await;
    let asked = Instant::now();
    assert!(lock(&idle.unwrap(), "b", LONG_TTL).try_acquire().await.unwrap().is_held());
    assert!(asked.elapsed() < ms(500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_client_reconnects_only_once() {
    let server = RedisServer::start();
    let address = Proxy::to(server.port());
    let client = Client::connect(&address.redis_url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    lease.release().await.unwrap();
    sleep(ms(500)).await;
    let accepted = address.accepted();
    for _ in 0..3 {
        address.close_connections();
        sleep(ms(700)).await;
    }
    assert_eq!(address.accepted(), accepted + 1);
}
