//! The request that takes the free names of a `lock_all` together.

use fencelock::{Client, LockOptions, LockState};
use futures_util::future::join_all;

use crate::common::{Fixture, expect_soon, is_taken, ms, on_servers, unless_taken, wait_until};

on_servers!(
    g3_each_name_gets_its_own_lease_and_a_higher_token,
    g5_a_busy_name_keeps_the_later_ones_free,
    g4_one_of_two_tries_wins_if_their_names_overlap,
    g2_the_release_of_many_names_reports_a_loss_and_serves_a_waiter,
);

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("cart/{number:03}")).collect()
}

async fn held_names(client: &Client) -> Vec<String> {
    let infos = client.list().await.unwrap().into_iter();
    let mut names = Vec::from_iter(infos.filter(|it| !it.holders.is_empty()).map(|it| it.name));
    names.sort_unstable();
    names
}

async fn g3_each_name_gets_its_own_lease_and_a_higher_token(fixture: Fixture) {
    let (client, rival) = (fixture.client().await, fixture.client().await);
    let names = names(20);
    let earlier = rival.lock(&names[7]).unwrap().acquire().await.unwrap();
    earlier.release().await.unwrap();
    let lease = client.lock_all(&names).unwrap().acquire().await.unwrap();
    lease.renew().await.unwrap();
    for (name, token) in lease.tokens() {
        assert_eq!(rival.inspect(name).await.unwrap().token, Some(token), "{name}");
        assert!(is_taken(rival.lock(name).unwrap().try_acquire().await), "{name}");
    }
    assert_eq!(client.stats().iter().map(|group| group.held).sum::<u64>(), 20);
    lease.release().await.unwrap();
    let next = rival.lock_all(&names).unwrap().acquire().await.unwrap();
    assert!(lease.tokens().nth(7).unwrap().1 > earlier.token());
    assert!(lease.tokens().zip(next.tokens()).all(|(old, new)| old.1 < new.1));
}

async fn g5_a_busy_name_keeps_the_later_ones_free(fixture: Fixture) {
    let (client, rival) = (fixture.client().await, fixture.client().await);
    let (names, busy) = (names(12), [0, 4, 5, 11]);
    let locks = busy.map(|index| rival.lock(&names[index]).unwrap());
    let leases = join_all(locks.iter().map(|lock| lock.acquire())).await;
    let all = client.lock_all(&names).unwrap();
    let waiting = tokio::spawn(async move { all.acquire().await.unwrap() });
    for (index, lease) in busy.into_iter().zip(leases) {
        let is_queued = async || !rival.inspect(&names[index]).await.unwrap().queue.is_empty();
        wait_until("the wait for a busy name", is_queued).await;
        let expected = (0..names.len()).filter(|it| *it < index || busy.contains(it));
        assert_eq!(held_names(&rival).await, Vec::from_iter(expected.map(|it| names[it].clone())));
        lease.unwrap().release().await.unwrap();
    }
    expect_soon("all names", waiting).await.unwrap().release().await.unwrap();
    wait_until("free names", || async { held_names(&rival).await.is_empty() }).await;
}

async fn g4_one_of_two_tries_wins_if_their_names_overlap(fixture: Fixture) {
    let clients = [fixture.client().await, fixture.client().await];
    // Later rounds repeat the names, whose contention a client may remember.
    for round in 0..12 {
        let cart = |index: usize| {
            let names = (0..6).filter(|number| round % 2 == 0 || *number != index);
            clients[index].lock_all(names.map(|number| format!("{}/{number}", round % 2))).unwrap()
        };
        let (first, second) = (cart(0), cart(1));
        let (first, second) = tokio::join!(first.try_acquire(), second.try_acquire());
        let winners = [first, second].map(|tried| unless_taken(tried).unwrap());
        assert_eq!(winners.iter().flatten().count(), 1, "round {round}");
        join_all(winners.iter().flatten().map(|lease| lease.release())).await;
        wait_until("the loser's names", || async { held_names(&clients[0]).await.is_empty() })
            .await;
    }
}

async fn g2_the_release_of_many_names_reports_a_loss_and_serves_a_waiter(fixture: Fixture) {
    let (client, rival) = (fixture.client().await, fixture.client().await);
    let names = names(20);
    let all = client.lock_all_with(&names, LockOptions::new().fair(true)).unwrap();
    let (lease, wanted) = (all.acquire().await.unwrap(), rival.lock(&names[9]).unwrap());
    let waiting = crate::common::spawn_waiter(&rival, &wanted).await;
    lease.release().await.unwrap();
    expect_soon("the handover", waiting).await.unwrap().release().await.unwrap();
    let lease = all.acquire_timeout(ms(20_000)).await.unwrap();
    assert!(rival.force_release(&names[9]).await.unwrap());
    let error = lease.release().await.unwrap_err();
    assert!(error.kind().code() == "LOST" && error.to_string().contains(&names[9]), "{error}");
    let is_free = async || rival.inspect(&names[19]).await.unwrap().state == LockState::Free;
    wait_until("the other names", is_free).await;
}
