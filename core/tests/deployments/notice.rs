//! A holder finds out at once that the server has dropped its lease. `--nocapture` shows the times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fencelock::{Client, Lease, LockOptions};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::redis::{
    CommandProxy, RedisCluster, RedisSentinel, RedisServer, calls, sentinel,
};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use mongodb::bson::{Document, doc};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::common::{expect_soon, lock, ms, shared_url, wait_until};

/// The first renewal only follows after 200 s, or on ZooKeeper after several seconds.
const TTL: Duration = Duration::from_secs(600);
/// The limit for a notice on a busy machine.
const PATIENCE: Duration = Duration::from_secs(3);
/// An age at which a lease is watched.
const LONG: Duration = Duration::from_millis(300);
/// The longest time from the start of a lease until MongoDB's first read of it.
const LONG_ON_MONGODB: Duration = Duration::from_millis(1_300);

/// Drops each kind of lease with `event`, before and after its watch has begun, and after a renewal.
async fn check_notice(title: &str, url: &str, event: impl AsyncFn(&str)) {
    let (client, options) = (Client::connect(url).await.unwrap(), LockOptions::new().ttl(TTL));
    let mut kinds =
        vec![(options.clone(), 1), (options.clone().renew(false), 1), (options.clone(), 3)];
    if !url.contains("node_layout=plain") {
        kinds.extend([(options.clone().shared(), 1), (options.limit(3), 1)]);
    }
    let (mut times, long) =
        (Vec::new(), if url.starts_with("mongodb") { LONG_ON_MONGODB } else { LONG });
    for (kind, (options, count)) in kinds.into_iter().enumerate() {
        for round in 0..3 {
            let names = Vec::from_iter((0..count).map(|n| format!("{title}-{kind}-{round}-{n}")));
            let lock = client.lock_all_with(&names, options.clone()).unwrap();
            let lease = lock.acquire().await.unwrap();
            sleep(long * round.min(1)).await;
            if round == 2 {
                lease.renew().await.unwrap();
                sleep(ms(50)).await;
            }
            let began = Instant::now();
            event(names.last().unwrap()).await;
            // In the first round, the watch has yet to begin.
            let limit = if round == 0 { PATIENCE + (long - LONG) } else { PATIENCE };
            assert!(timeout(limit, lease.lost()).await.is_ok(), "{names:?}: no notice");
            times.extend((round > 0).then(|| began.elapsed()));
        }
    }
    times.sort_unstable();
    println!("{title}: median {:?}, slowest {:?}", times[times.len() / 2], times[times.len() - 1]);
}

async fn check_forced_release(title: &str, url: &str) {
    let admin = Client::connect(url).await.unwrap();
    let event = async |name: &str| assert!(admin.force_release(name).await.unwrap());
    check_notice(&format!("{title}-force"), url, event).await;
    let promise = if url.starts_with("mongodb") { "within about a second" } else { "at once" };
    assert!(notice_text(url).await.contains(promise));
}

