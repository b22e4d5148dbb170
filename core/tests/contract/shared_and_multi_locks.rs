//! Read-write locks, semaphores, `min_hold`, and locks over several names.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fencelock::{Client, LeaseEnd, Lock, LockOptions, LockState};
use tokio::sync::Barrier;

use crate::common::{
    Fixture, expect_soon, is_taken, ms, on_each_backend, spawn_waiter, unless_simulated,
    unless_taken, wait_until,
};

on_each_backend!(
    #[ignore = "slow: make test-core"]
    g1_readers_writers_and_semaphores_respect_the_limit_of_each_holder_slow,
    #[ignore = "slow: make test-core"]
    g1_a_name_is_in_cooldown_until_its_min_hold_is_over_slow,
    #[ignore = "slow: make test-core"]
    g1_hold_times_of_several_names_start_at_the_last_grant_slow,
    #[ignore = "slow: make test-core"]
    g1_several_names_are_held_together_or_not_at_all_slow,
    #[ignore = "slow: make test-core"]
    g2_a_lease_over_several_names_is_lost_with_the_first_of_them_slow,
    g1_the_other_names_of_a_lost_lease_stay_locked_until_its_release,
    g6_a_client_that_breaks_one_of_its_names_loses_that_lease_at_once,
    g4_a_stream_of_readers_does_not_starve_a_writer,
    #[ignore = "slow: make test-core"]
    g4_100_readers_behind_a_writer_are_granted_together_slow,
    #[ignore = "slow: make test-core"]
    g5_locks_over_overlapping_names_never_deadlock_slow,
    g5_a_lock_over_several_names_never_deadlocks_with_locks_nested_in_sorted_order,
);
unless_simulated!(
    #[ignore = "slow: make test-core"]
    g4_waiters_get_the_lock_when_each_cooldown_ends_slow,
);

const TTL: Duration = ms(30_000);

impl Fixture {
    /// Returns true if the backend allows several leases of a name. If it doesn't, asking for them
    /// is an error.
    async fn supports_sharing(&self) -> bool {
        let shared = self.client().await.lock_with("a", LockOptions::new().shared());
        let code = shared.err().map(|error| error.kind().code());
        let is_quorum = self.url.starts_with("redis-quorum:");
        assert_eq!(code, is_quorum.then_some("UNSUPPORTED"));
        !is_quorum
    }
}

fn reader(client: &Client) -> Lock {
    client.lock_with("a", LockOptions::new().ttl(TTL).shared()).unwrap()
}

fn semaphore(client: &Client, limit: u32) -> Lock {
    client.lock_with("a", LockOptions::new().ttl(TTL).limit(limit)).unwrap()
}

