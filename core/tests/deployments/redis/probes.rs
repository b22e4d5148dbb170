//! A holder notices a restart that breaks none of its connections, and pays little for that.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use fencelock::{Client, LockOptions};
use fencelock_testkit::proxy::{Direction, Fault, Proxy};
use fencelock_testkit::redis::{RedisServer, calls};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::restarts::{LONG_TTL, PAST_GRACE, check_that_holders_go_first, spawn_rival};
use crate::common::{lock, ms, wait_until};

/// Starts a proxy that keeps its clients, and sends each request to the server that `route` names for it.
pub(super) fn start_sticky_proxy(route: impl Fn(&[u8]) -> u16 + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}/", listener.local_addr().unwrap());
    let serve = move |mut client: TcpStream| -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut buffer = vec![0; 65_536];
        while let count @ 1.. = client.peek(&mut buffer)? {
            let server = route(&buffer[..count]);
            let Ok(mut upstream) = TcpStream::connect(("127.0.0.1", server)) else {
                thread::sleep(ms(10));
                continue;
            };
            upstream.set_nodelay(true)?;
            let (mut replies, mut to_client) = (upstream.try_clone()?, client.try_clone()?);
            let is_closed = Arc::new(AtomicBool::new(false));
            let closed = is_closed.clone();
            thread::spawn(move || {
                drop(io::copy(&mut replies, &mut to_client));
                closed.store(true, Ordering::SeqCst);
            });
            while let count @ 1.. = client.peek(&mut buffer)?
                && !is_closed.load(Ordering::SeqCst)
                && route(&buffer[..count]) == server
            {
                let count = io::Read::read(&mut client, &mut buffer)?;
                io::Write::write_all(&mut upstream, &buffer[..count])?;
            }
        }
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_restart_behind_silent_connections_gives_no_second_holder() {
    let mut server = RedisServer::start();
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    let rival = spawn_rival(&server.url(), "a").await;
    network.pause_connections();
    server.restart();
    sleep(PAST_GRACE).await;
    assert!(lease.is_lost() && !rival.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_attempts_to_connect_that_hang_give_no_second_holder() {
    let (mut server, dark) = (RedisServer::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    let rival = spawn_rival(&server.url(), "a").await;
    network.redirect(dark.local_addr().unwrap().port());
    server.kill();
    sleep(ms(2_000)).await;
    server.restart();
    network.redirect(server.port());
    sleep(PAST_GRACE).await;
    assert!(lease.is_lost() && !rival.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_restart_behind_a_proxy_that_stays_connected_gives_no_second_holder() {
    let mut server = RedisServer::start();
    let port = server.port();
    check_that_holders_go_first(&start_sticky_proxy(move |_| port), async || {
        sleep(ms(500)).await;
        server.restart();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_sends_four_probes_a_second_however_many_leases_it_has_and_none_after_the_last() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let acquire = async |n: u32| lock(&client, &n.to_string(), LONG_TTL).acquire().await.unwrap();
    let leases = join_all((0..500).map(acquire)).await;
    let mut connection = server.connection().await.unwrap();
    let mut count = async || {
        sleep(ms(1_500)).await;
        server.query::<()>(&["CONFIG", "RESETSTAT"]);
        sleep(ms(2_000)).await;
        let pings = calls(&mut connection, &["ping"]).await.unwrap();
        (pings, calls(&mut connection, &["eval", "evalsha"]).await.unwrap())
    };
    let (pings, probes) = count().await;
    assert!((5..=9).contains(&probes) && pings == 0, "{probes} and {pings}");
    drop(leases);
    assert_eq!(count().await, (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_server_loses_no_lease_to_the_probes_and_gets_few_connections() {
    let server = RedisServer::start();
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    lock(&client, "loads the scripts", LONG_TTL).acquire().await.unwrap().release().await.unwrap();
    let lease = lock(&client, "a", ms(6_000)).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    let accepted = network.accepted();
    network.inject(Direction::Replies, Fault::Delay(ms(1_200)));
    sleep(ms(12_000)).await;
    assert!(network.accepted() <= accepted + 2, "{}", network.accepted() - accepted);
    lease.release().await.unwrap();
}

/// Returns the number of connections to a server, apart from the one that asks.
fn connections(server: &RedisServer) -> usize {
    server.query::<String>(&["CLIENT", "LIST"]).lines().count() - 1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cooldown_gets_no_probes_and_keeps_no_dropped_client_connected() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let job = client.lock_with("a", LockOptions::new().min_hold(LONG_TTL)).unwrap();
    let lease = job.acquire().await.unwrap();
    sleep(ms(700)).await;
    lease.release().await.unwrap();
    sleep(ms(500)).await;
    server.query::<()>(&["CONFIG", "RESETSTAT"]);
    sleep(ms(1_000)).await;
    let commands = ["ping", "eval", "evalsha"];
    assert_eq!(calls(&mut server.connection().await.unwrap(), &commands).await.unwrap(), 0);
    drop((lease, job, client));
    wait_until("the disconnect", || async { connections(&server) == 0 }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_keeps_two_attempts_to_connect_open_in_a_stall() {
    let (server, dark) = (RedisServer::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let network = Proxy::to(server.port());
    let client = Client::connect(&network.redis_url()).await.unwrap();
    let _lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    sleep(ms(1_000)).await;
    network.redirect(dark.local_addr().unwrap().port());
    server.freeze();
    sleep(ms(4_000)).await;
    dark.set_nonblocking(true).unwrap();
    let is_open = |mut attempt: TcpStream| {
        attempt.set_read_timeout(Some(ms(10))).unwrap();
        io::copy(&mut attempt, &mut io::sink()).is_err()
    };
    let attempts = Vec::from_iter(dark.incoming().map_while(Result::ok).map(is_open));
    assert!(attempts.len() >= 4 && attempts[0], "{attempts:?}");
    assert!(attempts.iter().filter(|is_open| **is_open).count() <= 2, "{attempts:?}");
}
