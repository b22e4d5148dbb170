//! A quorum of independent servers, some of which die, freeze, forget their data or have a wrong
//! clock.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease, LockOptions, LockState, Safety};

use crate::links::{Caller, Links, Way};
use crate::redis_pair::ask;
use crate::redis_server::RedisServer;
use crate::site::{lock, ms, queue_up, soon, until};

/// The ttl of the locks, and the longest one allowed. A server that forgot its data gives no votes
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
        client_at(self.servers.iter().map(|server| format!("127.0.0.1:{}", server.port()))).await
    }

    /// Returns a client that can be cut off from each server. In `links`, it has this number.
    async fn client_by(&self, links: &Links, number: usize) -> Client {
        let mut hosts = Vec::new();
        for (server, to) in self.servers.iter().enumerate() {
            let way = Way::new();
            hosts.push(way.host());
            links.lead(way, Caller::Member(number), server, to.port());
        }
        client_at(hosts.into_iter()).await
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
async fn fixed(client: &Client, name: &str) -> (Lease, Instant) {
    let options = LockOptions::new().ttl(TTL).renew(false);
    let lease = client.lock_with(name, options).unwrap().acquire().await.unwrap();
    let until = Instant::now() + lease.remaining();
    (lease, until)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g4_a_minority_that_is_frozen_or_dead_delays_no_handover() {
    for size in [3, 5] {
        let mut quorum = Quorum::start(size);
        let (one, other) = (quorum.client().await, quorum.client().await);
        let mut last = None;
        for away in 0..size / 2 {
            if away == 0 {
                quorum.servers[away].freeze();
            } else {
                quorum.servers[away].kill();
            }
            let mut holder = lock(&one, "a", TTL).acquire().await.unwrap();
            let mut delays = Vec::new();
            for _ in 0..10 {
                let start = Instant::now();
                let waiting = queue_up(&other, &lock(&other, "a", TTL)).await;
                holder.release().await.unwrap();
                let next = soon("the handover", waiting).await.unwrap();
                assert!(Some(next.token()) > last, "tokens rise");
                delays.push(start.elapsed());
                last = Some(next.token());
                holder = next;
            }
            delays.sort();
            assert!(delays[5] < ms(500), "{delays:?}");
            holder.release().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_without_a_majority_holders_are_told_and_the_error_names_the_servers() {
    let quorum = Quorum::start(3);
    let client = quorum.client().await;
    let lease = lock(&client, "a", TTL).acquire().await.unwrap();
    let away = &quorum.servers[..2];
    away.iter().for_each(RedisServer::freeze);
    soon("lost", lease.lost()).await;
    let error = lock(&client, "b", TTL).acquire_timeout(TTL).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    for server in away {
        assert!(error.to_string().contains(&server.port().to_string()), "{error}");
    }
    away.iter().for_each(RedisServer::thaw);
    let next = soon("a grant", lock(&client, "a", TTL).acquire()).await.unwrap();
    assert!(next.token() > lease.token());
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g3_servers_without_their_data_give_no_votes_until_older_leases_have_ended() {
    let mut quorum = Quorum::start(3);
    let links = Links::new();
    let (one, other) = (quorum.client_by(&links, 3).await, quorum.client().await);
    quorum.servers[2].kill();
    let (lease, until) = fixed(&one, "a").await;
    // Otherwise, this client would ask for their votes again before the other client does.
    (1..3).for_each(|server| links.cut(3, server));
    // Two servers have now forgotten the lease. They must not give the lock away.
    quorum.servers[2].restart();
    quorum.servers[1].restart();
    let next = soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
    assert!(Instant::now() >= until, "two hold the lock");
    assert!(next.token() > lease.token());
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_server_with_older_data_gives_no_votes_until_older_leases_have_ended() {
    for is_new_client in [false, true] {
        let mut quorum = Quorum::start(3);
        let links = Links::new();
        let (one, mut other) = (quorum.client_by(&links, 3).await, quorum.client().await);
        ask::<()>(&quorum.servers[1], &["SAVE"]);
        links.cut(3, 2);
        let (lease, until) = fixed(&one, "a").await;
        links.cut(3, 1);
        quorum.servers[1].restart();
        if is_new_client {
            other = quorum.client().await;
        }
        let next = soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
        assert!(Instant::now() >= until, "two hold the lock");
        assert!(next.token() > lease.token());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_and_errors_name_servers_that_give_no_votes() {
    let mut quorum = Quorum::start(3);
    let client = quorum.client().await;
    let outage = || async { client.guarantees().await.unwrap().remove(0) };
    let found = outage().await;
    assert!(found.safety == Safety::Safe && found.text.contains("experimental"), "{found:?}");
    ask::<()>(&quorum.servers[0], &["SAVE"]);
    quorum.servers[..2].iter_mut().for_each(RedisServer::restart);
    let found = outage().await;
    assert_eq!(found.safety, Safety::Unknown);
    let error = lock(&client, "a", TTL).try_acquire().await.unwrap_err().to_string();
    for server in &quorum.servers[..2] {
        let text = format!("{} gives no votes", server.port());
        assert!(found.text.contains(&text) && error.contains(&text), "{found:?} {error}");
    }
    until("all servers in service", || async { outage().await.safety == Safety::Safe }).await;
    quorum.servers[2].freeze();
    assert!(outage().await.text.contains(&quorum.servers[2].port().to_string()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_the_smallest_user_of_a_quorum() {
    let page = include_str!("../../docs/backends/redis.md");
    let user = page.lines().find(|line| line.starts_with("ACL SETUSER fencelock on >")).unwrap();
    let quorum = Quorum::start(3);
    let everywhere = |command: &str| {
        let command: Vec<_> = command.split(' ').collect();
        quorum.servers.iter().for_each(|server| ask::<()>(server, &command));
    };
    let hosts: Vec<_> = quorum.servers.iter().map(|s| format!("127.0.0.1:{}", s.port())).collect();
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

/// The waiter's place is older than the token that the servers forgot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_an_old_waiter_gets_no_old_token_from_servers_without_their_data() {
    let mut quorum = Quorum::start(3);
    let links = Links::new();
    let (old, other) = (quorum.client_by(&links, 3).await, quorum.client().await);
    (0..3).for_each(|server| links.cut(3, server));
    let waiting = lock(&old, "a", TTL);
    let waiting = tokio::spawn(async move { waiting.acquire().await });
    tokio::time::sleep(ms(50)).await;
    let lease = lock(&other, "a", TTL).acquire().await.unwrap();
    lease.release().await.unwrap();
    quorum.servers[..2].iter_mut().for_each(RedisServer::restart);
    links.heal();
    let next = soon("a grant", waiting).await.unwrap().unwrap();
    assert!(next.token() > lease.token(), "{:?} after {:?}", next.token(), lease.token());
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_new_servers_are_in_service_at_once_and_many_clients_may_come_first() {
    let quorum = Quorum::start(3);
    let start = Instant::now();
    let clients = (0..8).map(|_| async {
        let client = quorum.client().await;
        lock(&client, "a", TTL).acquire().await.unwrap().release().await.unwrap();
    });
    soon("a lease for each", futures_util::future::join_all(clients)).await;
    assert!(start.elapsed() < TTL, "they were taken for servers that lost their data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_clients_that_reach_a_minority_only_do_not_block_the_others() {
    let quorum = Quorum::start(3);
    let links = Links::new();
    let clients = [
        quorum.client_by(&links, 3).await,
        quorum.client_by(&links, 4).await,
        quorum.client().await,
    ];
    // Each of the first two clients reaches one server and has its vote.
    for (client, server) in [(3, 0), (4, 1)] {
        (0..3).filter(|other| *other != server).for_each(|other| links.cut(client, other));
    }
    let stuck: Vec<_> = clients[..2]
        .iter()
        .map(|client| {
            let lock = lock(client, "a", TTL);
            tokio::spawn(async move { lock.acquire().await.unwrap().release().await.unwrap() })
        })
        .collect();
    tokio::time::sleep(ms(200)).await;
    let lease = soon("a grant", lock(&clients[2], "a", TTL).acquire()).await.unwrap();
    lease.release().await.unwrap();
    links.heal();
    for stuck in stuck {
        soon("a grant for those that were cut off", stuck).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_server_whose_clock_steps_forward_gives_no_votes() {
    let quorum = Quorum::start_with_clocks();
    let links = Links::new();
    let (one, other) = (quorum.client_by(&links, 3).await, quorum.client().await);
    quorum.servers[2].freeze();
    let (lease, until) = fixed(&one, "a").await;
    (1..3).for_each(|server| links.cut(3, server));
    // On this server the lease has expired, and the third server never knew it.
    quorum.servers[1].step_clock(10);
    quorum.servers[2].thaw();
    let next = soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
    assert!(Instant::now() >= until, "two hold the lock");
    assert!(next.token() > lease.token());
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_g4_a_server_whose_clock_steps_back_delays_no_handover() {
    let quorum = Quorum::start_with_clocks();
    let (one, other) = (quorum.client().await, quorum.client().await);
    let (lease, until_then) = fixed(&one, "a").await;
    quorum.servers[0].step_clock(-60);
    // The lease ends by itself, but not on the server with the slow clock.
    std::mem::forget(lease);
    let next = soon("a grant", lock(&other, "a", TTL).acquire()).await.unwrap();
    assert!(Instant::now() >= until_then);
    assert!(Instant::now() < until_then + ms(2_000), "{:?}", until_then.elapsed());
    next.release().await.unwrap();
    until("a free lock", || async { other.inspect("a").await.unwrap().state == LockState::Free })
        .await;
}
