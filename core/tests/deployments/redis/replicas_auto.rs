//! `replicas=auto`: a grant waits for one replica if any shows an offset above 0.

use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, Error, ErrorKind, LockOptions, Replicas, Safety};
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::{
    CommandProxy, RedisCluster, RedisPair, RedisSentinel, RedisServer, calls, wait_for_replicas,
};
use futures_util::future::join_all;

use crate::common::{expect_soon, is_taken, lock, ms, spawn_waiter, wait_until};

const LONG_TTL: Duration = Duration::from_secs(60);
/// This hash tag puts all locks on the first node of a cluster, which has the replica.
const PREFIX: &str = "{b}:";

async fn connect(url: &str) -> Result<Client, Error> {
    Client::connect_with(url, ClientOptions::new().prefix(PREFIX).replicas(Replicas::Auto)).await
}

fn wait_for_replica(primary: &RedisServer) {
    wait_for_replicas(&mut primary.blocking_connection(), PREFIX, 1);
}

fn assert_names_the_replica(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("replica did not acknowledge"), "{error}");
}

/// Freezes the last server, which is the only replica of the first, and then kills the replica.
async fn freeze_and_kill_the_replica(url: &str, servers: &mut [RedisServer]) {
    let [primary, .., replica] = servers else { panic!("no replica") };
    wait_for_replica(primary);
    let (client, other) = (connect(url).await.unwrap(), connect(url).await.unwrap());
    let held = lock(&client, "held", ms(3_000)).acquire().await.unwrap();
    let handed_over = lock(&client, "wanted", LONG_TTL).acquire().await.unwrap();
    let claim = spawn_waiter(&other, &lock(&other, "wanted", LONG_TTL)).await;
    let travelling = lock(&client, "travels", LONG_TTL).acquire().await.unwrap();
    replica.freeze();

    let detached = travelling.detach().await.unwrap();
    let resume = tokio::spawn(async move { other.resume(&detached).await });
    // Each waiter retries several times, and then finds its own earlier grant.
    let waiters = join_all((0..20).map(|n| {
        let options = if n % 4 == 0 { LockOptions::new().shared() } else { LockOptions::new() };
        let lock = client.lock_with(&format!("free {n}"), options).unwrap();
        async move { lock.acquire_timeout(ms(7_000)).await }
    }));
    let meanwhile = async {
        let error = lock(&client, "tried", LONG_TTL).try_acquire().await.unwrap_err();
        assert_names_the_replica(&error);
        assert!(is_taken(lock(&client, "held", LONG_TTL).try_acquire().await));
        handed_over.release().await.unwrap();
        // Behind the waiters' WAITs, most renewals would take 50 ms or more.
        let mut slow = 0;
        for _ in 0..40 {
            let start = Instant::now();
            held.renew().await.unwrap();
            slow += u32::from(start.elapsed() >= ms(45));
        }
        assert!(slow < 10, "{slow} renewals were slow");
    };
    for result in tokio::join!(waiters, meanwhile).0 {
        assert_names_the_replica(&result.unwrap_err());
    }
    assert!(!claim.is_finished() && !resume.is_finished());
    held.release().await.unwrap();
    wait_until("the withdrawal of the unconfirmed grants", || async {
        client.list().await.unwrap().len() == ["wanted", "travels"].len()
    })
    .await;

    replica.kill();
    expect_soon("the handover", claim).await.unwrap().release().await.unwrap();
    expect_soon("the resume", resume).await.unwrap().unwrap().release().await.unwrap();
    assert!(lock(&client, "tried", LONG_TTL).try_acquire().await.unwrap().is_held());
}

