//! MongoDB with failovers, permissions, TLS, and many first users at once.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease, Lock, LockOptions};
use fencelock_testkit::mongodb::MongoServer;
use mongodb::bson::{Bson, doc};
use tokio::task::block_in_place;

use crate::common::{expect_soon, fair_lock, lock, ms, wait_until};

mod doctor;
mod failover;
mod first_use;
mod late_replies;
mod no_primary;
mod permissions;
mod reads;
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

/// Returns a counter of the server's status, such as `opcounters.update`.
fn counter(server: &MongoServer, path: &str) -> i64 {
    let status = Bson::from(block_in_place(|| server.admin(doc! { "serverStatus": 1 })));
    let value =
        path.split('.').fold(&status, |it, key| it.as_document().unwrap().get(key).unwrap());
    value.as_i64().unwrap()
}
