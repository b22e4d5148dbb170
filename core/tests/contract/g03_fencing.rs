//! G3: tokens of a name strictly increase.

use fencelock::LockOptions;

use crate::common::{
    Fixture, expect_soon, lock, ms, on_each_backend, spawn_waiter, unless_simulated,
};

on_each_backend!(g3_tokens_rise_over_a_forced_release);
unless_simulated!(
    #[ignore = "slow: make test-core"]
    g3_tokens_rise_over_release_expiry_handover_and_reconnect_slow,
);

async fn g3_tokens_rise_over_release_expiry_handover_and_reconnect_slow(fixture: Fixture) {
    let mut tokens = Vec::new();
    for round in 0..3 {
        // Each round uses new clients, as after a restart of the service.
        let client = fixture.client().await;
        let released = client.lock("a").unwrap().acquire().await.unwrap();
        tokens.push(released.token());
        let waiting = spawn_waiter(&client, &client.lock("a").unwrap()).await;
        released.release().await.unwrap();
        let handed_over = expect_soon("the handover", waiting).await.unwrap();
        tokens.push(handed_over.token());
        handed_over.release().await.unwrap();
        let fixed = LockOptions::new().ttl(ms(150)).renew(false);
        let expiring = client.lock_with("a", fixed).unwrap().acquire().await.unwrap();
        tokens.push(expiring.token());
        expect_soon("its expiry", expiring.lost()).await;
        if round == 1 {
            client.close().await;
        }
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

async fn g3_tokens_rise_over_a_forced_release(fixture: Fixture) {
    let client = fixture.client().await;
    let lease = lock(&client, "a", ms(30_000)).acquire().await.unwrap();
    assert!(fixture.client().await.force_release("a").await.unwrap());
    let next = lock(&client, "a", ms(30_000)).try_acquire().await.unwrap();
    assert!(next.token() > lease.token());
    assert!(!client.force_release("never held").await.unwrap());
}
