//! The log, the errors and the statistics explain a loss or an outage.

use std::fmt::Write as _;
use std::sync::{Mutex, Once};
use std::time::Duration;

use fencelock::{Client, ClientOptions, Error, ErrorKind, Lease, LockOptions};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::{RedisCluster, RedisSentinel, RedisServer};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::common::{expect_soon, ms, wait_until};

const TTL: Duration = ms(9_000);

/// The warnings of all tests in this process.
static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Log;

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
            write!(line, "{field}={value:?} ").unwrap();
        });
        WARNINGS.lock().unwrap().push(line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Acquires a lock whose name no other test has.
async fn hold(client: &Client, options: LockOptions) -> Lease {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(Log).unwrap());
    let name = format!("incident-{:016x}", fastrand::u64(..));
    client.lock_with(&name, options).unwrap().acquire().await.unwrap()
}

fn warnings(lease: &Lease) -> Vec<String> {
    WARNINGS.lock().unwrap().iter().filter(|line| line.contains(lease.name())).cloned().collect()
}

fn renewal_failures(client: &Client) -> u64 {
    client.stats().iter().map(|stats| stats.renewal_failures).sum()
}

/// Checks that the lease's last warning has `cause`, and that its error has `words`.
async fn check_loss(lease: &Lease, cause: &str, words: &str) -> Error {
    expect_soon("the loss", lease.lost()).await;
    let error = lease.check().unwrap_err();
    assert!(error.to_string().contains(words), "{error}");
    let last = || warnings(lease).pop().filter(|line| line.starts_with("message=lease lost"));
    wait_until("the warning", || async { last().is_some() }).await;
    assert!(last().unwrap().contains(&format!("cause={cause:?}")), "{:?}", last());
    error
}

/// Checks an outage that never ends. Each message must name one of the servers.
async fn check_outage(url: &str, begin_outage: impl FnOnce()) {
    let client = Client::connect(url).await.unwrap();
    let lease = hold(&client, LockOptions::new().ttl(TTL)).await;
    let released = hold(&client, LockOptions::new().ttl(TTL)).await;
    let fixed = hold(&client, LockOptions::new().ttl(TTL).renew(false)).await;
    block_in_place(begin_outage);
    let names_server = |text: &str| text.contains("127.0.0.1:");
    let check_unavailable = |error: Error, waited: u64| {
        let text = error.to_string();
        assert!(error.kind() == ErrorKind::Unavailable && names_server(&text), "{text}");
        let wait = text.split_once("gave up after ").or(text.split_once("did not reply within "));
        let (seconds, _) = wait.and_then(|(_, time)| time.split_once(" s")).expect(&text);
        assert!(seconds.parse::<f64>().expect(&text) >= waited as f64 * 0.9, "{text}");
    };
    let free = client.lock("free").unwrap();
    let (loss, acquire, release, guarantees, renewal) = tokio::join!(
        check_loss(&lease, "no_renewal", "no renewal succeeded before its deadline (last error: "),
        free.acquire_timeout(ms(12_000)),
        async {
            // ZooKeeper counts a release as done if it was sent on a connection that seemed healthy.
            sleep(ms(3_000)).await;
            released.release_after_block().await
        },
        client.guarantees(),
        fixed.renew(),
    );
    for error in [loss, renewal.unwrap_err()] {
        assert!(names_server(&error.to_string()), "{error}");
    }
    let warnings = warnings(&lease);
    assert!(warnings.len() == 2 && warnings.iter().all(|it| names_server(it)), "{warnings:?}");
    assert!(warnings[0].starts_with("message=renewal failed"), "{warnings:?}");
    assert!(renewal_failures(&client) > 0);
    check_unavailable(acquire.unwrap_err(), 12);
    check_unavailable(release.unwrap_err(), 2);
    match guarantees {
        Ok(found) => assert!(found.iter().any(|it| names_server(&it.text)), "{found:?}"),
        Err(error) => check_unavailable(error, 2),
    }
}

/// Checks a release that only reaches the server after the lease has expired there.
async fn check_late_release(url: &str, proxy: &Proxy) {
    let patient = ClientOptions::new().request_timeout(ms(20_000));
    let client = Client::connect_with(url, patient).await.unwrap();
    let lease = hold(&client, LockOptions::new().ttl(TTL)).await;
    proxy.cut();
    sleep(ms(1_000)).await;
    let outage = async {
        sleep(TTL + ms(1_000)).await;
        proxy.heal();
    };
    let error = tokio::join!(lease.release(), outage).0.unwrap_err();
    assert!(error.to_string().contains("no renewal succeeded"), "{error}");
    check_loss(&lease, "no_renewal", "no renewal succeeded").await;
    assert_eq!(client.stats()[0].revoked, 1, "the metric keeps its reason");
}

