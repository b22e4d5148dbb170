//! A quorum of independent servers, some of which die, freeze, lose their data or have a wrong
//! clock.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease, LockOptions, LockState, Safety};

use fencelock_testkit::Network;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;

use crate::common::{expect_soon, lock, ms, spawn_waiter, wait_until};

/// The ttl of the locks, and the longest one allowed. A server that lost its data gives no votes
/// for this time.
const TTL: Duration = ms(3_000);

struct Quorum {
    servers: Vec<RedisServer>,
}

impl Quorum {
    fn start(servers: usize) -> Self {
        Quorum { servers: (0..servers).map(|_| RedisServer::start()).collect() }
    }

    fn start_with_clocks() -> Self {
        Quorum { servers: (0..3).map(|_| RedisServer::start_with_clock()).collect() }
    }

    async fn client(&self) -> Client {
        client_at(self.servers.iter().map(RedisServer::host)).await
    }

    /// Returns a client that can be cut off from each server. Its number in the network is `node`.
    async fn client_via(&self, network: &Network, node: usize) -> Client {
        let servers = self.servers.iter().enumerate();
        client_at(servers.map(|(to, server)| network.route(node, to, server.port()))).await
    }
}

async fn client_at(hosts: impl Iterator<Item = String>) -> Client {
    let hosts: Vec<_> = hosts.collect();
    let url = format!(
        "redis-quorum://{}/?fl.longest_ttl_ms=3000&fl.connect_timeout_ms=20000",
        hosts.join(",")
    );
    Client::connect(&url).await.unwrap()
}

