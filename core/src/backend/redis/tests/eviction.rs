//! Tests of the deadlines that keep a lock on a server that evicts keys with an expiry.

use super::*;
use crate::protocol::messages::{RenewReply, Renewal};

impl Fixture {
    async fn evicting() -> Self {
        let limits = ["--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"];
        Self::on(RedisServer::start_with(&limits)).await
    }

    /// Makes the server evict exactly these keys.
    fn evict(&mut self, evicted: &[&String]) {
        let mut spared = self.all_keys();
        spared.retain(|key| !evicted.contains(&key));
        let spared = Vec::from_iter(spared.into_iter().map(|key| (self.pttl(&key), key)));
        spared.iter().for_each(|(_, key)| self.command::<()>(&["PERSIST", key]));
        let () = self.command(&["CONFIG", "SET", "maxmemory", "1"]);
        while evicted.iter().any(|key| self.command(&["EXISTS", key])) {}
        let () = self.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
        for (left, key) in spared.iter().filter(|(left, _)| *left > 0) {
            let () = self.command(&["PEXPIRE", key, &left.to_string()]);
        }
    }

    async fn is_busy(&self, limit: u32) -> bool {
        self.try_acquire(&limited("n", TTL, limit)).await == AcquireReply::Busy
    }

    fn deadlines(&mut self) -> Vec<String> {
        let key = self.all_keys().into_iter().find(|key| key.contains(":d:{"));
        key.map_or(Vec::new(), |key| self.command(&["ZRANGE", &key, "0", "-1"]))
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_an_evicted_lease_keeps_rivals_out_until_its_release() {
    let KeyNames { lock, record, .. } = keys("n");
    for evicted in [&[&lock][..], &[&lock, &record]] {
        for is_noticed in [false, true] {
            let mut fixture = Fixture::evicting().await;
            let lease = fixture.lease(1).await;
            fixture.evict(evicted);
            assert!(fixture.is_busy(1).await && fixture.is_busy(2).await);
            if is_noticed {
                assert_eq!(fixture.renew_until_reply(&lease).await, RenewReply::Forgotten);
                assert_eq!(fixture.restore(&lease).await, RenewReply::Kept);
                assert_eq!(fixture.get(&lock), Some(owner_value(&lease.waiter, &fixture.redis)));
                fixture.evict(evicted);
                assert!(fixture.is_busy(1).await);
            }
            fixture.end(&lease).await;
            assert_eq!(fixture.deadlines(), [""; 0]);
            assert!(!fixture.is_busy(1).await);
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_evicted_permits_keep_everyone_out_until_their_last_deadline() {
    let KeyNames { lock, record, leases, .. } = keys("n");
    for evicted in [&[&lock][..], &[&leases], &[&lock, &leases, &record]] {
        let mut fixture = Fixture::evicting().await;
        let [first, _second] = [fixture.lease(2).await, fixture.lease(2).await];
        fixture.evict(evicted);
        assert!(fixture.is_busy(2).await, "{evicted:?}");
        assert_just_below(fixture.pttl(&lock), TTL);
        assert_eq!(fixture.renew_until_reply(&first).await, RenewReply::Forgotten);
        assert_eq!(
            fixture.restore(&Renewal { ttl: TTL * 2, ..first.clone() }).await,
            RenewReply::Kept
        );
        fixture.end(&first).await;
        fixture.evict(&[&lock]);
        assert!(fixture.is_busy(2).await);
        assert_just_below(fixture.pttl(&lock), TTL * 2);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_deadline_follows_renewals_and_cooldowns() {
    let (mut fixture, lock) = (Fixture::evicting().await, keys("n").lock);
    let lease = Renewal { ttl: TTL * 3, ..fixture.lease(1).await };
    fixture.renew_until_reply(&lease).await;
    fixture.evict(&[&lock]);
    assert!(fixture.is_busy(1).await);
    assert_just_below(fixture.pttl(&lock), TTL * 3);
    fixture.restore(&lease).await;
    fixture
        .redis
        .release(Release {
            cooldown: TTL * 2,
            ..Release::new(&lease.waiter, Some(lease.token), false)
        })
        .await
        .unwrap();
    fixture.evict(&[&lock]);
    assert!(fixture.is_busy(1).await);
    assert_just_below(fixture.pttl(&lock), TTL * 2);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_del_frees_the_lock_at_once_unless_the_server_has_evicted_a_key() {
    let mut fixture = Fixture::evicting().await;
    let lease = fixture.lease(1).await;
    fixture.expire_lock();
    assert!(fixture.redis.inspect(&lease.waiter.name).await.unwrap().holders.is_empty());
    assert_eq!(fixture.renew_until_reply(&lease).await, RenewReply::Lost);
    assert_eq!(fixture.deadlines(), [""; 0]);

    let () = fixture.command(&["SET", "page", "text", "EX", "100"]);
    fixture.evict(&[&"page".to_owned()]);
    fixture.lease(1).await;
    fixture.expire_lock();
    assert!(fixture.is_busy(1).await);
    assert_just_below(fixture.pttl(&keys("n").lock), TTL);
    for _ in ["the deleted lease", "its successor"] {
        assert!(fixture.redis.force_release(&lease.waiter.name, None).await.unwrap());
        assert!(!fixture.is_busy(1).await);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_next_use_of_a_slot_removes_the_deadlines_of_crashed_holders() {
    let mut fixture = Fixture::evicting().await;
    expect_granted(fixture.enqueue(&waiter("{n}crashed", ms(100))).await);
    wait_until("the expiry", || std::future::ready(fixture.get("fencelock:{n}crashed").is_none()))
        .await;
    let next = waiter("{n}next", TTL);
    let token = expect_granted(fixture.enqueue(&next).await);
    assert_eq!(fixture.deadlines().len(), 2);
    fixture.redis.release(Release::new(&next, Some(token), false)).await.unwrap();
    assert_eq!(fixture.deadlines(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn only_a_server_that_can_evict_locks_and_spares_other_keys_pays_for_deadlines() {
    for (limit, policy) in [("0", "volatile-lru"), ("99mb", "noeviction"), ("99mb", "allkeys-lru")]
    {
        let server = RedisServer::start_with(&["--maxmemory", limit, "--maxmemory-policy", policy]);
        let mut fixture = Fixture::on(server).await;
        fixture.lease(1).await;
        assert_eq!(fixture.all_keys().len(), 2, "{policy}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_short_lease_gets_its_deadline_with_the_claim() {
    let mut fixture = Fixture::evicting().await;
    // The claim window is this waiter's whole ttl, so a quick claim hardly moves the expiry.
    let (holder, next) = (fixture.lease(1).await, waiter("n", ms(6_000)));
    expect_queued(fixture.enqueue(&next).await);
    fixture.end(&holder).await;
    let () = fixture.command(&["PEXPIRE", &keys("n").lock, "30000"]);
    expect_granted(fixture.poll(&next).await);
    fixture.evict(&[&keys("n").lock]);
    assert!(fixture.is_busy(1).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_an_evicted_lock_is_shown_and_a_forced_release_ends_it_for_good() {
    let KeyNames { lock, record, leases, .. } = keys("n");
    for limit in [1, 2] {
        let mut fixture = Fixture::evicting().await;
        let lease = fixture.lease(limit).await;
        fixture.evict(&[&lock, &record, &leases]);
        let info = fixture.redis.inspect(&lease.waiter.name).await.unwrap();
        assert_just_below(info.holders[0].ttl_left.unwrap().as_millis() as i64, TTL);
        assert!(fixture.redis.force_release(&lease.waiter.name, None).await.unwrap());
        assert_eq!(fixture.restore(&lease).await, RenewReply::Lost);
        assert!(!fixture.is_busy(1).await);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_rival_s_request_never_changes_a_deadline() {
    for limit in [1, 2] {
        let mut fixture = Fixture::evicting().await;
        fixture.lease(limit).await;
        let key = fixture.all_keys().into_iter().find(|key| key.contains(":d:{")).unwrap();
        let () = fixture.command(&["ZADD", &key, "9000000000000", &keys("n").lock]);
        let (rival, next) = (fixture.client().await, waiter("n", TTL));
        expect_queued(rival.acquire_one(&next, AcquireMode::Enqueue).await.unwrap());
        rival.release(Release::new(&next, None, true)).await.unwrap();
        assert!(!rival.force_release(&next.name, Some(Token::new(1).unwrap())).await.unwrap());
        let deadline: f64 = fixture.command(&["ZSCORE", &key, &keys("n").lock]);
        assert_eq!(deadline, 9e12);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_foreign_lock_gets_no_deadline_from_a_forced_release_that_misses_it() {
    let mut fixture = Fixture::evicting().await;
    let () = fixture.command(&["SET", &keys("n").lock, "1", "PX", "30000"]);
    let name = Name::new("n").unwrap();
    assert!(!fixture.redis.force_release(&name, Some(Token::new(1).unwrap())).await.unwrap());
    assert_eq!(fixture.deadlines(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_user_without_info_keeps_deadlines_and_leaves_the_acl_log_empty() {
    let server = RedisServer::start();
    let () = server.query(&["ACL", "SETUSER", "default", "-info"]);
    let mut fixture = Fixture::on(server).await;
    let lease = fixture.lease(1).await;
    fixture.renew_until_reply(&lease).await;
    assert_eq!(fixture.deadlines().len(), 2);
    fixture.end(&lease).await;
    assert_eq!(fixture.deadlines(), [""; 0]);
    assert_eq!(fixture.command::<Vec<redis::Value>>(&["ACL", "LOG"]), []);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_idle_clients_follow_a_new_policy_from_their_next_request_slow() {
    let mut fixture = Fixture::new().await;
    let rival = fixture.client().await;
    let () = fixture.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    let () = fixture.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    tokio::time::sleep(ms(1_100)).await;
    fixture.lease(1).await;
    fixture.evict(&[&keys("n").lock]);
    let reply = rival.acquire_one(&waiter("n", TTL), AcquireMode::Try).await.unwrap();
    assert_eq!(reply, AcquireReply::Busy);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_call_that_a_new_run_refuses_keeps_the_deadline_of_an_evicted_lock() {
    let mut fixture = Fixture::evicting().await;
    fixture.lease(1).await;
    fixture.evict(&[&keys("n").lock]);
    // This is a promotion behind the open connection, to a server that has evicted nothing.
    let () = fixture.command(&["REPLICAOF", "127.0.0.1", "1"]);
    let () = fixture.command(&["REPLICAOF", "NO", "ONE"]);
    let () = fixture.command(&["CONFIG", "RESETSTAT"]);
    let _ = fixture.redis.acquire_one(&waiter("n", TTL), AcquireMode::Try).await;
    assert_just_below(fixture.pttl(&keys("n").lock), TTL);
}
