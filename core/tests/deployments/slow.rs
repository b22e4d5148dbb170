//! A slow server is not a dead one, and the patience for it doesn't prolong an outage. All clients
//! have the default options.

use std::time::{Duration, Instant};

use fencelock::{Client, ErrorKind, Lease, Lock, LockState};
use fencelock_testkit::mongodb::{MongoReplicaSet, MongoServer};
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::RedisServer;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use futures_util::future::{join_all, try_join_all};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::common::{is_taken, lock, ms, wait_until};

const TTL: Duration = ms(30_000);
const REPLY_TIME: Duration = ms(3_000);

async fn connect_two(url: &str) -> [Client; 2] {
    [Client::connect(url).await.unwrap(), Client::connect(url).await.unwrap()]
}

fn delay_replies(proxy: &Proxy) {
    proxy.inject(Direction::Replies, Fault::Delay(REPLY_TIME));
}

pub(super) fn mongodb_behind_proxy() -> (MongoReplicaSet, Proxy, String) {
    let set = block_in_place(|| MongoReplicaSet::start_stable(1));
    let proxy = Proxy::to(set.members[0].port());
    let url = format!("mongodb://{}/?directConnection=true", proxy.host());
    (set, proxy, url)
}

/// With a login, a new connection to a slow server needs longer than the connect timeout.
fn redis_behind_proxy() -> (RedisServer, Proxy, String) {
    let server = RedisServer::start();
    server.query::<()>(&["ACL", "SETUSER", "shop", "on", ">secret", "~*", "&*", "+@all"]);
    let proxy = Proxy::to(server.port());
    let url = format!("redis://shop:secret@{}/", proxy.host());
    (server, proxy, url)
}

/// Checks the promise of every backend: leases last, and a contended lock changes hands.
async fn check_leases_and_handovers(clients: &[Client; 2], slow_down: impl FnOnce()) {
    let lease = lock(&clients[0], "held", TTL).acquire().await.unwrap();
    block_in_place(slow_down);
    let hold = async {
        assert!(timeout(TTL + ms(5_000), lease.lost()).await.is_err(), "the lease was lost");
        lease.renew().await.unwrap();
        lease.release().await.unwrap();
    };
    let take_turns = async |client| {
        for _ in 0..2 {
            let lease = lock(client, "contended", TTL).acquire_timeout(TTL * 3).await.unwrap();
            lease.release().await.unwrap();
        }
    };
    tokio::join!(hold, take_turns(&clients[0]), take_turns(&clients[1]));
}

async fn check_a_lease_travels([sender, receiver]: &[Client; 2]) {
    let lease = lock(sender, "travels", TTL).acquire_timeout(TTL).await.unwrap();
    let detached = lease.detach().await.unwrap();
    receiver.resume(&detached).await.unwrap().release().await.unwrap();
}

/// Checks the calls that only get one request timeout.
async fn check_short_calls([client, rival]: &[Client; 2]) {
    let lease = lock(client, "tried", TTL).try_acquire().await.unwrap();
    assert!(is_taken(lock(rival, "tried", TTL).try_acquire().await));
    let error = lock(rival, "tried", TTL).acquire_timeout(ms(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    assert_eq!(rival.inspect("tried").await.unwrap().state, LockState::Held);
    lease.release().await.unwrap();
    lock(rival, "free", TTL).acquire_timeout(ms(1)).await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_while_the_secondary_of_mongodb_lags() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(2));
    let clients = connect_two(&set.url()).await;
    check_leases_and_handovers(&clients, || set.delay_secondaries(REPLY_TIME)).await;
    tokio::join!(check_a_lease_travels(&clients), check_short_calls(&clients));
}

/// The driver closes the connection of an abandoned attempt, so each needless resend costs one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_keeps_its_connections_while_the_secondary_of_mongodb_lags() {
    const CALLERS: usize = 25;
    let set = block_in_place(|| MongoReplicaSet::start_stable(2));
    let primary = set.members[block_in_place(|| set.primary())].port();
    let connect = async |lazy: bool| {
        let proxy = Proxy::to(primary);
        let url = format!("mongodb://{}/?directConnection=true&fl.lazy={lazy}", proxy.host());
        let client = Client::connect(&url).await.unwrap();
        let kept = lock(&client, &format!("kept {lazy}"), TTL).acquire().await.unwrap();
        (proxy, client, kept)
    };
    let clients = join_all([false, true].map(connect)).await;
    block_in_place(|| set.delay_secondaries(REPLY_TIME));
    let cycles = async |lock: Lock| {
        for _ in 0..4 {
            lock.acquire().await.unwrap().release().await.unwrap();
        }
    };
    let locks = clients.iter().flat_map(|(proxy, client, _)| {
        (0..CALLERS).map(|n| lock(client, &format!("{} {n}", proxy.port()), TTL))
    });
    join_all(locks.map(cycles)).await;
    for (proxy, _, kept) in &clients {
        // The first acquires are still resent, because no slow reply has arrived by then.
        assert!(proxy.accepted() <= 4 * CALLERS, "{} connections", proxy.accepted());
        assert!(kept.is_held());
    }
}