/// Checks all four events. `primaries` has the port of each server that stores locks.
async fn check_redis(title: &str, url: &str, primaries: &[u16]) {
    // A cluster's other nodes reject a key.
    let on_all = |command: &[&str]| {
        let query = |port: &u16| sentinel::query::<()>(*port, command).is_ok();
        assert!(primaries.iter().filter(|port| query(port)).count() > 0, "{command:?}");
    };
    check_forced_release(title, url).await;
    let delete = async |name: &str| on_all(&["DEL", &format!("fencelock:{name}")]);
    check_notice(&format!("{title}-del"), url, delete).await;
    check_notice(&format!("{title}-flush"), url, async |_| on_all(&["FLUSHALL"])).await;
    on_all(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    let evict = async |_: &str| {
        on_all(&["CONFIG", "SET", "maxmemory", "1"]);
        on_all(&["CONFIG", "SET", "maxmemory", "0"]);
    };
    check_notice(&format!("{title}-evict"), url, evict).await;
}

async fn notice_text(url: &str) -> String {
    let guarantees = Client::connect(url).await.unwrap().guarantees().await.unwrap();
    guarantees.into_iter().find(|guarantee| guarantee.subject == "notice").unwrap().text
}

async fn hold(client: &Client, name: &str, options: LockOptions) -> Lease {
    let lease = client.lock_with(name, options.ttl(TTL)).unwrap().acquire().await.unwrap();
    sleep(LONG).await;
    lease
}

/// Returns a proxy, and the number of leases that its clients have read in order to track them.
fn count_reads(server: &RedisServer) -> (CommandProxy, Arc<AtomicUsize>) {
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = reads.clone();
    let proxy = CommandProxy::to(server.port(), move |words| {
        let count = match words[0].as_str() {
            "GET" | "ZSCORE" => 1,
            "EVAL" if words[1].contains("those owner values") => words.len() - 5,
            _ => 0,
        };
        counter.fetch_add(count, Ordering::Relaxed);
        Some(words)
    });
    (proxy, reads)
}

fn tracked_keys(server: &RedisServer) -> usize {
    let info = server.query::<String>(&["INFO", "stats"]);
    let count = info.lines().find_map(|line| line.strip_prefix("tracking_total_keys:"));
    count.unwrap().parse().unwrap()
}

fn is_redis_6(server: &RedisServer) -> bool {
    server.query::<String>(&["INFO", "server"]).contains("redis_version:6.")
}

fn tracking_connections(clients: &str) -> usize {
    let flags = clients.split(' ').filter_map(|field| field.strip_prefix("flags="));
    flags.filter(|flags| flags.contains('t')).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_one_redis_reports_each_dropped_lease() {
    let server = RedisServer::start();
    check_redis("redis", &server.url(), &[server.port()]).await;
    check_forced_release("redis-database", &format!("{}3", server.url())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_primary_under_sentinel_reports_each_dropped_lease() {
    let sentinel = block_in_place(|| RedisSentinel::start(1));
    check_redis("sentinel", &sentinel.url(), &[sentinel.primary()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_each_node_of_a_cluster_reports_each_dropped_lease() {
    let cluster = block_in_place(RedisCluster::start);
    let ports = Vec::from_iter(cluster.nodes.iter().map(RedisServer::port));
    check_redis("cluster", &cluster.url(), &ports).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_mongodb_reports_each_dropped_lease() {
    let shared = shared_url("MONGODB");
    let name = format!("notice-{}", std::process::id());
    let url = format!("{shared}&fl.collection=deployments.{name}");
    check_forced_release("mongodb", &url).await;
    let driver = mongodb::Client::with_uri_str(shared.split("&fl.").next().unwrap()).await.unwrap();
    let locks = driver.database("deployments").collection::<Document>(&name);
    let delete = async |name: &str| drop(locks.delete_one(doc! { "_id": name }).await.unwrap());
    check_notice("mongodb-delete", &url, delete).await;
    let lease = hold(&Client::connect(&url).await.unwrap(), "a", LockOptions::new()).await;
    locks.drop().await.unwrap();
    expect_soon("the notice of a dropped collection", lease.lost()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_zookeeper_reports_each_dropped_lease() {
    let server = block_in_place(ZooKeeperServer::start);
    // A forced release deletes the holder's znode, as any other program would.
    check_forced_release("zookeeper", &server.url()).await;
    check_forced_release("zookeeper-plain", &format!("{}?fl.node_layout=plain", server.url()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_the_notice_works_again_after_a_failover() {
    let sentinel = block_in_place(|| RedisSentinel::start(1));
    let (client, old) = (Client::connect(&sentinel.url()).await.unwrap(), sentinel.primary());
    let lease = hold(&client, "a", LockOptions::new()).await;
    sentinel.query_sentinel::<()>(&["SENTINEL", "FAILOVER", sentinel::SERVICE]);
    let query = |command: &[&str]| sentinel::query::<String>(sentinel.primary(), command);
    wait_until("a connection that tracks keys on the new primary", || async {
        sleep(ms(100)).await;
        sentinel.primary() != old
            && query(&["CLIENT", "LIST"]).is_ok_and(|it| tracking_connections(&it) == 1)
    })
    .await;
    assert!(lease.is_held());
    query(&["FLUSHALL"]).unwrap();
    expect_soon("the notice", lease.lost()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_forced_release_reaches_a_reader_of_a_busy_lock_that_reads_rarely() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let lease = hold(&client, "a", LockOptions::new().shared()).await;
    let mut stats = server.connection().await.unwrap();
    let reader = other.lock_with("a", LockOptions::new().shared()).unwrap();
    reader.acquire().await.unwrap().release().await.unwrap();
    let before = calls(&mut stats, &["eval"]).await.unwrap();
    for _ in 0..50 {
        reader.acquire().await.unwrap().release().await.unwrap();
        sleep(ms(10)).await;
    }
    assert!(
        calls(&mut stats, &["eval"]).await.unwrap() - before <= 4,
        "the holder reads too often"
    );
    assert!(other.force_release("a").await.unwrap());
    assert!(timeout(PATIENCE, lease.lost()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_long_leases_share_one_connection_and_their_renewals_cost_no_read() {
    for options in [LockOptions::new(), LockOptions::new().shared()] {
        let server = RedisServer::start();
        let (proxy, reads) = count_reads(&server);
        let client = Client::connect(&proxy.url()).await.unwrap();
        let mut leases = Vec::new();
        for number in 0..200 {
            let lock = client.lock_with(&number.to_string(), options.clone().ttl(TTL)).unwrap();
            leases.push(lock.acquire().await.unwrap());
        }
        wait_until("the first reads", || async { reads.load(Ordering::Relaxed) >= 200 }).await;
        // A failed try doesn't change the key.
        let rival = lock(&Client::connect(&server.url()).await.unwrap(), "0", TTL);
        assert!(rival.try_acquire().await.is_err());
        for lease in leases.iter().cycle().take(600) {
            lease.renew().await.unwrap();
        }
        sleep(LONG).await;
        // Redis 6 also reports the changes of a connection's own scripts.
        let reads = reads.load(Ordering::Relaxed);
        assert!(reads == 200 || is_redis_6(&server) && reads <= 800, "{reads} reads");
        assert_eq!(tracking_connections(&server.query::<String>(&["CLIENT", "LIST"])), 1);

        // A short lease leaves no key in the server's table.
        let before = tracked_keys(&server);
        for number in 0..20 {
            let lock = lock(&client, &format!("short-{number}"), TTL);
            lock.acquire().await.unwrap().release().await.unwrap();
        }
        assert_eq!(tracked_keys(&server), before);

        server.query::<()>(&["DEL", "fencelock:199"]);
        expect_soon("the notice", leases.pop().unwrap().lost()).await;
        for lease in leases {
            lease.release().await.unwrap();
        }
        client.close().await;
        wait_until("the end of the connection", || async {
            tracking_connections(&server.query::<String>(&["CLIENT", "LIST"])) == 0
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_release_of_a_renewed_lease_leaves_no_tracked_key() {
    for options in [LockOptions::new(), LockOptions::new().shared(), LockOptions::new().limit(3)] {
        let server = RedisServer::start();
        let client = Client::connect(&server.url()).await.unwrap();
        let lease = hold(&client, "a", options.clone()).await;
        wait_until("the first read", || async { tracked_keys(&server) > 0 }).await;
        lease.renew().await.unwrap();
        lease.release().await.unwrap();
        // Redis 6 tracks each key that a script declares.
        assert!(tracked_keys(&server) == 0 || is_redis_6(&server), "{options:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_reader_only_reads_its_own_lease() {
    let server = RedisServer::start();
    let (proxy, reads) = count_reads(&server);
    let client = Client::connect(&proxy.url()).await.unwrap();
    // With this ttl, the rate limit allows no more than one burst during the test.
    let options = LockOptions::new().shared().ttl(TTL * 100);
    let (reader, mut leases) = (client.lock_with("a", options).unwrap(), Vec::new());
    for _ in 0..60 {
        leases.push(reader.acquire().await.unwrap());
        sleep(ms(20)).await;
    }
    wait_until("the first reads", || async { reads.load(Ordering::Relaxed) >= 60 }).await;
    sleep(LONG).await;
    let reads = reads.load(Ordering::Relaxed);
    assert!(reads <= 60 + 4 * 60, "{reads} leases were read");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_lease_outlasts_the_silence_of_the_connection_that_tracks_it() {
    let server = RedisServer::start();
    let (trackers, is_silent) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (count, silence) = (trackers.clone(), is_silent.clone());
    let proxy = CommandProxy::to(server.port(), move |words| {
        count.fetch_add(usize::from(words[0] == "HELLO"), Ordering::Relaxed);
        // A command that blocks for good silences the connection of the next renewal.
        let is_renewal = words[0].starts_with("EVAL") && words[2] == "2";
        let blocks = is_renewal && silence.swap(false, Ordering::Relaxed);
        Some(if blocks { ["BLPOP", "nothing", "0"].map(str::to_owned).into() } else { words })
    });
    let client = Client::connect(&proxy.url()).await.unwrap();
    let lease = lock(&client, "a", ms(9_000)).acquire().await.unwrap();
    let mut stats = server.connection().await.unwrap();
    wait_until("the first read", || async { tracked_keys(&server) == 1 }).await;
    let before = calls(&mut stats, &["pexpire"]).await.unwrap();
    is_silent.store(true, Ordering::Relaxed);
    wait_until("another connection", || async { trackers.load(Ordering::Relaxed) > 1 }).await;
    assert!(lease.is_held() && calls(&mut stats, &["pexpire"]).await.unwrap() > before);
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_rejects_tracking_is_asked_once_and_the_renewal_finds_the_loss() {
    for (unknown, disconnects) in [("HELLO", true), ("CLIENT", true), ("CLIENT", false)] {
        let (server, probes) = (RedisServer::start(), Arc::new(AtomicUsize::new(0)));
        let counter = probes.clone();
        let proxy = CommandProxy::to(server.port(), move |words| {
            if words[0] != unknown {
                return Some(words);
            }
            counter.fetch_add(1, Ordering::Relaxed);
            (!disconnects).then(|| CommandProxy::rejection("ERR unknown command"))
        });
        let client = Client::connect(&proxy.url()).await.unwrap();
        let first = hold(&client, "a", LockOptions::new()).await;
        wait_until("the probe", || async { probes.load(Ordering::Relaxed) > 0 }).await;
        let second = lock(&client, "b", ms(3_000)).acquire().await.unwrap();
        server.query::<()>(&["DEL", "fencelock:b"]);
        expect_soon("the renewal", second.lost()).await;
        first.release().await.unwrap();
        assert_eq!(probes.load(Ordering::Relaxed), 1, "{unknown}");
        assert!(notice_text(&proxy.url()).await.contains("next renewal"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_mongodb_promises_the_same_notice_as_a_replica_set() {
    let server = block_in_place(MongoServer::start);
    assert!(notice_text(&server.url()).await.contains("within about a second"));
}
