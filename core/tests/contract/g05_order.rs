//! G5: fair waiters are served in the order in which the backend saw them.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join_all;

use crate::common::{
    Fixture, expect_soon, fair_lock, is_taken, lock, ms, on_each_backend, spawn_waiter,
};

on_each_backend!(
    #[ignore = "slow: make test-core"]
    g5_waiters_are_served_in_order_across_clients_slow,
    g5_try_and_timeout_zero_never_overtake_a_live_waiter,
    g5_timeout_zero_takes_a_free_lock,
);

async fn g5_waiters_are_served_in_order_across_clients_slow(fixture: Fixture) {
    // Each client has two waiters, so the backend sees them all.
    let clients = join_all([(); 6].map(|()| fixture.client())).await;
    let holder = fair_lock(&clients[0], "a").acquire().await.unwrap();
    let served = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for position in 0..12 {
        let client = &clients[position % 6];
        let waiting = spawn_waiter(client, &fair_lock(client, "a")).await;
        let served = served.clone();
        tasks.push(tokio::spawn(async move {
            let lease = waiting.await.unwrap();
            served.lock().unwrap().push((lease.token(), position));
            lease.release().await.unwrap();
        }));
    }
    holder.release().await.unwrap();
    for task in tasks {
        expect_soon("a turn", task).await.unwrap();
    }
    let mut served = served.lock().unwrap().clone();
    served.sort();
    if !fixture.orders_clients() {
        let turn = |position| served.iter().position(|(_, other)| *other == position);
        return assert!((0..6).all(|first| turn(first) < turn(first + 6)), "{served:?}");
    }
    let order: Vec<_> = served.into_iter().map(|(_, position)| position).collect();
    assert_eq!(order, (0..12).collect::<Vec<_>>());
}

async fn g5_try_and_timeout_zero_never_overtake_a_live_waiter(fixture: Fixture) {
    let client = fixture.client().await;
    // On a busy machine, the waiter may miss its claim window of 1 s. G5 lets it queue again then.
    for name in ["a", "b", "c", "d", "e"] {
        let holder = lock(&client, name, ms(30_000)).acquire().await.unwrap();
        let waiting = spawn_waiter(&client, &lock(&client, name, ms(30_000))).await;
        let released = Instant::now();
        holder.release().await.unwrap();
        // From here on the lock belongs to the waiter, even if the waiter doesn't know it yet.
        let barging = client.lock(name).unwrap();
        let tried = !is_taken(barging.try_acquire().await);
        let zero = barging.acquire_timeout(ms(0)).await.err().map(|error| error.kind().code());
        let queued = client.inspect(name).await.unwrap().queue.len();
        if (tried, zero, queued) == (false, Some("TIMEOUT"), 0) {
            return expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
        }
        assert!(released.elapsed() >= ms(1_000), "tried: {tried}, zero: {zero:?}, {queued} queued");
        waiting.abort();
    }
    panic!("an attempt has overtaken the waiter or queued in each round");
}

async fn g5_timeout_zero_takes_a_free_lock(fixture: Fixture) {
    let lock = fixture.lock("a", ms(30_000)).await;
    let lease = lock.acquire_timeout(ms(0)).await.unwrap();
    lease.release().await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_held());
}
