//! Tests of a new run: the grace period, and the script that restores a forgotten lease.

use super::*;
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};

const LEFT: Duration = Duration::from_secs(20);

impl Fixture {
    /// Returns a lease that the server has forgotten in a restart, as its renewal has shown.
    async fn forgotten(&mut self, limit: u32) -> Renewal {
        let lease = self.lease(limit).await;
        self.server.restart();
        self.raw = raw(self.server.port());
        assert_eq!(self.renew_until_reply(&lease).await, RenewReply::Forgotten);
        lease.waiter.history.forget();
        // The tests' rivals stand for programs that don't obey the grace period.
        self.server.skip_grace_period(RUN_KEY).unwrap();
        lease
    }

    pub(super) async fn lease(&self, limit: u32) -> Renewal {
        let waiter = limited("n", TTL, limit);
        let token = expect_granted(self.enqueue(&waiter).await);
        Renewal { ttl: LEFT, ..Renewal::new(waiter, token) }
    }

    /// The first request after a restart may still use the broken connection.
    pub(super) async fn renew_until_reply(&self, lease: &Renewal) -> RenewReply {
        let renew = async || self.redis.renew(vec![lease.clone()]).await.unwrap().remove(0);
        match renew().await {
            Ok(reply) => reply,
            Err(_) => renew().await.unwrap(),
        }
    }

    pub(super) async fn restore(&self, lease: &Renewal) -> RenewReply {
        self.redis.restore(vec![lease.clone()]).await.unwrap().remove(0).unwrap()
    }

