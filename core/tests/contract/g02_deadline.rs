//! G2: a lease counts as held until its local deadline, and no server can prolong that.

use std::time::{Duration, Instant};

use fencelock::LockOptions;

use crate::common::{
    Fixture, OtherProcess, expect_soon, is_taken, lock, ms, on_each_backend, unless_simulated,
    wait_until,
};

on_each_backend!(
    g2_the_watchdog_renews_a_lease_and_reports_its_loss,
    #[ignore = "slow: make test-core"]
    g2_a_fixed_lease_expires_one_ttl_after_its_last_renewal_slow,
    #[ignore = "slow: make test-core"]
    g2_remaining_never_exceeds_the_ttl_less_its_margin_slow,
    #[ignore = "slow: make test-core"]
    g2_lost_never_resolves_for_a_released_lease_slow,
    #[ignore = "slow: make test-core"]
    g2_a_frozen_process_sees_the_loss_as_soon_as_it_continues_slow,
);
unless_simulated!(
    #[ignore = "slow: make test-core"]
    g2_a_lease_is_renewed_for_as_long_as_it_is_held_slow,
    #[ignore = "slow: make test-core"]
    g2_max_hold_ends_a_lease_and_frees_the_lock_slow,
);

async fn g2_the_watchdog_renews_a_lease_and_reports_its_loss(fixture: Fixture) {
    let ttl = ms(20_000);
    let (holder, admin) = (fixture.client().await, fixture.client().await);
    let lease = lock(&holder, "a", ttl).acquire().await.unwrap();
    let beyond_the_grant = Instant::now() + ttl + ms(1_000);
    wait_until("a later deadline", || async {
        let deadline = Instant::now() + lease.remaining();
        lease.check().unwrap();
        deadline > beyond_the_grant
    })
    .await;
    if !fixture.has_session_leases() {
        wait_until("a later expiry on the server", || async {
            Instant::now() + admin.inspect("a").await.unwrap().ttl_left.unwrap() > beyond_the_grant
        })
        .await;
    }
    assert!(admin.force_release("a").await.unwrap());
    expect_soon("the loss", lease.lost()).await;
    // A lease that only ran out would count as expired.
    wait_until("a revoked lease", || async { holder.stats()[0].revoked == 1 }).await;
}

async fn g2_a_lease_is_renewed_for_as_long_as_it_is_held_slow(fixture: Fixture) {
    let ttl = ms(3_000);
    let lease = fixture.lock("a", ttl).await.acquire().await.unwrap();
    let other = fixture.lock("a", ms(30_000)).await;
    let start = Instant::now();
    while start.elapsed() < ttl * 2 {
        assert!(lease.is_held());
        assert!(is_taken(other.try_acquire().await));
        tokio::time::sleep(ms(50)).await;
    }
    lease.check().unwrap();
    lease.release().await.unwrap();
}

async fn g2_a_fixed_lease_expires_one_ttl_after_its_last_renewal_slow(fixture: Fixture) {
    let ttl = ms(1_000);
    let client = fixture.client().await;
    let fixed = client.lock_with("a", LockOptions::new().ttl(ttl).renew(false)).unwrap();
    let sent = Instant::now();
    let lease = fixed.acquire().await.unwrap();
    lease.renew().await.unwrap();
    let renewed = Instant::now();
    expect_soon("lost", lease.lost()).await;
    let lost = Instant::now();
    assert!(lost - sent >= ms(988) && lost - renewed < ms(5_000), "{:?}", lost - renewed);
    assert!(!lease.is_held() && lease.is_lost());
    assert_eq!(lease.check().unwrap_err().kind().code(), "LOST");
    assert_eq!(lease.renew().await.unwrap_err().kind().code(), "LOST");
    assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
    assert!(expect_soon("the next lease", fixed.acquire()).await.unwrap().token() > lease.token());
}

async fn g2_max_hold_ends_a_lease_and_frees_the_lock_slow(fixture: Fixture) {
    let client = fixture.client().await;
    let options = LockOptions::new().ttl(ms(20_000)).max_hold(ms(20_300));
    // The ttl is long, so only the cleanup after the loss can free the lock this soon.
    let start = Instant::now();
    let short = LockOptions::new().ttl(ms(3_000)).max_hold(ms(4_000));
    let lease = client.lock_with("a", short).unwrap().acquire().await.unwrap();
    let waiting = client.lock_with("a", options).unwrap();
    let next = expect_soon("the lock after max_hold", waiting.acquire()).await.unwrap();
    assert!(start.elapsed() >= ms(3_970), "{:?}", start.elapsed());
    assert!(lease.is_lost());
    assert!(lease.check().unwrap_err().to_string().contains("reached its max_hold of 4"));
    next.release().await.unwrap();
}

async fn g2_remaining_never_exceeds_the_ttl_less_its_margin_slow(fixture: Fixture) {
    for (ttl, max) in [(ms(1_000), ms(988)), (ms(30_000), ms(29_698))] {
        let lease = fixture.lock("a", ttl).await.acquire().await.unwrap();
        let remaining = lease.remaining();
        assert!(remaining <= max && remaining > Duration::ZERO, "{ttl:?}: {remaining:?}");
        lease.release().await.unwrap();
        assert_eq!(lease.remaining(), Duration::ZERO);
    }
}

async fn g2_lost_never_resolves_for_a_released_lease_slow(fixture: Fixture) {
    let lease = fixture.lock("a", ms(200)).await.acquire().await.unwrap();
    lease.release().await.unwrap();
    let lost = tokio::time::timeout(ms(600), lease.lost()).await;
    assert!(lost.is_err());
    assert!(!lease.is_lost() && !lease.is_held());
    lease.release().await.unwrap();
}

async fn g2_a_frozen_process_sees_the_loss_as_soon_as_it_continues_slow(fixture: Fixture) {
    let ttl = ms(400);
    let mut holder = OtherProcess::start(&fixture.url);
    holder.acquire("a", ttl);
    assert_eq!(holder.freeze_for("a", ttl * 5 / 2), "lost");
}
