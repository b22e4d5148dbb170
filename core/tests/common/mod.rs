//! Helpers for the contract tests and the deployment tests.

use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, ErrorKind, Lease, Lock, LockOptions};

mod fixture;
mod other_process;

pub(crate) use fixture::{
    Fixture, between_processes, on_backend, on_each_backend, on_server, on_servers,
    on_shared_backends, unless_simulated,
};
pub(crate) use other_process::OtherProcess;

/// Returns the URL of a service that all tests share, such as `MONGODB`.
pub(crate) fn shared_url(service: &str) -> String {
    let variable = format!("FENCELOCK_TEST_{service}_URL");
    std::env::var(&variable)
        .unwrap_or_else(|_| panic!("{variable} is not set; run the tests with `testkit run`"))
}

/// Returns options with timeouts that only a hang exceeds.
pub(crate) fn long_timeouts() -> ClientOptions {
    ClientOptions::new().connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT)
}

pub(crate) fn lock(client: &Client, name: &str, ttl: Duration) -> Lock {
    client.lock_with(name, LockOptions::new().ttl(ttl)).expect("valid options")
}

/// Returns a fair lock, whose first two waiters go to the backend at once.
pub(crate) fn fair_lock(client: &Client, name: &str) -> Lock {
    client.lock_with(name, LockOptions::new().fair(true)).expect("valid options")
}

/// Separates a `try_acquire` that found the lock taken from one that failed.
pub(crate) fn unless_taken<T>(tried: fencelock::Result<T>) -> fencelock::Result<Option<T>> {
    match tried {
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(None),
        tried => tried.map(Some),
    }
}

/// Returns true if a `try_acquire` found the lock taken. Panics at any other error.
#[track_caller]
pub(crate) fn is_taken<T>(tried: fencelock::Result<T>) -> bool {
    unless_taken(tried).expect("a lease or a taken lock").is_none()
}

pub(crate) const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A timeout that only a hang exceeds, even on a busy machine.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for the future. Panics with `what` if it takes too long.
pub(crate) async fn expect_soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(HANG_TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Waits until the condition holds.
pub(crate) async fn wait_until<F: Future<Output = bool>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < HANG_TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(ms(2)).await;
    }
}

/// Spawns an acquire, and waits until the waiter is in the backend's queue.
pub(crate) async fn spawn_waiter(client: &Client, lock: &Lock) -> tokio::task::JoinHandle<Lease> {
    // Compare owners, because the length can stay the same if another waiter expires meanwhile.
    let queue = async || client.inspect(lock.name()).await.unwrap().queue;
    let before: Vec<_> = queue().await.into_iter().map(|waiter| waiter.owner).collect();
    if before.is_empty() && client.stats().iter().any(|group| group.held > 0) {
        // During the client's own turn, the waiter would get the lock without the backend.
        tokio::time::sleep(ms(100)).await;
    }
    let waiter = lock.clone();
    let task = tokio::spawn(async move { waiter.acquire().await.expect("a grant") });
    wait_until("a queue entry", || async {
        queue().await.iter().any(|waiter| !before.contains(&waiter.owner))
    })
    .await;
    task
}