    pub(super) async fn end(&self, lease: &Renewal) -> ReleaseReply {
        self.redis.release(Release::new(&lease.waiter, Some(lease.token), false)).await.unwrap()
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_restored_lease_keeps_rivals_out_until_its_release_which_reports_the_loss() {
    for limit in [1, 2] {
        let mut fixture = Fixture::new().await;
        let lease = fixture.forgotten(limit).await;
        assert_eq!(fixture.get(&keys("n").lock), None);
        assert_eq!(fixture.restore(&lease).await, RenewReply::Kept);
        // A late request neither adds a lease nor shortens this one.
        fixture.restore(&Renewal { ttl: LEFT / 4, ..lease.clone() }).await;
        assert_eq!(fixture.redis.inspect(&lease.waiter.name).await.unwrap().holders.len(), 1);
        assert_just_below(fixture.pttl(&keys("n").lock), LEFT);
        let rival = fixture.client().await;
        let try_acquire =
            async || rival.acquire_one(&waiter("n", TTL), AcquireMode::Try).await.unwrap();
        assert_eq!(try_acquire().await, AcquireReply::Busy);
        assert_eq!(fixture.renew_until_reply(&lease).await, RenewReply::Kept);
        assert_eq!(fixture.end(&lease).await, ReleaseReply::Lost);
        assert!(expect_granted(try_acquire().await) > lease.token);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_restore_that_its_release_has_overtaken_stores_nothing() {
    for limit in [1, 2] {
        let mut fixture = Fixture::new().await;
        let lease = fixture.forgotten(limit).await;
        fixture.end(&lease).await;
        fixture.restore(&lease).await;
        assert_eq!(fixture.get(&keys("n").lock), None);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_restore_only_takes_the_room_that_a_new_holder_has_left() {
    for (own_limit, other_limit, holders) in [(1, 1, 1), (1, 2, 1), (2, 1, 1), (2, 2, 2)] {
        let mut fixture = Fixture::new().await;
        let lease = fixture.forgotten(own_limit).await;
        let (rival, entered) = (fixture.client().await, limited("n", TTL, other_limit));
        let token = expect_granted(rival.acquire_one(&entered, AcquireMode::Try).await.unwrap());
        fixture.restore(&lease).await;
        assert_eq!(rival.inspect(&entered.name).await.unwrap().holders.len(), holders);
        fixture.end(&lease).await;
        let reply = rival.release(Release::new(&entered, Some(token), false)).await.unwrap();
        assert_eq!(reply, ReleaseReply::Released, "{own_limit} next to {other_limit}");
        assert_eq!(fixture.get(&keys("n").lock), None);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_restore_spares_a_new_holder_whose_token_is_lower() {
    let mut fixture = Fixture::new().await;
    let lease = fixture.forgotten(1).await;
    let (rival, entered) = (fixture.client().await, waiter("n", TTL));
    let token = expect_granted(rival.acquire_one(&entered, AcquireMode::Try).await.unwrap());
    let token = Token::new(token.get() + 20_000_000).unwrap();
    fixture.restore(&Renewal { token, ..lease }).await;
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&entered, &rival)));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_restored_lease_hides_no_loss_of_a_holder_in_between() {
    let mut fixture = Fixture::new().await;
    let lease = fixture.forgotten(2).await;
    let (rival, entered) = (fixture.client().await, waiter("n", TTL));
    let token = expect_granted(rival.acquire_one(&entered, AcquireMode::Try).await.unwrap());
    fixture.expire_lock();
    fixture.restore(&lease).await;
    fixture.end(&lease).await;
    assert_eq!(
        rival.release(Release::new(&entered, Some(token), false)).await.unwrap(),
        ReleaseReply::Lost
    );
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_replica_that_has_never_seen_a_lease_reports_no_loss() {
    let mut fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let () = fixture.command(&["FLUSHALL"]);
    let () = fixture.command(&["REPLICAOF", "127.0.0.1", "1"]);
    let reply = fixture.redis.renew(vec![Renewal::new(waiter, token)]).await.unwrap().remove(0);
    assert!(reply.as_ref().is_err_and(crate::Error::is_transient), "{reply:?}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_each_reader_sees_a_flush_even_if_a_new_one_comes_first() {
    let mut fixture = Fixture::new().await;
    let leases = [fixture.lease(4).await, fixture.lease(4).await];
    let () = fixture.command(&["FLUSHALL"]);
    fixture.lease(4).await;
    for lease in leases.iter().rev() {
        assert_eq!(fixture.renew_until_reply(lease).await, RenewReply::Flushed);
        assert_eq!(fixture.restore(lease).await, RenewReply::Kept);
    }
    assert_eq!(fixture.redis.inspect(&leases[0].waiter.name).await.unwrap().holders.len(), 3);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_no_restore_undoes_a_del_of_a_shared_lock_or_a_forced_release() {
    for (limit, is_forced, has_successor) in
        [(3, false, false), (3, false, true), (3, true, false), (3, true, true), (1, true, false)]
    {
        let mut fixture = Fixture::new().await;
        let lease = fixture.lease(limit).await;
        if limit > 1 {
            fixture.lease(limit).await;
        }
        if is_forced {
            assert!(fixture.redis.force_release(&lease.waiter.name, None).await.unwrap());
        } else {
            fixture.expire_lock();
        }
        if has_successor {
            fixture.lease(limit).await;
        }
        assert_eq!(fixture.restore(&lease).await, RenewReply::Lost, "{limit} {is_forced}");
        let holders = fixture.redis.inspect(&lease.waiter.name).await.unwrap().holders;
        assert_eq!(holders.len(), usize::from(has_successor));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_older_data_gives_way_to_a_restore_but_a_later_lease_of_the_earlier_run_does_not() {
    for (own_limit, old_limit, holders) in [(1, 1, 1), (1, 2, 1), (2, 1, 1), (2, 2, 3)] {
        let mut fixture = Fixture::new().await;
        let mut older = Vec::new();
        for _ in 0..old_limit {
            older.push(fixture.lease(old_limit).await);
        }
        let () = fixture.command(&["SAVE"]);
        for lease in &older {
            fixture.end(lease).await;
        }
        let lease = fixture.forgotten(own_limit).await;
        assert_eq!(fixture.restore(&lease).await, RenewReply::Kept);
        if old_limit == 1 {
            assert_eq!(fixture.restore(&older[0]).await, RenewReply::Lost);
        }
        let info = fixture.redis.inspect(&lease.waiter.name).await.unwrap();
        assert_eq!(info.holders.len(), holders, "{own_limit} after {old_limit}");
        assert_eq!(info.holders[holders - 1].owner, lease.waiter.owner.to_string());
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_the_first_client_of_a_run_stores_its_start_for_all_others() {
    let mut fixture = Fixture::new().await;
    let before = fixture.micros();
    fixture.server.restart();
    fixture.raw = raw(fixture.server.port());
    fixture.client().await;
    let stored = fixture.get(RUN_KEY).unwrap();
    let start: u64 = stored.split_once(' ').unwrap().1.parse().unwrap();
    assert!((before..=fixture.micros()).contains(&start));
    fixture.client().await;
    assert_eq!((fixture.get(RUN_KEY), fixture.pttl(RUN_KEY)), (Some(stored), -1));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_deleted_lease_is_not_forgotten_although_later_leases_were_lost_too() {
    let mut fixture = Fixture::new().await;
    let lease = fixture.lease(1).await;
    for _ in 0..2 {
        fixture.expire_lock();
        fixture.lease(1).await;
    }
    assert_eq!(fixture.renew_until_reply(&lease).await, RenewReply::Lost);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_late_restore_keeps_its_key_if_it_is_repeated_after_the_grace_period() {
    for limit in [1, 2] {
        let mut fixture = Fixture::new().await;
        let lease = fixture.forgotten(limit).await;
        fixture.restore(&lease).await;
        let late = Renewal { is_late: true, ..lease };
        tokio::time::sleep(crate::protocol::runs::DEFAULT_GRACE_PERIOD).await;
        assert_eq!(fixture.restore(&late).await, RenewReply::Kept);
    }
}