async fn g1_readers_writers_and_semaphores_respect_the_limit_of_each_holder_slow(fixture: Fixture) {
    if !fixture.supports_sharing().await {
        return;
    }
    let rounds = (fixture.max_parallel_holders / 5).clamp(4, 12);
    let inside = Arc::new(Mutex::new(Vec::new()));
    let max_holders = Arc::new(AtomicU64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..2 {
        let client = fixture.client().await;
        for limit in [None, None, Some(1), Some(2), Some(5), Some(5)] {
            let lock = limit.map_or_else(|| reader(&client), |limit| semaphore(&client, limit));
            let (inside, max_holders) = (inside.clone(), max_holders.clone());
            tasks.push(tokio::spawn(async move {
                for _ in 0..rounds {
                    let lease = lock.acquire().await.unwrap();
                    let limit = limit.unwrap_or(u32::MAX);
                    {
                        let mut inside = inside.lock().unwrap();
                        inside.push(limit);
                        let min_limit = inside.iter().min().copied().unwrap() as usize;
                        assert!(inside.len() <= min_limit, "{inside:?} at once");
                        max_holders.fetch_max(inside.len() as u64, Ordering::Relaxed);
                    }
                    tokio::time::sleep(ms(3)).await;
                    {
                        let mut inside = inside.lock().unwrap();
                        let at = inside.iter().position(|other| *other == limit).unwrap();
                        inside.swap_remove(at);
                    }
                    lease.release().await.unwrap();
                }
            }));
        }
    }
    for task in tasks {
        expect_soon("a worker's end", task).await.unwrap();
    }
    assert!(max_holders.load(Ordering::Relaxed) > 1, "the name was never shared");
}

async fn g4_a_stream_of_readers_does_not_starve_a_writer(fixture: Fixture) {
    if !fixture.supports_sharing().await {
        return;
    }
    let client = fixture.client().await;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut readers = Vec::new();
    for delay in [0, 20, 40] {
        let (lock, is_over) = (reader(&client), is_over.clone());
        readers.push(tokio::spawn(async move {
            tokio::time::sleep(ms(delay)).await;
            while !is_over.load(Ordering::Relaxed) {
                let lease = lock.acquire().await.unwrap();
                // This is longer than the pause between two readers, so the name is hardly ever
                // free.
                tokio::time::sleep(ms(60)).await;
                lease.release().await.unwrap();
            }
        }));
    }
    let writer = fixture.lock("a", TTL).await;
    for _ in 0..3 {
        expect_soon("the writer's turn", writer.acquire()).await.unwrap().release().await.unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    for reader in readers {
        expect_soon("a reader's end", reader).await.unwrap();
    }
}

async fn g4_100_readers_behind_a_writer_are_granted_together_slow(fixture: Fixture) {
    if !fixture.supports_sharing().await {
        return;
    }
    let writer = fixture.lock("a", TTL).await.acquire().await.unwrap();
    let all_inside = Arc::new(Barrier::new(100));
    let clients = [fixture.client().await, fixture.client().await];
    let mut readers = Vec::new();
    for number in 0..100 {
        let (lock, all_inside) = (reader(&clients[number % 2]), all_inside.clone());
        readers.push(tokio::spawn(async move {
            let lease = lock.acquire().await.unwrap();
            all_inside.wait().await;
            assert!(lease.is_held());
            lease.release().await.unwrap();
        }));
    }
    // A client sees its own 50 waiters, and at least nine of the other client.
    wait_until("100 waiters", || async {
        let sees_all = async |client: &Client| client.inspect("a").await.unwrap().queue.len() >= 59;
        sees_all(&clients[0]).await && sees_all(&clients[1]).await
    })
    .await;
    writer.release().await.unwrap();
    for reader in readers {
        expect_soon("all readers inside", reader).await.unwrap();
    }
}

async fn g4_waiters_get_the_lock_when_each_cooldown_ends_slow(fixture: Fixture) {
    if fixture.has_session_leases() {
        return;
    }
    let client = fixture.client().await;
    let lock = client.lock_with("a", LockOptions::new().ttl(TTL).min_hold(ms(100))).unwrap();
    let work = async || {
        for _ in 0..4 {
            let lease = lock.acquire().await.unwrap();
            tokio::time::sleep(ms(30)).await;
            lease.release().await.unwrap();
        }
    };
    let start = Instant::now();
    expect_soon("12 grants", async { tokio::join!(work(), work(), work()) }).await;
    // Each waiter that relies on its periodic poll adds about 2 s.
    assert!(start.elapsed() < ms(5_000), "{:?}", start.elapsed());
}

async fn g1_a_name_is_in_cooldown_until_its_min_hold_is_over_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let hold = ms(1_500);
    let job = client.lock_with("a", LockOptions::new().ttl(TTL).min_hold(hold));
    if fixture.has_session_leases() {
        assert_eq!(job.unwrap_err().kind().code(), "UNSUPPORTED");
        return;
    }
    let job = job.unwrap();
    let start = Instant::now();
    let lease = job.acquire().await.unwrap();
    let granted = Instant::now();
    lease.release().await.unwrap();
    let info = client.inspect("a").await.unwrap();
    if granted.elapsed() < hold {
        assert_eq!((info.state, info.token), (LockState::Cooldown, Some(lease.token())));
        assert!(info.ttl_left.unwrap() <= hold);
    }
    let next = fixture.lock("a", TTL).await;
    let attempt = unless_taken(next.try_acquire().await).unwrap();
    assert!(attempt.is_none() || start.elapsed() >= hold);
    drop(attempt);
    // The first waiter polls when the cooldown ends.
    drop(expect_soon("the end of the cooldown", next.acquire()).await.unwrap());
    assert!(start.elapsed() >= hold, "after {:?}", start.elapsed());
    // After a hold longer than `min_hold`, the name has no cooldown.
    let other = client.lock_with("b", LockOptions::new().ttl(TTL).min_hold(ms(1))).unwrap();
    let lease = other.acquire().await.unwrap();
    tokio::time::sleep(ms(10)).await;
    lease.release().await.unwrap();
    assert_eq!(client.inspect("b").await.unwrap().state, LockState::Free);
}

async fn g1_hold_times_of_several_names_start_at_the_last_grant_slow(fixture: Fixture) {
    let (client, ttl) = (fixture.client().await, ms(1_500));
    let taken = client.lock("b").unwrap().acquire().await.unwrap();
    let options = LockOptions::new().ttl(ttl).renew(false);
    if !fixture.has_session_leases() {
        let job = client.lock_all_with(["a", "b"], options.clone().min_hold(ms(30_000))).unwrap();
        assert!(is_taken(job.try_acquire().await));
        let start = Instant::now();
        wait_until("a free name", || async {
            client.inspect("a").await.unwrap().state == LockState::Free
        })
        .await;
        assert!(start.elapsed() < ms(20_000), "a failed attempt left a cooldown");
    }
    let both = client.lock_all_with(["a", "b"], options.max_hold(2 * ttl)).unwrap();
    let waiting = tokio::spawn(async move { both.acquire().await });
    tokio::time::sleep(2 * ttl).await;
    taken.release().await.unwrap();
    let lease = expect_soon("both names", waiting).await.unwrap().unwrap();
    assert!(lease.is_held());
    assert_eq!(expect_soon("the end of a fixed lease", lease.ended()).await, LeaseEnd::Lost);
}

async fn g1_several_names_are_held_together_or_not_at_all_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let all = client.lock_all(["c", "a", "b", "a"]).unwrap();
    let lease = all.acquire().await.unwrap();
    let names: Vec<_> = lease.tokens().map(|(name, _)| name.to_owned()).collect();
    assert_eq!(names, ["a", "b", "c"]);
    for (name, token) in lease.tokens() {
        assert_eq!(client.inspect(name).await.unwrap().token, Some(token), "{name}");
    }
    assert!(lease.is_held() && lease.remaining() > Duration::ZERO);
    lease.renew().await.unwrap();
    lease.release().await.unwrap();
    let taken = client.lock("c").unwrap().acquire().await.unwrap();
    assert!(is_taken(all.try_acquire().await));
    assert_eq!(all.acquire_timeout(ms(100)).await.unwrap_err().kind().code(), "TIMEOUT");
    for name in ["a", "b"] {
        let free = client.lock(name).unwrap().acquire_timeout(ms(10_000)).await;
        free.unwrap().release().await.unwrap();
    }
    taken.release().await.unwrap();
    assert_eq!(client.lock_all([""; 0]).unwrap_err().kind().code(), "INVALID_ARGUMENT");
}

