//! G2: a lease counts as held until its local deadline, and no server can prolong that.

use std::time::{Duration, Instant};

use fencelock::LockOptions;

use crate::other_process::OtherProcess;
use crate::site::{Site, lock, ms, on_each_backend, soon, until};

on_each_backend!(
    g2_the_watchdog_renews_a_lease_and_reports_its_loss,
    g2_a_lease_is_renewed_for_as_long_as_it_is_held_slow,
    g2_a_fixed_lease_ends_at_its_ttl_and_renew_sets_it_to_a_full_one_slow,
    g2_max_hold_ends_a_lease_and_frees_the_lock_slow,
    g2_remaining_never_exceeds_the_ttl_less_its_margin_slow,
    g2_lost_never_comes_for_a_released_lease_slow,
    g2_a_stopped_process_is_told_lost_first_thing_after_slow,
);

async fn g2_the_watchdog_renews_a_lease_and_reports_its_loss(site: Site) {
    let ttl = ms(20_000);
    let (holder, admin) = (site.client().await, site.client().await);
    let lease = lock(&holder, "a", ttl).acquire().await.unwrap();
    let beyond_the_grant = Instant::now() + ttl + ms(1_000);
    until("a later deadline", || async {
        let deadline = Instant::now() + lease.remaining();
        lease.check().unwrap();
        deadline > beyond_the_grant
    })
    .await;
    if !site.keeps_sessions() {
        until("a later expiry on the server", || async {
            Instant::now() + admin.inspect("a").await.unwrap().ttl_left.unwrap() > beyond_the_grant
        })
        .await;
    }
    assert!(admin.force_release("a").await.unwrap());
    soon("the loss", lease.lost()).await;
    // A lease that only ran out would count as expired.
    until("a revoked lease", || async { holder.stats()[0].revoked == 1 }).await;
}

async fn g2_a_lease_is_renewed_for_as_long_as_it_is_held_slow(site: Site) {
    let ttl = ms(3_000);
    let lease = site.lock("a", ttl).await.acquire().await.unwrap();
    let other = site.lock("a", ms(30_000)).await;
    let start = Instant::now();
    while start.elapsed() < ttl * 2 {
        assert!(lease.is_held());
        assert!(other.try_acquire().await.unwrap().is_none());
        tokio::time::sleep(ms(50)).await;
    }
    lease.check().unwrap();
    lease.release().await.unwrap();
}

async fn g2_a_fixed_lease_ends_at_its_ttl_and_renew_sets_it_to_a_full_one_slow(site: Site) {
    let ttl = ms(1_000);
    let client = site.client().await;
    let fixed = client.lock_with("a", LockOptions::new().ttl(ttl).renew(false)).unwrap();
    let sent = Instant::now();
    let lease = fixed.acquire().await.unwrap();
    lease.renew().await.unwrap();
    let renewed = Instant::now();
    soon("lost", lease.lost()).await;
    let lost = Instant::now();
    assert!(lost - sent >= ms(988) && lost - renewed < ms(5_000), "{:?}", lost - renewed);
    assert!(!lease.is_held() && lease.is_lost());
    assert_eq!(lease.check().unwrap_err().kind().code(), "LOST");
    assert_eq!(lease.renew().await.unwrap_err().kind().code(), "LOST");
    assert_eq!(lease.release().await.unwrap_err().kind().code(), "LOST");
    assert!(soon("the next lease", fixed.acquire()).await.unwrap().token() > lease.token());
}

async fn g2_max_hold_ends_a_lease_and_frees_the_lock_slow(site: Site) {
    let client = site.client().await;
    let options = LockOptions::new().ttl(ms(20_000)).max_hold(ms(20_300));
    // The ttl is long, so only the cleanup after the loss can free the lock this soon.
    let start = Instant::now();
    let short = LockOptions::new().ttl(ms(3_000)).max_hold(ms(4_000));
    let lease = client.lock_with("a", short).unwrap().acquire().await.unwrap();
    let waiting = client.lock_with("a", options).unwrap();
    let next = soon("the lock after max_hold", waiting.acquire()).await.unwrap();
    assert!(start.elapsed() >= ms(3_970), "{:?}", start.elapsed());
    assert!(lease.is_lost());
    next.release().await.unwrap();
}

async fn g2_remaining_never_exceeds_the_ttl_less_its_margin_slow(site: Site) {
    for (ttl, most) in [(ms(1_000), ms(988)), (ms(30_000), ms(29_698))] {
        let lease = site.lock("a", ttl).await.acquire().await.unwrap();
        let remaining = lease.remaining();
        assert!(remaining <= most && remaining > Duration::ZERO, "{ttl:?}: {remaining:?}");
        lease.release().await.unwrap();
        assert_eq!(lease.remaining(), Duration::ZERO);
    }
}

async fn g2_lost_never_comes_for_a_released_lease_slow(site: Site) {
    let lease = site.lock("a", ms(200)).await.acquire().await.unwrap();
    lease.release().await.unwrap();
    let lost = tokio::time::timeout(ms(600), lease.lost()).await;
    assert!(lost.is_err());
    assert!(!lease.is_lost() && !lease.is_held());
    lease.release().await.unwrap();
}

async fn g2_a_stopped_process_is_told_lost_first_thing_after_slow(site: Site) {
    let ttl = ms(400);
    let mut holder = OtherProcess::start(&site.url);
    holder.acquire("a", ttl);
    assert_eq!(holder.stop_for("a", ttl * 5 / 2), "lost");
}