/// Kills the primary right after a grant. Its successor has the lease, but no replica.
async fn kill_the_primary(url: &str, primary: &mut RedisServer) {
    wait_for_replica(primary);
    let (client, other) = (connect(url).await.unwrap(), connect(url).await.unwrap());
    let kept = lock(&client, "kept", LONG_TTL).acquire().await.unwrap();
    primary.kill();
    lock(&client, "free", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    kept.renew().await.unwrap();
    let waiting = spawn_waiter(&client, &lock(&other, "kept", LONG_TTL)).await;
    kept.release().await.unwrap();
    assert!(expect_soon("the handover", waiting).await.unwrap().token() > kept.token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_behind_one_address_a_frozen_replica_stops_only_grants() {
    let RedisPair { primary, replica, .. } = RedisPair::start();
    freeze_and_kill_the_replica(&primary.url(), &mut [primary, replica]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_on_a_cluster_a_frozen_replica_stops_only_grants() {
    let mut cluster = RedisCluster::start_with(1, &["--cluster-node-timeout", "60000"]);
    wait_for_replica(&cluster.nodes[0]);
    cluster.wait_for_replica_in_slots(0);
    freeze_and_kill_the_replica(&cluster.url(), &mut cluster.nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_under_sentinel_locks_continue_on_a_new_primary_without_replicas() {
    let mut service = RedisSentinel::start(1);
    kill_the_primary(&service.url(), &mut service.servers[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_on_a_cluster_locks_continue_on_a_new_primary_without_replicas() {
    let mut cluster = RedisCluster::start_with(1, &["--cluster-node-timeout", "2000"]);
    kill_the_primary(&cluster.url(), &mut cluster.nodes[0]).await;
}

/// Waits until the primary lists a replica that needs minutes to load, and then acquires locks.
async fn acquire_while_the_replica_loads(url: &str, primary: &RedisServer) {
    primary.wait_for_replication_info("state=online,offset=0,");
    let client = connect(url).await.unwrap();
    for _ in 0..20 {
        let lease = lock(&client, "a", LONG_TTL).try_acquire().await.unwrap();
        lease.release().await.unwrap();
    }
    assert!(primary.query::<String>(&["INFO", "replication"]).contains("online,offset=0,"));
}

/// Many small keys, a few large ones, and a few small ones: their number, their size, and the
/// microseconds in which a replica loads one.
const DATASETS: [(u32, usize, &str); 3] =
    [(2_000, 1, "100000"), (100, 20_000, "2000000"), (100, 1, "2000000")];

fn fill(primary: &RedisServer, keys: u32, value: &str) {
    let pairs: Vec<_> = (0..keys).map(|n| (format!("cache:{n}"), value)).collect();
    redis::cmd("MSET").arg(pairs).exec(&mut primary.blocking_connection()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_under_sentinel_locks_continue_while_the_old_primary_reloads() {
    for (keys, size, delay) in DATASETS {
        let mut service = RedisSentinel::start(1);
        fill(&service.servers[0], keys, &"x".repeat(size));
        wait_for_replica(&service.servers[0]);
        service.servers[0].kill();
        // `connect` doesn't retry, and would go to the old primary while most sentinels name it.
        let is_over = || async { service.all_name_primary(service.servers[1].port()) };
        wait_until("the failover", is_over).await;
        // A busy machine must not cause a second failover.
        service.set_option("down-after-milliseconds", "600000");
        service.servers[0].restart();
        service.servers[0].query::<()>(&["CONFIG", "SET", "key-load-delay", delay]);
        // The sentinels would send this command after 8 s.
        let port = service.servers[1].port().to_string();
        service.servers[0].query::<()>(&["REPLICAOF", "127.0.0.1", &port]);
        acquire_while_the_replica_loads(&service.url(), &service.servers[1]).await;
    }
}

/// The primary's offset only starts to count with its first replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_locks_continue_while_the_first_replica_loads() {
    for (keys, size, delay) in DATASETS {
        let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
        fill(&primary, keys, &"x".repeat(size));
        primary.query::<()>(&["ACL", "SETUSER", "locks", "on", ">secret", "~*", "&*", "+@all"]);
        primary.query::<()>(&["ACL", "SETUSER", "locks", "-info"]);
        let port = primary.port().to_string();
        let replica = RedisServer::start_with(&["--key-load-delay", delay]);
        replica.query::<()>(&["REPLICAOF", "127.0.0.1", &port]);
        acquire_while_the_replica_loads(&primary.url(), &primary).await;
        let without_info = primary.url().replace("//", "//locks:secret@");
        acquire_while_the_replica_loads(&without_info, &primary).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_frozen_replica_stops_grants_although_another_one_loads() {
    let pair = RedisPair::start();
    fill(&pair.primary, 100, "x");
    let loading = RedisServer::start_with(&["--key-load-delay", "2000000"]);
    loading.query::<()>(&["REPLICAOF", "127.0.0.1", &pair.primary.port().to_string()]);
    pair.primary.wait_for_replication_info("state=online,offset=0,");
    pair.replica.freeze();
    let client = connect(&pair.primary.url()).await.unwrap();
    assert_names_the_replica(&lock(&client, "a", LONG_TTL).try_acquire().await.unwrap_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_that_run_at_once_each_find_that_a_frozen_replica_stops_grants() {
    let pair = RedisPair::start();
    pair.replica.freeze();
    let check = async |_| connect(&pair.url()).await.unwrap().guarantees().await.unwrap();
    for found in join_all((0..3).map(check)).await {
        let outage = found.iter().find(|it| it.subject == "outage");
        assert_eq!(outage.map(|it| it.safety), Some(Safety::Risk), "{found:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_one_of_two_replicas_is_enough() {
    let service = RedisSentinel::start_with_default_times(2);
    wait_for_replicas(&mut service.servers[0].blocking_connection(), PREFIX, 2);
    service.servers[1].freeze();
    let client = connect(&service.url()).await.unwrap();
    assert!(lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().is_held());
}

/// New grants keep coming, so the replica never has the newest write of the client's connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_lagging_replica_that_joins_later_has_each_granted_lock() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let client = connect(&format!("{}?protocol=3", primary.url())).await.unwrap();
    lock(&client, "alone", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    let link = Proxy::to(primary.port());
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &link.port().to_string()]);
    wait_for_replica(&primary);
    link.inject(Direction::Replies, Fault::Delay(ms(200)));
    let acquire = async |n: u64| {
        // The client relies on its report without a replica for 100 ms.
        tokio::time::sleep(ms(100 + 40 * n)).await;
        let lease = lock(&client, &n.to_string(), LONG_TTL).try_acquire().await.unwrap();
        let holder: String = replica.query(&["GET", &format!("{PREFIX}{n}")]);
        assert!(holder.contains(&lease.owner()), "{holder}");
    };
    join_all((0..80).map(acquire)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_costs_one_round_trip_and_only_attempts_send_wait() {
    let pair = RedisPair::start();
    let link = Proxy::to(pair.primary.port());
    let lock = lock(&connect(&link.redis_url()).await.unwrap(), "a", LONG_TTL);
    lock.acquire().await.unwrap().release().await.unwrap();
    link.delay(ms(150));
    let mut fastest = Duration::MAX;
    let mut connection = pair.primary.connection().await.unwrap();
    for _ in 0..3 {
        let start = Instant::now();
        let lease = lock.acquire().await.unwrap();
        fastest = fastest.min(start.elapsed());
        let before = calls(&mut connection, &["wait"]).await.unwrap();
        lease.renew().await.unwrap();
        lease.release().await.unwrap();
        assert_eq!(calls(&mut connection, &["wait"]).await.unwrap(), before);
    }
    assert!(fastest < ms(600), "{fastest:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_connect_names_a_reply_that_it_cannot_use() {
    let server = RedisServer::start();
    let script = |source: &str| ["EVAL", source, "0"].map(str::to_owned).to_vec();
    for (command, replacement) in [
        ("ROLE", script("return {'master', {}}")),
        ("ROLE", script("return {'master', '42'}")),
        ("ROLE", script("return {'active-replica', 'b', 6379, 'connected', 42}")),
        ("WAIT", CommandProxy::rejection("ERR handle request, command is not allowed")),
    ] {
        let proxy = CommandProxy::to(server.port(), move |words| {
            Some(if words[0] == command { replacement.clone() } else { words })
        });
        let error = connect(&proxy.url()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        assert!(error.to_string().contains(command), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_connect_names_a_missing_command() {
    for command in ["WAIT", "ROLE"] {
        let server = RedisServer::start_with(&["--rename-command", command, ""]);
        let disconnecting =
            CommandProxy::to(server.port(), move |words| (words[0] != command).then_some(words));
        for url in [server.url(), disconnecting.url()] {
            let error = connect(&url).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
            assert!(error.to_string().contains(&format!("lacks {command}")), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_the_documented_permissions_are_needed_and_enough() {
    let page = include_str!("../../../docs/backends/redis.md");
    let user = page.lines().find(|line| line.starts_with("ACL SETUSER fencelock")).unwrap();
    let pair = RedisPair::start();
    let url = pair.url().replace("//", "//fencelock:secret@") + "?fl.replicas=auto";
    for denied in ["-wait", "-role"] {
        pair.primary.query::<()>(&user.split(' ').collect::<Vec<_>>());
        let lock = lock(&Client::connect(&url).await.unwrap(), "a", LONG_TTL);
        lock.acquire().await.unwrap().release().await.unwrap();
        pair.primary.query::<()>(&["ACL", "SETUSER", "fencelock", denied]);
        // A grant relies on a ROLE of the last 100 ms.
        tokio::time::sleep(ms(100)).await;
        for error in [lock.acquire().await.unwrap_err(), Client::connect(&url).await.unwrap_err()] {
            assert_eq!(error.kind(), ErrorKind::AuthFailed, "{error}");
        }
    }
}