async fn g2_a_lease_over_several_names_is_lost_with_the_first_of_them_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let options = LockOptions::new().ttl(ms(2_000));
    let lease = client.lock_all_with(["a", "b"], options).unwrap().acquire().await.unwrap();
    assert!(client.force_release("b").await.unwrap());
    expect_soon("the loss", lease.lost()).await;
    assert!(lease.is_lost() && !lease.is_held());
    // The other name runs out, although the lease object still exists.
    drop(expect_soon("the other name", fixture.lock("a", TTL).await.acquire()).await.unwrap());
    assert!(lease.check().unwrap_err().to_string().contains("\"b\""));
    assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
}

async fn g1_the_other_names_of_a_lost_lease_stay_locked_until_its_release(fixture: Fixture) {
    let (client, admin) = (fixture.client().await, fixture.client().await);
    let rival = fixture.lock("a", TTL).await;
    for breaker in [&admin, &client] {
        let lease = client.lock_all(["a", "b", "c"]).unwrap().acquire().await.unwrap();
        assert!(breaker.force_release("b").await.unwrap());
        assert_eq!(lease.renew().await.unwrap_err().kind().code(), "LOST");
        assert_eq!(rival.acquire_timeout(ms(300)).await.unwrap_err().kind().code(), "TIMEOUT");
        // An operator can still end each of them.
        assert!(admin.force_release("c").await.unwrap());
        assert_eq!(admin.inspect("c").await.unwrap().state, LockState::Free);
        assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
        // The name would only run out after 20 s or more.
        rival.acquire_timeout(ms(15_000)).await.unwrap().release().await.unwrap();
    }
}

async fn g6_a_client_that_breaks_one_of_its_names_loses_that_lease_at_once(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = client.lock_all(["a", "b"]).unwrap().acquire().await.unwrap();
    assert!(client.force_release("b").await.unwrap());
    assert!(lease.is_lost());
}

async fn g5_locks_over_overlapping_names_never_deadlock_slow(fixture: Fixture) {
    let mut tasks = Vec::new();
    for names in [["a", "b"], ["b", "a"], ["b", "c"], ["c", "a"]] {
        let lock = fixture.client().await.lock_all(names).unwrap();
        tasks.push(tokio::spawn(async move {
            for _ in 0..5 {
                lock.acquire().await.unwrap().release().await.unwrap();
            }
        }));
    }
    for task in tasks {
        expect_soon("its turns", task).await.unwrap();
    }
    // While a lock waits for its last name, it holds the first ones.
    let client = fixture.client().await;
    let last = client.lock("b").unwrap().acquire().await.unwrap();
    let waiting = spawn_waiter(&client, &client.lock("b").unwrap()).await;
    let all = client.lock_all(["a", "b"]).unwrap();
    let all = tokio::spawn(async move { all.acquire().await.unwrap() });
    wait_until("the first name", || async {
        client.inspect("a").await.unwrap().state == LockState::Held
    })
    .await;
    last.release().await.unwrap();
    expect_soon("the one before", waiting).await.unwrap().release().await.unwrap();
    expect_soon("both names", all).await.unwrap().release().await.unwrap();
}

async fn g5_a_lock_over_several_names_never_deadlocks_with_locks_nested_in_sorted_order(
    fixture: Fixture,
) {
    let (nesting, other) = (fixture.client().await, fixture.client().await);
    let outer = nesting.lock("order/1").unwrap().acquire().await.unwrap();
    let both = other.lock_all(["user/1", "order/1"]).unwrap();
    let both = tokio::spawn(async move { both.acquire().await.unwrap() });
    // In the listed order, the lock would have taken the user before it waits for the order.
    wait_until("the wait for the order", || async {
        !nesting.inspect("order/1").await.unwrap().queue.is_empty()
    })
    .await;
    let inner = nesting.lock("user/1").unwrap().try_acquire().await;
    inner.expect("the user is free").release().await.unwrap();
    outer.release().await.unwrap();
    expect_soon("both names", both).await.unwrap().release().await.unwrap();
}
