//! G6: a lease can be renewed and released only with its own owner id.

use fencelock::{LockOptions, LockState};
use futures_util::FutureExt;

use crate::common::{
    Fixture, expect_soon, fair_lock, lock, ms, on_each_backend, spawn_waiter, wait_until,
};

on_each_backend!(
    #[ignore = "slow: make test-core"]
    g6_a_late_owner_does_not_disturb_the_next_one_slow,
    #[ignore = "slow: make test-core"]
    g6_the_holder_notices_a_forced_release_slow,
    g6_a_forced_release_ends_the_clients_own_lease_and_spares_the_next,
    g6_a_cancelled_forced_release_ends_the_clients_own_lease,
    g6_a_token_ends_its_lease_and_spares_the_next,
    g6_inspect_shows_holder_and_queue,
    g6_list_shows_the_held_locks,
);

async fn g6_a_token_ends_its_lease_and_spares_the_next(fixture: Fixture) {
    let (client, admin) = (fixture.client().await, fixture.client().await);
    let stuck = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    let token = admin.inspect("a").await.unwrap().token.unwrap();
    let next = spawn_waiter(&admin, &lock(&admin, "a", ms(30_000))).await;
    // A server's exclusive lease has the 16 tokens of a turn.
    let is_local = fixture.url.starts_with("memory:") || fixture.url.starts_with("file:");
    for wrong in [1, token.get() - 1, token.get() + if is_local { 1 } else { 16 }, u64::MAX] {
        assert!(!admin.force_release_lease("a", wrong).await.unwrap(), "{wrong}");
    }
    let error = admin.force_release_lease("a", 0_u64).await.unwrap_err();
    assert_eq!(error.kind().code(), "INVALID_ARGUMENT");
    stuck.renew().await.unwrap();
    assert!(admin.force_release_lease("a", token).await.unwrap());
    let next = expect_soon("the handover", next).await.unwrap();
    assert!(!admin.force_release_lease("a", token).await.unwrap());
    assert_eq!(stuck.renew().await.unwrap_err().kind().code(), "LOST");
    next.renew().await.unwrap();
    next.release().await.unwrap();
}

async fn g6_a_late_owner_does_not_disturb_the_next_one_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let fixed = LockOptions::new().ttl(ms(150)).renew(false);
    let late = client.lock_with("a", fixed).unwrap().acquire().await.unwrap();
    expect_soon("its expiry", late.lost()).await;
    let next =
        expect_soon("the next lease", lock(&client, "a", ms(30_000)).acquire()).await.unwrap();
    assert_eq!(late.renew().await.unwrap_err().kind().code(), "LOST");
    assert_eq!(late.release().await.unwrap_err().kind().code(), "LOST");
    drop(late);
    assert_eq!(client.inspect("a").await.unwrap().owner, Some(next.owner()));
    next.renew().await.unwrap();
    next.release().await.unwrap();
}

async fn g6_the_holder_notices_a_forced_release_slow(fixture: Fixture) {
    let (holder, admin) = (fixture.client().await, fixture.client().await);
    let lease = lock(&holder, "a", ms(900)).acquire().await.unwrap();
    // The holder finds out at once or at its next renewal.
    assert!(admin.force_release("a").await.unwrap());
    let next = lock(&admin, "a", ms(30_000)).try_acquire().await.unwrap();
    expect_soon("lost", lease.lost()).await;
    assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
    assert_eq!(admin.inspect("a").await.unwrap().owner, Some(next.owner()));
    assert!(next.is_held());
}

async fn g6_a_forced_release_ends_the_clients_own_lease_and_spares_the_next(fixture: Fixture) {
    let client = fixture.client().await;
    let unrelated = fair_lock(&client, "b").acquire().await.unwrap();
    let first = fair_lock(&client, "a").acquire().await.unwrap();
    let next = spawn_waiter(&client, &fair_lock(&client, "a")).await;
    assert!(client.force_release("a").await.unwrap());
    assert!(first.is_lost() && unrelated.is_held());
    expect_soon("the lock", next).await.unwrap().release().await.unwrap();
}

async fn g6_a_cancelled_forced_release_ends_the_clients_own_lease(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    client.force_release("a").now_or_never();
    assert!(lease.is_lost());
    let _lease =
        expect_soon("the lock", fixture.lock("a", ms(30_000)).await.acquire()).await.unwrap();
}

async fn g6_inspect_shows_holder_and_queue(fixture: Fixture) {
    let client = fixture.client().await;
    let free = client.inspect("a").await.unwrap();
    assert_eq!((free.state, free.owner, free.token), (LockState::Free, None, None));
    let holder = client
        .lock_with("a", LockOptions::new().ttl(ms(30_000)).metadata("the: holder"))
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let waiting = fair_lock(&client, "a");
    let task = spawn_waiter(&client, &waiting).await;
    // 10 ms longer than the time asserted below, because the server's clock measures it.
    tokio::time::sleep(ms(30)).await;
    let info = client.inspect("a").await.unwrap();
    assert_eq!((info.name.as_str(), info.state), ("a", LockState::Held));
    assert_eq!((info.owner, info.token), (Some(holder.owner()), Some(holder.token())));
    assert_eq!(info.metadata.as_deref(), Some("the: holder"));
    assert!(info.held.unwrap() >= ms(20) && info.held.unwrap() < ms(20_000));
    if fixture.has_session_leases() {
        assert_eq!(info.ttl_left, None);
    } else {
        let left = info.ttl_left.unwrap();
        assert!(left <= ms(30_000) && left > ms(10_000), "{left:?}");
    }
    assert_eq!(info.queue.len(), 1);
    assert!(info.queue[0].waiting >= ms(20) && info.queue[0].waiting < ms(20_000));
    assert!(info.queue[0].metadata.as_deref().unwrap().contains("lang=rust"));
    holder.release().await.unwrap();
    let next = expect_soon("the handover", task).await.unwrap();
    assert_eq!(info.queue[0].owner, next.owner());
}

async fn g6_list_shows_the_held_locks(fixture: Fixture) {
    let client = fixture.client().await;
    assert!(client.list().await.unwrap().is_empty());
    let names = ["a", "b*", "[c]"];
    let mut leases = Vec::new();
    for name in names {
        leases.push(client.lock(name).unwrap().acquire().await.unwrap());
    }
    let mut listed: Vec<_> =
        client.list().await.unwrap().into_iter().map(|info| (info.name, info.owner)).collect();
    listed.sort();
    let mut expected: Vec<_> =
        leases.iter().map(|l| (l.name().to_owned(), Some(l.owner()))).collect();
    expected.sort();
    assert_eq!(listed, expected);
    for lease in leases {
        lease.release().await.unwrap();
    }
    wait_until("an empty list", || async { client.list().await.unwrap().is_empty() }).await;
}