/// Returns a lease without renewals, and the instant until which it is certainly held.
async fn fixed_lease(client: &Client, name: &str) -> (Lease, Instant) {
    let options = LockOptions::new().ttl(TTL).renew(false);
    let lease = client.lock_with(name, options).unwrap().acquire().await.unwrap();
    let deadline = Instant::now() + lease.remaining();
    (lease, deadline)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_a_minority_that_is_frozen_or_dead_stops_no_handover() {
    for size in [3, 5] {
        let mut quorum = Quorum::start(size);
        let (one, other) = (quorum.client().await, quorum.client().await);
        let mut last = None;
        for (index, server) in quorum.servers.iter_mut().enumerate().take(size / 2) {
            if index == 0 {
                server.freeze();
            } else {
                server.kill();
            }
            let mut holder = lock(&one, "a", TTL).acquire().await.unwrap();
            for _ in 0..10 {
                let waiting = spawn_waiter(&other, &lock(&other, "a", TTL)).await;
                holder.release().await.unwrap();
                let next = expect_soon("the handover", waiting).await.unwrap();
                assert!(Some(next.token()) > last, "tokens rise");
                last = Some(next.token());
                holder = next;
            }
            holder.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_without_a_majority_leases_are_lost_and_the_error_names_the_servers() {
    let quorum = Quorum::start(3);
    let client = quorum.client().await;
    let lease = lock(&client, "a", TTL).acquire().await.unwrap();
    let frozen = &quorum.servers[..2];
    frozen.iter().for_each(RedisServer::freeze);
    expect_soon("lost", lease.lost()).await;
    let error = lock(&client, "b", TTL).acquire_timeout(TTL).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    for server in frozen {
        assert!(error.to_string().contains(&server.port().to_string()), "{error}");
    }
    frozen.iter().for_each(RedisServer::thaw);
    let next = expect_soon("a grant", lock(&client, "a", TTL).acquire()).await.unwrap();
    assert!(next.token() > lease.token());
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_server_with_older_data_gives_no_votes_until_older_leases_have_ended() {
    for is_new_client in [false, true] {
        let mut quorum = Quorum::start(3);
        let network = Network::new();
        let (one, mut other) = (quorum.client_via(&network, 3).await, quorum.client().await);
        quorum.servers[1].query::<()>(&["SAVE"]);
        network.cut(3, 2);
        let (lease, deadline) = fixed_lease(&one, "a").await;
        network.cut(3, 1);
        quorum.servers[1].restart();
        if is_new_client {
            other = quorum.client().await;
        }
        let next = expect_soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
        assert!(Instant::now() >= deadline, "two holders at once");
        assert!(next.token() > lease.token());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_and_errors_name_servers_that_give_no_votes() {
    let mut quorum = Quorum::start(3);
    // The restarted servers must stay out for longer than `try_acquire` retries.
    let hosts = Vec::from_iter(quorum.servers.iter().map(RedisServer::host)).join(",");
    let url =
        format!("redis-quorum://{hosts}/?fl.longest_ttl_ms=10000&fl.connect_timeout_ms=20000");
    let client = Client::connect(&url).await.unwrap();
    let outage = || async { client.guarantees().await.unwrap().remove(0) };
    let found = outage().await;
    assert!(found.safety == Safety::Safe && found.text.contains("Locks need 2 of 3"), "{found:?}");
    quorum.servers[0].query::<()>(&["SAVE"]);
    quorum.servers[..2].iter_mut().for_each(RedisServer::restart);
    let found = outage().await;
    assert_eq!(found.safety, Safety::Risk);
    let error = lock(&client, "a", TTL).try_acquire().await.unwrap_err().to_string();
    for server in &quorum.servers[..2] {
        let text = format!("{} doesn't vote", server.port());
        assert!(found.text.contains(&text) && error.contains(&text), "{found:?} {error}");
    }
    wait_until("all servers in service", || async { outage().await.safety == Safety::Safe }).await;
    quorum.servers[2].freeze();
    assert!(outage().await.text.contains(&quorum.servers[2].port().to_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_server_that_rejects_writes_and_harms_no_lease() {
    let quorum = Quorum::start(3);
    let (client, server) = (quorum.client().await, &quorum.servers[0]);
    let lease = lock(&client, "a", TTL).acquire().await.unwrap();
    let outage = || async { client.guarantees().await.unwrap().remove(0) };
    for (setting, reason) in [("maxmemory", "memory"), ("min-replicas-to-write", "replicas")] {
        server.query::<()>(&["CONFIG", "SET", setting, "1"]);
        let found = outage().await;
        assert_eq!(found.safety, Safety::Risk, "{found:?}");
        assert!(found.text.contains(&server.host()) && found.text.contains(reason), "{found:?}");
        server.query::<()>(&["CONFIG", "SET", setting, "0"]);
        assert_eq!(outage().await.safety, Safety::Safe);
    }
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_the_minimum_permissions_work_on_a_quorum() {
    let page = include_str!("../../../docs/backends/redis.md");
    let user = page.lines().find(|line| line.starts_with("ACL SETUSER fencelock on >")).unwrap();
    let quorum = Quorum::start(3);
    let everywhere = |command: &str| {
        let command: Vec<_> = command.split(' ').collect();
        quorum.servers.iter().for_each(|server| server.query::<()>(&command));
    };
    let hosts: Vec<_> = quorum.servers.iter().map(RedisServer::host).collect();
    let url = format!("redis-quorum://fencelock:secret@{}/", hosts.join(","));
    everywhere(&format!("{user} +info"));
    let client = Client::connect(&url).await.unwrap();
    let lease = client.lock("a").unwrap().acquire().await.unwrap();
    everywhere("ACL SETUSER fencelock -info");
    lease.release().await.unwrap();
    let at_acquire = lock(&client, "a", TTL).acquire().await.unwrap_err();
    for error in [at_acquire, Client::connect(&url).await.unwrap_err()] {
        assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
        assert!(error.to_string().contains("+info"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_new_servers_vote_at_once_even_with_many_first_clients() {
    let quorum = Quorum::start(3);
    let start = Instant::now();
    let clients = (0..8).map(|_| async {
        let client = quorum.client().await;
        lock(&client, "a", TTL).acquire().await.unwrap().release().await.unwrap();
    });
    expect_soon("a lease for each", futures_util::future::join_all(clients)).await;
    assert!(start.elapsed() < TTL, "new servers were quarantined as if they had lost data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_clients_that_reach_a_minority_only_do_not_block_the_others() {
    let quorum = Quorum::start(3);
    let network = Network::new();
    let clients = [
        quorum.client_via(&network, 3).await,
        quorum.client_via(&network, 4).await,
        quorum.client().await,
    ];
    // Each of the first two clients reaches one server and has its vote.
    for (client, server) in [(3, 0), (4, 1)] {
        (0..3).filter(|other| *other != server).for_each(|other| network.cut(client, other));
    }
    let stuck: Vec<_> = clients[..2]
        .iter()
        .map(|client| {
            let lock = lock(client, "a", TTL);
            tokio::spawn(async move { lock.acquire().await.unwrap().release().await.unwrap() })
        })
        .collect();
    tokio::time::sleep(ms(200)).await;
    let lease = expect_soon("a grant", lock(&clients[2], "a", TTL).acquire()).await.unwrap();
    lease.release().await.unwrap();
    network.heal();
    for stuck in stuck {
        expect_soon("a grant for those that were cut off", stuck).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_clock_that_steps_forward_ends_one_vote_and_the_doctor_reports_it() {
    let quorum = Quorum::start_with_clocks();
    let (one, other) = (quorum.client().await, quorum.client().await);
    let (lease, deadline) = fixed_lease(&one, "a").await;
    wait_until("all votes", || async {
        quorum.servers.iter().all(|server| server.query(&["EXISTS", "fencelock:a"]))
    })
    .await;
    quorum.servers[1].step_clock(10);
    let next = expect_soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
    assert!(Instant::now() >= deadline, "two holders at once");
    assert!(next.token() > lease.token());
    let found = other.guarantees().await.unwrap();
    let clock = found.iter().find(|guarantee| guarantee.subject == "clock").unwrap();
    let text = format!("The clock of Redis at {} is", quorum.servers[1].host());
    assert!(clock.safety == Safety::Risk && clock.text.starts_with(&text), "{clock:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_acquire_that_fails_for_good_leaves_nothing_behind() {
    let quorum = Quorum::start(3);
    let client = quorum.client().await;
    let set_permission = |rule| {
        let command = ["ACL", "SETUSER", "default", rule];
        quorum.servers[1..].iter().for_each(|server| server.query::<()>(&command));
    };
    set_permission("-evalsha");
    let lock = lock(&client, "a", TTL);
    for error in [lock.try_acquire().await.unwrap_err(), lock.acquire().await.unwrap_err()] {
        assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
    }
    set_permission("+evalsha");
    // An attempt that lived on would ask again within a poll interval.
    tokio::time::sleep(TTL / 2).await;
    for server in &quorum.servers {
        assert!(!server.query::<bool>(&["EXISTS", "fencelock:a"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_one_server_under_two_names_is_rejected() {
    let quorum = Quorum::start(2);
    let [a, b] = [0, 1].map(|server| quorum.servers[server].port());
    let url = format!("redis-quorum://127.0.0.1:{a},localhost:{a},127.0.0.1:{b}/");
    let error = Client::connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("are the same server"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_g4_a_server_whose_clock_steps_back_delays_no_handover() {
    let quorum = Quorum::start_with_clocks();
    let (one, other) = (quorum.client().await, quorum.client().await);
    let (lease, deadline) = fixed_lease(&one, "a").await;
    quorum.servers[0].step_clock(-60);
    // The lease ends by itself, but not on the server with the slow clock.
    std::mem::forget(lease);
    let next = expect_soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
    assert!(Instant::now() >= deadline);
    assert!(Instant::now() < deadline + ms(2_000), "{:?}", deadline.elapsed());
    next.release().await.unwrap();
    wait_until("a free lock", || async {
        other.inspect("a").await.unwrap().state == LockState::Free
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_a_renewal_takes_no_vote_for_a_lease_that_has_ended() {
    let quorum = Quorum::start(3);
    let (lease, _) = fixed_lease(&quorum.client().await, "a").await;
    for server in &quorum.servers {
        wait_until("its vote", || async { server.query::<bool>(&["DEL", "fencelock:a"]) }).await;
    }
    assert_eq!(lease.renew().await.unwrap_err().kind().code(), "LOST");
    assert!(quorum.servers.iter().all(|server| !server.query::<bool>(&["EXISTS", "fencelock:a"])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_lease_survives_connections_that_are_silently_dropped() {
    let quorum = Quorum::start(3);
    let proxies = Vec::from_iter(quorum.servers.iter().map(|server| Proxy::to(server.port())));
    let hosts = Vec::from_iter(proxies.iter().map(Proxy::host)).join(",");
    let client = Client::connect(&format!("redis-quorum://{hosts}/")).await.unwrap();
    let lease = lock(&client, "a", ms(5_000)).acquire().await.unwrap();
    tokio::time::sleep(ms(300)).await;
    proxies.iter().for_each(Proxy::pause_connections);
    tokio::time::sleep(ms(6_000)).await;
    lease.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_a_majority_knows_the_token_before_the_lease_begins() {
    let mut quorum = Quorum::start(3);
    let client = quorum.client().await;
    quorum.servers[2].kill();
    let (first, _) = fixed_lease(&client, "a").await;
    first.release().await.unwrap();
    let record = quorum.servers[0].query::<Vec<String>>(&["KEYS", "*~fl1:t:*"]).remove(0);
    let ahead = first.token().get() + 3_600_000_000;
    quorum.servers[0].query::<()>(&["SET", &record, &format!("{ahead} 0 0 0")]);
    let (lease, _) = fixed_lease(&client, "a").await;
    assert!(lease.token().get() > ahead);
    let stored: String = quorum.servers[1].query(&["GET", &record]);
    assert!(stored.starts_with(&lease.token().get().to_string()), "{stored}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_distant_server_outvotes_a_leftover_vote() {
    let quorum = Quorum::start(3);
    let proxies = Vec::from_iter(quorum.servers.iter().map(|server| Proxy::to(server.port())));
    let client = client_at(proxies.iter().map(Proxy::host)).await;
    fixed_lease(&client, "a").await.0.release().await.unwrap();
    let has_voted =
        async || !quorum.servers[0].query::<Vec<String>>(&["KEYS", "*~fl1:t:*"]).is_empty();
    wait_until("the first server's vote", has_voted).await;
    quorum.servers[0].query::<()>(&["SET", "fencelock:a", "leftover"]);
    proxies[2].delay(ms(100));
    let (lease, _) = expect_soon("the lock", fixed_lease(&client, "a")).await;
    assert_eq!(quorum.servers[0].query::<String>(&["GET", "fencelock:a"]), "leftover");
    assert!(quorum.servers[2].query::<String>(&["GET", "fencelock:a"]).contains(&lease.owner()));
}