/// Checks the causes that need no outage. Each of them logs nothing but the loss.
async fn check_other_causes(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let options = || LockOptions::new().ttl(TTL);
    let limited = hold(&client, options().max_hold(TTL)).await;
    let fixed = hold(&client, options().renew(false)).await;
    let (broken, closed) = (hold(&client, options()).await, hold(&client, options()).await);
    let admin = Client::connect(url).await.unwrap();
    assert!(admin.force_release(broken.name()).await.unwrap());
    check_loss(&broken, "revoked", "lost its data, or a program broke the lock").await;
    check_loss(&limited, "max_hold", "reached its max_hold of 9 s").await;
    check_loss(&fixed, "ttl", "wasn't renewed automatically").await;
    client.force_close().await;
    check_loss(&closed, "closed", "closed by force").await;
    assert_eq!([broken, limited, fixed, closed].map(|lease| warnings(&lease).len()), [1; 4]);
    assert_eq!(renewal_failures(&client), 0);
}

/// Checks that a slow reply isn't reported as a failure, although the watchdog doesn't wait for it.
async fn check_slow_replies(url: &str, proxy: &Proxy) {
    let client = Client::connect(url).await.unwrap();
    let lease = hold(&client, LockOptions::new()).await;
    // Until Redis has cached the script, a renewal needs two replies, and so it does time out.
    lease.renew().await.unwrap();
    proxy.inject(Direction::Replies, Fault::Delay(ms(2_500)));
    assert!(timeout(ms(35_000), lease.lost()).await.is_err());
    assert_eq!((renewal_failures(&client), warnings(&lease)), (0, vec![]));
}

/// Defines the tests that every kind of server has. `$url` makes a URL from a host.
macro_rules! incidents_of {
    ($name:ident, $server:ty, $url:expr) => {
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_killed_server_is_named() {
                let mut server = block_in_place(<$server>::start);
                check_outage(&$url(server.host()), || server.kill()).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_silent_server_is_named() {
                let server = block_in_place(<$server>::start);
                check_outage(&$url(server.host()), || server.freeze()).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn each_loss_names_its_cause() {
                let server = block_in_place(<$server>::start);
                let proxy = Proxy::to(server.port());
                let (direct, proxied) = ($url(server.host()), $url(proxy.host()));
                tokio::join!(check_other_causes(&direct), check_late_release(&proxied, &proxy));
            }
        }
    };
}

fn mongodb_url(host: String) -> String {
    format!("mongodb://{host}/?directConnection=true")
}

incidents_of!(redis, RedisServer, |host| format!("redis://{host}/"));
incidents_of!(mongodb, MongoServer, mongodb_url);
incidents_of!(zookeeper, ZooKeeperServer, |host| format!("zookeeper://{host}/"));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_of_zookeeper_stays_the_cause_if_it_ends_too_late_for_two_heartbeats() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&format!("zookeeper://{}/", proxy.host())).await.unwrap();
    let lease = hold(&client, LockOptions::new().ttl(TTL)).await;
    proxy.cut();
    sleep(lease.remaining() - TTL / 8).await;
    proxy.heal();
    check_loss(&lease, "no_renewal", "(last error: the connection to ZooKeeper at").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_replies_of_redis_and_mongodb_are_no_failed_renewals() {
    let (redis, mongodb) = (RedisServer::start(), block_in_place(MongoServer::start));
    let (to_redis, to_mongodb) = (Proxy::to(redis.port()), Proxy::to(mongodb.port()));
    let urls = [to_redis.redis_url(), mongodb_url(to_mongodb.host())];
    tokio::join!(
        check_slow_replies(&urls[0], &to_redis),
        check_slow_replies(&urls[1], &to_mongodb)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_redis_warns_of_other_holders_in_short_and_in_long_work() {
    let mut server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let short = hold(&client, LockOptions::new().ttl(ms(600_000))).await;
    let long = hold(&client, LockOptions::new()).await;
    block_in_place(|| server.restart());
    let error = short.release().await.unwrap_err().to_string();
    let start = format!("lock {:?}: others may have held the lock", short.name());
    assert!(error.starts_with(&start) && error.contains("outcome unknown"), "{error}");
    assert!(error.contains("the server lost its data"), "{error}");
    check_loss(&short, "revoked", "the server lost its data").await;
    check_loss(&long, "revoked", "the server lost its data").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silent_servers_of_a_quorum_are_named() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let url = format!("redis-quorum://{}", servers.each_ref().map(RedisServer::host).join(","));
    check_other_causes(&url).await;
    check_outage(&url, || servers[1..].iter().for_each(RedisServer::freeze)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silent_servers_of_a_cluster_are_named() {
    let cluster = block_in_place(RedisCluster::start);
    check_outage(&cluster.url(), || cluster.nodes.iter().for_each(RedisServer::freeze)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_silent_servers_behind_sentinels_are_named() {
    let sentinel = block_in_place(|| RedisSentinel::start(1));
    check_outage(&sentinel.url(), || sentinel.servers.iter().for_each(RedisServer::freeze)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_loss_of_a_file_names_its_cause() {
    let directory = tempfile::tempdir().unwrap();
    check_other_causes(&format!("file://{}/locks", directory.path().display())).await;
}
