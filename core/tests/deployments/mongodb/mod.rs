//! MongoDB with failovers, permissions, TLS, and many first users at once.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease, Lock, LockOptions};

use crate::common::{expect_soon, fair_lock, lock, ms, wait_until};

mod doctor;
mod failover;
mod first_use;
mod permissions;
mod stream;
mod tls;

/// Spawns an acquire, and waits until it is queued. It tolerates errors during an election.
async fn spawn_waiter(client: &Client, lock: &Lock) -> tokio::task::JoinHandle<Lease> {
    let waiter = lock.clone();
    let task = tokio::spawn(async move { waiter.acquire().await.expect("a grant") });
    wait_until("a queue entry", || async {
        client.inspect(lock.name()).await.is_ok_and(|info| !info.queue.is_empty())
    })
    .await;
    task
}