/// If each release took a connection, the renewals would wait for the pool beyond their deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_burst_of_releases_costs_no_lease_while_the_secondary_of_mongodb_lags() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(2));
    let client = Client::connect(&set.url()).await.unwrap();
    let acquire = async |name: String, ttl| lock(&client, &name, ttl).acquire().await.unwrap();
    let ending = join_all((0..900).map(|n| acquire(format!("job/{n}"), TTL * 20))).await;
    let kept = join_all((0..10).map(|n| acquire(format!("kept/{n}"), TTL))).await;
    block_in_place(|| set.delay_secondaries(REPLY_TIME));

    let (releases, _) = tokio::join!(join_all(ending.iter().map(Lease::release)), sleep(TTL));
    let failed = releases.iter().filter(|release| release.is_err()).count();
    let lost = kept.iter().filter(|lease| !lease.is_held()).count();
    assert_eq!((failed, lost), (0, 0), "{:?}", releases.iter().find(|it| it.is_err()));
    assert_eq!(client.list().await.unwrap().len(), kept.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_while_mongodb_replies_late() {
    let (_set, proxy, url) = mongodb_behind_proxy();
    let clients = connect_two(&url).await;
    check_leases_and_handovers(&clients, || delay_replies(&proxy)).await;
    tokio::join!(check_a_lease_travels(&clients), check_short_calls(&clients));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_while_redis_replies_late() {
    let (_server, proxy, url) = redis_behind_proxy();
    let clients = connect_two(&url).await;
    check_leases_and_handovers(&clients, || delay_replies(&proxy)).await;
    check_a_lease_travels(&clients).await;
    let error = lock(&clients[0], "tried", TTL).try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("raise request_timeout"), "{error}");
}

/// With `replicas`, grants have a connection of their own, which opens at the first acquire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_connection_is_enough_while_redis_replies_late() {
    let (_server, proxy, url) = redis_behind_proxy();
    let url = format!("{url}?fl.replicas=auto");
    let holder = Client::connect(&url).await.unwrap();
    // This loads the scripts.
    lock(&holder, "a", TTL).acquire().await.unwrap().release().await.unwrap();
    proxy.close_connections();
    let lease = lock(&holder, "a", TTL).acquire().await.unwrap();
    let newcomer = Client::connect(&url).await.unwrap();
    delay_replies(&proxy);
    let other = lock(&newcomer, "b", TTL);
    let (release, acquire) = tokio::join!(lease.release(), other.acquire_timeout(TTL));
    release.unwrap();
    acquire.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_exit_withdraws_an_acquire_whose_grant_is_still_on_its_way() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&proxy.redis_url()).await.unwrap();
    let other = Client::connect(&server.url()).await.unwrap();
    let lock = lock(&client, "a", ms(600_000));
    // This loads the scripts.
    lock.acquire().await.unwrap().release().await.unwrap();
    delay_replies(&proxy);
    let acquire = tokio::spawn(async move { lock.acquire().await });
    let state = async || other.inspect("a").await.unwrap().state;
    wait_until("the grant", || async { state().await == LockState::Held }).await;
    // A timed-out request would now count as a sign of a dead connection.
    sleep(ms(700)).await;
    client.close_at_exit().await;
    assert_eq!(acquire.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    wait_until("the withdrawal", || async { state().await == LockState::Free }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_while_zookeeper_replies_late() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxy = Proxy::to(server.port());
    let clients = connect_two(&format!("zookeeper://shop:secret@{}/", proxy.host())).await;
    check_leases_and_handovers(&clients, || delay_replies(&proxy)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_block_waits_two_seconds_for_a_frozen_mongodb() {
    let server = block_in_place(MongoServer::start);
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = lock(&client, "a", TTL).acquire().await.unwrap();
    server.freeze();
    let start = Instant::now();
    assert_eq!(lease.release_after_block().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() < ms(4_000), "{:?}", start.elapsed());
}

/// Each attempt takes another dead connection from the pool, so the pace of the attempts decides.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_to_mongodb_cost_two_seconds_each() {
    const CONNECTIONS: u32 = 3;
    let (_set, proxy, url) = mongodb_behind_proxy();
    let clients = try_join_all([(); 3].map(|()| Client::connect(&url))).await.unwrap();
    let [acquired, released, renewed] = [0, 1, 2].map(|n| lock(&clients[n], &n.to_string(), TTL));
    let (released, renewed) = (released.acquire().await.unwrap(), renewed.acquire().await.unwrap());
    proxy.delay(ms(200));
    let fill_pool = |client| join_all((0..CONNECTIONS).map(move |_| Client::list(client)));
    join_all(clients.iter().map(fill_pool)).await;
    proxy.heal();
    proxy.pause_connections();

    // The index of the first acquire may have opened one more connection.
    let limit = ms(2_000) * (CONNECTIONS + 1) + ms(1_500);
    let renewal = async {
        wait_until("a due renewal", || async { renewed.remaining() < TTL * 2 / 3 }).await;
        let is_renewed = || async { renewed.remaining() > TTL * 2 / 3 };
        timeout(limit, wait_until("a renewal", is_renewed)).await
    };
    let (acquire, release, renewal) = tokio::join!(
        timeout(limit, acquired.acquire()),
        timeout(limit, released.release()),
        renewal
    );
    assert!(acquire.expect("a late acquire").unwrap().is_held());
    release.expect("a late release").unwrap();
    renewal.expect("a late renewal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_on_mongodb_survives_silence_for_half_its_ttl() {
    let check = async |ttl: Duration| {
        let (set, proxy, url) = mongodb_behind_proxy();
        let client = Client::connect(&url).await.unwrap();
        let lease = lock(&client, "a", ttl).acquire().await.unwrap();
        // The outage begins just before the renewal, and the old connections never recover.
        sleep(lease.remaining() - ttl.mul_f64(0.7)).await;
        proxy.pause_connections();
        set.members[0].freeze();
        sleep(ttl.mul_f64(0.45)).await;
        set.members[0].thaw();
        assert!(timeout(ttl / 2, lease.lost()).await.is_err(), "lost with a ttl of {ttl:?}");
    };
    let checks = [ms(6_000), TTL].map(|ttl| tokio::spawn(check(ttl)));
    try_join_all(checks).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g8_the_release_of_a_short_lease_accepts_a_reply_that_outlasts_each_attempt() {
    let (_server, redis_proxy, redis_url) = redis_behind_proxy();
    let (_set, mongodb_proxy, mongodb_url) = mongodb_behind_proxy();
    let (ttl, reply_time) = (ms(3_000), ms(1_400));
    for (proxy, url) in [(redis_proxy, redis_url), (mongodb_proxy, mongodb_url)] {
        let lock = lock(&Client::connect(&url).await.unwrap(), "a", ttl);
        lock.acquire().await.unwrap().release().await.unwrap();
        let lease = lock.acquire().await.unwrap();
        proxy.inject(Direction::Replies, Fault::Delay(reply_time));
        // Only the attempts after the lease's deadline are longer than a reply.
        let released = timeout(ttl + reply_time - ms(100), lease.release()).await;
        released.unwrap_or_else(|_| panic!("{url}: no late reply counts")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g8_a_reply_of_mongodb_that_is_cut_off_counts_as_lost() {
    let (_set, proxy, url) = mongodb_behind_proxy();
    let client = Client::connect(&url).await.unwrap();
    let lock = lock(&client, "a", TTL);
    for bytes in [10, 18, 23, 40, 120] {
        lock.acquire().await.unwrap().release().await.unwrap();
        proxy.inject(Direction::Replies, Fault::CloseAfterBytes(bytes));
        let heal = async {
            sleep(ms(300)).await;
            proxy.heal();
        };
        let (lease, ()) = tokio::join!(lock.acquire_timeout(TTL), heal);
        lease.unwrap().release().await.unwrap();
    }
}
