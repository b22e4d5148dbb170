//! A failover under Sentinel or in a cluster gives no second holder, with default settings.

use std::time::{Duration, Instant};

use fencelock::{Client, ErrorKind, Safety};
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::{
    RedisCluster, RedisSentinel, RedisServer, sentinel, wait_for_replicas,
};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::common::{lock, ms, wait_until};

pub(super) const LONG_TTL: Duration = Duration::from_secs(60);

pub(super) fn sentinels(replicas: usize) -> RedisSentinel {
    let service = RedisSentinel::start_with_default_times(replicas);
    wait_for_replicas(&mut service.servers[0].blocking_connection(), "in sync", replicas);
    service
}

pub(super) async fn warm_client(url: &str) -> Client {
    let client = Client::connect(url).await.unwrap();
    lock(&client, "{b}warm", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    client
}

/// Leaves the clients only the sentinels' addresses of the primary, as the oldest ACL does.
fn deny_the_state(service: &RedisSentinel) {
    service.query_sentinels(&["ACL", "SETUSER", "default", "-sentinel|master"]);
}

/// Starts a planned failover, and returns the new primary before the sentinels name it.
pub(super) async fn promote(service: &RedisSentinel) -> &RedisServer {
    let command = ["SENTINEL", "FAILOVER", sentinel::SERVICE];
    service.query_sentinel::<()>(&command);
    // The promotion closes the replica's connections.
    let is_primary = |it: &&RedisServer| {
        sentinel::query::<String>(it.port(), &["INFO"])
            .is_ok_and(|info| info.contains("role:master"))
    };
    let promoted = || service.servers[1..].iter().find(is_primary);
    wait_until("the promotion", || async { promoted().is_some() }).await;
    promoted().unwrap()
}

pub(super) fn has_lock(server: &RedisServer, name: &str) -> bool {
    server.query(&["EXISTS", &format!("fencelock:{name}")])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_grants_and_releases_during_a_planned_failover_reach_the_new_primary() {
    for (replicas, tells_state) in [(1, true), (1, false), (2, true), (2, false)] {
        let service = sentinels(replicas);
        if !tells_state {
            deny_the_state(&service);
        }
        let (taker, giver) = (warm_client(&service.url()).await, warm_client(&service.url()).await);
        let released = lock(&giver, "released", LONG_TTL).acquire().await.unwrap();
        wait_for_replicas(&mut service.servers[0].blocking_connection(), "in sync", replicas);
        let primary = promote(&service).await;
        let taken = lock(&taker, "taken", LONG_TTL);
        let (taken, release) = tokio::join!(taken.acquire(), released.release());
        assert!(has_lock(primary, "taken"), "{replicas} replicas, {tells_state}");
        release.unwrap();
        let waited = Instant::now();
        wait_until("the release", || async { !has_lock(primary, "released") }).await;
        assert!(waited.elapsed() < ms(5_000), "{replicas} replicas, {tells_state}");
        taken.unwrap().release().await.unwrap();
    }
}

/// Such a client, as in a cron job, has never seen the replica that the primary has lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_client_that_connects_during_a_planned_failover_gets_its_lock_from_the_new_primary() {
    let service = sentinels(1);
    let primary = promote(&service).await;
    let client = Client::connect(&service.url()).await.unwrap();
    let _lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    assert!(has_lock(primary, "a"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_under_sentinel_a_try_gets_its_lock_within_five_seconds_if_the_only_replica_dies() {
    for is_silent in [true, false] {
        let mut service = sentinels(1);
        let client = warm_client(&service.url()).await;
        let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
        if is_silent {
            service.servers[1].freeze()
        } else {
            service.servers[1].kill()
        }
        let died = Instant::now();
        held.release().await.unwrap();
        assert!(died.elapsed() < ms(1_000), "the release has waited");
        assert!(lock(&client, "a", LONG_TTL).try_acquire().await.unwrap().is_held());
        // A closed connection needs no wait, because all sentinels say that no failover runs.
        let expected = if is_silent { ms(2_900)..ms(5_000) } else { ms(0)..ms(2_900) };
        assert!(expected.contains(&died.elapsed()), "{:?}", died.elapsed());
        let asked = Instant::now();
        assert!(lock(&client, "b", LONG_TTL).try_acquire().await.unwrap().is_held());
        assert!(asked.elapsed() < ms(1_000));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_failover_to_a_frozen_replica_pauses_locks_for_seconds_and_not_for_its_timeout() {
    let service = sentinels(1);
    let client = warm_client(&service.url()).await;
    let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    service.servers[1].freeze();
    service.query_sentinel::<()>(&["SENTINEL", "FAILOVER", sentinel::SERVICE]);
    let next = lock(&client, "a", LONG_TTL);
    let (next, release) = tokio::join!(next.acquire_timeout(ms(8_000)), held.release());
    release.unwrap();
    next.unwrap().release().await.unwrap();
}

/// The failover hangs until the replica thaws, which keeps the empty server the primary meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_primary_that_restarts_empty_in_the_middle_of_a_failover_costs_no_lease() {
    let mut service = sentinels(1);
    let client = warm_client(&service.url()).await;
    let held = lock(&client, "held", LONG_TTL).acquire().await.unwrap();
    service.servers[0].add_arguments(&["--repl-diskless-sync-delay", "600"]);
    service.servers[1].freeze();
    service.query_sentinel::<()>(&["SENTINEL", "FAILOVER", sentinel::SERVICE]);
    service.servers[0].restart();
    sleep(ms(700)).await;
    service.servers[1].thaw();
    wait_until("the failover", || async { service.all_name_primary(service.servers[1].port()) })
        .await;
    held.renew().await.unwrap();
}

/// The holder only gives its lease up once the failover no longer counts, after the grace period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_primary_that_restarts_empty_in_a_failover_that_hangs_admits_no_rival() {
    let mut service = sentinels(1);
    let (holder, rival) = (warm_client(&service.url()).await, warm_client(&service.url()).await);
    let held = lock(&holder, "held", LONG_TTL).acquire().await.unwrap();
    service.servers[1].freeze();
    service.query_sentinel::<()>(&["SENTINEL", "FAILOVER", sentinel::SERVICE]);
    service.servers[0].restart();
    let wanted = lock(&rival, "held", LONG_TTL);
    let error = wanted.acquire_timeout(ms(9_000)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    assert_eq!(held.release().await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(wanted.acquire_timeout(ms(20_000)).await.unwrap().is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_in_a_cluster_grants_continue_once_the_other_nodes_give_a_silent_replica_up() {
    let cluster = RedisCluster::start_with(1, &["--cluster-node-timeout", "5000"]);
    wait_for_replicas(&mut cluster.nodes[0].blocking_connection(), "{b}", 1);
    let client = warm_client(&cluster.url()).await;
    cluster.wait_for_replica_in_slots(0);
    cluster.nodes[3].freeze();
    assert!(lock(&client, "{b}a", LONG_TTL).acquire_timeout(ms(20_000)).await.unwrap().is_held());
    assert!(cluster.query::<String>(0, &["CLUSTER", "NODES"]).contains("slave,fail "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_primary_that_is_cut_off_from_its_replica_and_the_sentinels_grants_nothing() {
    let cut_off = async |case: &str| {
        let mut service = sentinels(1);
        let primary = &service.servers[0];
        primary.query::<()>(&["ACL", "SETUSER", "locks", "on", ">secret", "~*", "&*", "+@all"]);
        let client = warm_client(&service.url().replace("//", "//locks:secret@")).await;
        match case {
            "no sentinel replies" => service.freeze_sentinels(),
            // The client still reaches the sentinels, which name the primary for another 30 s.
            "no sentinel gets a pong" => primary.query(&["ACL", "SETUSER", "default", "-ping"]),
            _ => (1..3).for_each(|index| service.freeze_sentinel(index)),
        }
        match case {
            "the replica's connection is closed" => service.servers[1].kill(),
            _ => service.servers[1].freeze(),
        }
        let error = lock(&client, "a", LONG_TTL).acquire_timeout(ms(7_000)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{case}: {error}");
    };
    for case in [
        "no sentinel replies",
        "no sentinel gets a pong",
        "one sentinel replies",
        "the replica's connection is closed",
    ] {
        cut_off(case).await;
    }
}

/// Each attempt waits for 0.8 s, so only a retry that remembers its first write can succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_replica_that_lags_by_over_a_second_delays_grants_and_has_each_of_them() {
    let service = sentinels(0);
    let link = Proxy::to(service.servers[0].port());
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &link.port().to_string()]);
    wait_for_replicas(&mut service.servers[0].blocking_connection(), "in sync", 1);
    link.inject(Direction::Replies, Fault::Delay(ms(1_300)));
    let client = Client::connect(&service.url()).await.unwrap();
    let acquire = async |n: u64| {
        sleep(ms(500 * n)).await;
        let _lease = lock(&client, &n.to_string(), LONG_TTL).try_acquire().await.unwrap();
        assert!(has_lock(&replica, &n.to_string()));
    };
    join_all((0..10).map(acquire)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_without_wait_or_role_the_default_locks_work_and_an_explicit_auto_names_the_cause() {
    let (service, cluster) = (sentinels(1), RedisCluster::start());
    let deployments = [(service.url(), &service.servers[..1]), (cluster.url(), &cluster.nodes[..])];
    for (url, servers) in deployments {
        let url = url.replace("//", "//locks:secret@");
        let allow = |rule: &str| {
            let command = ["ACL", "SETUSER", "locks", "on", ">secret", "~*", "&*", "+@all", rule];
            servers.iter().for_each(|server| server.query(&command));
        };
        for (rule, command) in [("-wait", "WAIT"), ("-@dangerous", "ROLE")] {
            allow("+@all");
            let earlier = warm_client(&url).await;
            allow(rule);
            sleep(ms(100)).await;
            lock(&earlier, "{b}a", LONG_TTL).try_acquire().await.unwrap().release().await.unwrap();
            let found = warm_client(&url).await.guarantees().await.unwrap();
            let failover = found.iter().find(|it| it.subject == "failover").unwrap();
            assert!(
                failover.safety == Safety::Risk && failover.text.contains(command),
                "{found:?}"
            );
            let error = Client::connect(&format!("{url}?fl.replicas=auto")).await.unwrap_err();
            assert!(error.to_string().contains(&format!("lacks {command}")), "{error}");
        }
    }
}
