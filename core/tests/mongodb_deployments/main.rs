//! MongoDB as it runs in production.
//!
//! Members die, freeze, step down or are cut off. Other tests cover users with few permissions,
//! TLS, and many first users at once. Each test starts real servers.

// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

#[path = "../support/authority.rs"]
mod authority;
#[path = "../support/background.rs"]
mod background;
#[path = "../support/freeze.rs"]
mod freeze;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/links.rs"]
mod links;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/mongo_server.rs"]
mod mongo_server;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/mongo_set.rs"]
mod mongo_set;
#[path = "../support/ports.rs"]
mod ports;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../support/server_process.rs"]
mod server_process;

use std::future::Future;
use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, Lease, Lock, LockOptions};

mod doctor;
mod failover;
mod first_use;
mod rights;
mod tls;

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Long enough for a busy machine. Only a hang takes longer.
const PATIENCE: Duration = Duration::from_secs(40);

async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("never came: {what}"))
}

async fn until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < PATIENCE, "never came: {what}");
        tokio::time::sleep(ms(10)).await;
    }
}

/// Returns a client that tolerates a fault during its first request.
///
/// The waiter may already be in the queue while that answer is still under way.
async fn connect(url: &str) -> Client {
    let options = ClientOptions::new().connect_timeout(PATIENCE);
    Client::connect_with(url, options).await.expect("the set is up")
}

fn lock(client: &Client, name: &str, ttl: Duration) -> Lock {
    client.lock_with(name, LockOptions::new().ttl(ttl)).expect("valid options")
}

/// Starts to wait for the lock. Returns when the waiter is in the backend's queue.
async fn queue_up(client: &Client, lock: &Lock) -> tokio::task::JoinHandle<Lease> {
    let waiting = lock.clone();
    let task = tokio::spawn(async move { waiting.acquire().await.expect("a grant") });
    until("a place in the queue", || async {
        client.inspect(lock.name()).await.is_ok_and(|info| !info.queue.is_empty())
    })
    .await;
    task
}
