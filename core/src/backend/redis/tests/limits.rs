//! Tests of several leases of one name (readers, writers, semaphores), and of the cooldown.

use std::collections::VecDeque;

use super::*;
use crate::LockState;
use crate::diagnostics::info::LockInfo;
use crate::protocol::messages::{NO_LIMIT, ReleaseReply, RenewReply, Renewal};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, LockRecordContext, Owner};
use crate::runtime::clock;

impl Fixture {
    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = limited("n", TTL, limit);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }

    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = limited("n", TTL, limit);
        expect_queued(self.enqueue(&waiter).await);
        waiter
    }

    async fn release_lease(&self, waiter: &Arc<LockRequest>, token: Token) -> ReleaseReply {
        self.redis.release(Release::new(waiter, Some(token), false)).await.unwrap()
    }

    async fn renew_one(&self, waiter: &Arc<LockRequest>, token: Token) -> RenewReply {
        let lease = Renewal::new(waiter.clone(), token);
        self.redis.renew(vec![lease]).await.unwrap().remove(0).unwrap()
    }

    async fn lock_info(&self) -> LockInfo {
        self.redis.inspect(&Name::new("n").unwrap()).await.unwrap()
    }

    /// Returns the owner ids of the holders, oldest first.
    async fn holders(&self) -> Vec<String> {
        self.lock_info().await.holders.into_iter().map(|holder| holder.owner).collect()
    }

    /// Ends a lease that shares the lock, as if its time were over.
    fn expire_lease(&mut self, waiter: &LockRequest) {
        let member = owner_value(waiter, &self.redis);
        let () = self.command(&["ZADD", &keys("n").leases, "XX", "1", &member]);
    }
}

fn owners(waiters: &[&LockRequest]) -> Vec<String> {
    waiters.iter().map(|waiter| waiter.owner.to_string()).collect()
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_other_clients_see_a_holder_for_as_long_as_the_longest_lease() {
    let mut fixture = Fixture::new().await;
    let lock = keys("n").lock;
    let long = limited("n", 2 * TTL, NO_LIMIT);
    let token = expect_granted(fixture.enqueue(&long).await);
    let (short, short_token) = fixture.hold_limited(NO_LIMIT).await;
    assert_just_below(fixture.pttl(&lock), 2 * TTL);
    let taken: Option<String> = fixture.command(&["SET", &lock, "theirs", "NX", "PX", "1000"]);
    assert_eq!(taken, None);
    fixture.release_lease(&long, token).await;
    assert_just_below(fixture.pttl(&lock), TTL);
    let () = fixture.command(&["PEXPIRE", &lock, "20000"]);
    assert!(matches!(fixture.renew_one(&short, short_token).await, RenewReply::Renewed(_)));
    assert_just_below(fixture.pttl(&lock), TTL);
    for key in fixture.all_keys() {
        assert!((1..=690_000).contains(&fixture.pttl(&key)), "{key}");
    }
    fixture.release_lease(&short, short_token).await;
    let record = keys("n").record;
    assert_eq!(fixture.all_keys(), [record]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_an_expired_shared_lease_is_lost_before_and_after_the_next_attempt() {
    for was_noticed in [false, true] {
        let mut fixture = Fixture::new().await;
        let [(dead, token), _] = [fixture.hold_limited(2).await, fixture.hold_limited(2).await];
        fixture.expire_lease(&dead);
        if was_noticed {
            fixture.hold_limited(2).await;
        }
        assert_eq!(fixture.release_lease(&dead, token).await, ReleaseReply::Lost, "{was_noticed}");
    }
    // All leases are lost if an administrator deletes the lock.
    let mut fixture = Fixture::new().await;
    let (gone, token) = fixture.hold_limited(2).await;
    fixture.expire_lock();
    assert_eq!(fixture.release_lease(&gone, token).await, ReleaseReply::Lost);
    let (next, next_token) = fixture.hold_limited(2).await;
    assert!(next_token > token);
    assert_eq!(fixture.holders().await, owners(&[&next]));
    assert_eq!(fixture.release_lease(&gone, token).await, ReleaseReply::Lost);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_readers_behind_a_writer_that_withdraws_or_dies_get_the_lock() {
    for dies in [false, true] {
        let mut fixture = Fixture::new().await;
        let (reader, token) = fixture.hold_limited(NO_LIMIT).await;
        let writer = waiter("n", TTL);
        if dies {
            let redis = fixture.client().await;
            fixture.insert_queue_entry(&writer, &redis, ms(6_001));
        } else {
            expect_queued(fixture.enqueue(&writer).await);
        }
        let behind = limited("n", TTL, NO_LIMIT);
        if dies {
            expect_granted(fixture.enqueue(&behind).await);
        } else {
            expect_queued(fixture.enqueue(&behind).await);
            fixture.redis.release(Release::new(&writer, None, false)).await.unwrap();
        }
        assert_eq!(fixture.holders().await, owners(&[&reader, &behind]));
        assert_eq!(fixture.release_lease(&reader, token).await, ReleaseReply::Released);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_attempt_is_granted_the_same_shared_lease() {
    let fixture = Fixture::new().await;
    let (reader, token) = fixture.hold_limited(NO_LIMIT).await;
    fixture.hold_limited(NO_LIMIT).await;
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        assert_eq!(expect_granted(fixture.redis.acquire_one(&reader, mode).await.unwrap()), token);
    }
    assert_eq!(fixture.holders().await.len(), 2);
    // An owner id that has ended never comes back.
    fixture.redis.release(Release::new(&reader, Some(token), true)).await.unwrap();
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        assert_eq!(fixture.redis.acquire_one(&reader, mode).await.unwrap(), AcquireReply::Gone);
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_permit_that_is_forced_in_the_grace_period_is_not_handed_over() {
    let mut fixture = Fixture::new().await;
    let [(_, token), (other, _)] = [fixture.hold_limited(2).await, fixture.hold_limited(2).await];
    fixture.queue_limited(2).await;
    let call = fixture.redis.inner.router.force_release_call(&other.name, b"");
    assert!(call.arg(token.get()).arg("grace").eval().query::<bool>(&mut fixture.raw).unwrap());
    assert_eq!(fixture.holders().await, owners(&[&other]));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_full_server_still_renews_and_releases_shared_leases() {
    let mut fixture = Fixture::new().await;
    let [(first, first_token), (second, second_token)] =
        [fixture.hold_limited(2).await, fixture.hold_limited(2).await];
    let waiting = fixture.queue_limited(2).await;
    let () = fixture.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    let () = fixture.command(&["CONFIG", "SET", "maxmemory", "1"]);
    expect_queued(fixture.poll(&waiting).await);
    assert!(matches!(fixture.renew_one(&first, first_token).await, RenewReply::Renewed(_)));
    assert_eq!(fixture.release_lease(&first, first_token).await, ReleaseReply::Released);
    let reply = fixture
        .redis
        .release(Release { cooldown: ms(9_000), ..Release::new(&second, Some(second_token), true) })
        .await
        .unwrap();
    assert_eq!(reply, ReleaseReply::Released);
    assert_eq!(fixture.lock_info().await.holders.len(), 2);
}

/// `min_hold` needs this: the name stays taken, and no client renews it.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_released_lease_blocks_the_lock_until_its_cooldown_ends() {
    for limit in [1, 2] {
        let mut fixture = Fixture::new().await;
        let (holder, token) = fixture.hold_limited(limit).await;
        let waiting = waiter("n", TTL);
        expect_queued(fixture.enqueue(&waiting).await);
        let released = fixture
            .redis
            .release(Release { cooldown: ms(9_000), ..Release::new(&holder, Some(token), false) })
            .await
            .unwrap();
        assert_eq!(released, ReleaseReply::Released);
        let info = fixture.lock_info().await;
        assert_eq!((info.state, info.token), (LockState::Cooldown, Some(token)));
        assert_eq!(info.owner, Some(holder.owner.to_string()));
        assert_just_below(info.ttl_left.unwrap().as_millis() as i64, ms(9_000));
        assert_eq!(fixture.renew_one(&holder, token).await, RenewReply::Lost);
        assert_eq!(fixture.poll(&holder).await, AcquireReply::Gone);
        assert_eq!(
            fixture.release_lease(&holder, token).await,
            ReleaseReply::Released,
            "sent again"
        );
        // Within a claim window of the grant, the reply would have the rest of that window.
        tokio::time::sleep(ms(1_001)).await;
        let reply = expect_queued(fixture.poll(&waiting).await);
        assert!(reply.first && !reply.foreign, "it polls when the cooldown ends");
        assert_just_below(reply.remaining.unwrap().as_millis() as i64, ms(9_000));
        if limit == 2 {
            let member = owner_value(&holder, &fixture.redis).replace(":30000+:", ":0+:");
            let () = fixture.command(&["ZADD", &keys("n").leases, "XX", "1", &member]);
        } else {
            fixture.expire_lock();
        }
        // The lease ended by a release, so no later attempt counts it as lost.
        fixture.try_acquire(&waiter("n", TTL)).await;
        assert_eq!(fixture.release_lease(&holder, token).await, ReleaseReply::Superseded);
    }
}

/// The environment of the in-memory lock table, with a frozen clock.
struct FrozenEnv {
    last_token: u64,
}

impl LockRecordContext for FrozenEnv {
    fn now(&self) -> clock::Instant {
        clock::Instant::from_nanos(1)
    }

    fn next_token(&mut self) -> Token {
        self.last_token += 1;
        Token::new_clamped(self.last_token)
    }

    fn is_alive(&mut self, _client: ClientId) -> bool {
        true
    }

    fn on_lock_changed(&mut self, _to: &Owner) {}

    fn on_revoked(&mut self, _from: &Owner) {}
}

/// The scripts and the table of `memory:` give the same replies to a random series of calls.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_g5_the_scripts_agree_with_the_in_memory_table_slow() {
    const LIMITS: [u32; 5] = [1, 2, 3, 5, NO_LIMIT];
    let fixture = Fixture::new().await;
    let client = ClientId::random();
    let seed = fixture.redis.inner.context.highest_token.load(std::sync::atomic::Ordering::Relaxed)
        + std::process::id() as u64;
    let mut state = seed;
    let mut pick = |of: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % of
    };
    // The name changes often, because a waiter that doesn't poll for 6 s counts as dead.
    for round in 0..60 {
        let name = Name::new(&format!("n{round}")).unwrap();
        let (mut table, mut env) = (LockRecord::default(), FrozenEnv { last_token: 0 });
        let mut waiters: VecDeque<Arc<LockRequest>> = VecDeque::new();
        for step in 0..100 {
            let context = format!("seed {seed}, round {round}, step {step}");
            let kind = if waiters.is_empty() { 0 } else { pick(10) };
            if kind < 5 {
                let mode = [
                    AcquireMode::Enqueue,
                    AcquireMode::Enqueue,
                    AcquireMode::Enqueue,
                    AcquireMode::Try,
                    AcquireMode::Poll,
                ][kind];
                let waiter = if mode == AcquireMode::Poll {
                    waiters[pick(waiters.len())].clone()
                } else {
                    limited(name.as_str(), TTL, LIMITS[pick(LIMITS.len())])
                };
                let actual = fixture.redis.acquire_one(&waiter, mode).await.unwrap();
                let expected = table.acquire(Owner::new(&waiter, client), mode, &mut env);
                let kind_of = |reply| match reply {
                    AcquireReply::Granted(..) => "granted",
                    AcquireReply::Queued(queued) if queued.first => "first",
                    AcquireReply::Queued(_) => "queued",
                    AcquireReply::Busy => "busy",
                    AcquireReply::Gone => "gone",
                    AcquireReply::Full => "full",
                };
                assert_eq!(kind_of(actual), kind_of(expected), "{context}: {mode:?}");
                waiters.push_back(waiter);
            } else if kind < 9 {
                let at = pick(waiters.len());
                if let Some(waiter) = waiters.remove(at) {
                    fixture.redis.release(Release::new(&waiter, None, false)).await.unwrap();
                    table.release(waiter.owner, None, Duration::ZERO, &mut env);
                }
            } else {
                let actual = fixture.redis.force_release(&name, None).await.unwrap();
                assert_eq!(actual, table.force_release(&mut env), "{context}");
            }
            let (actual, expected) =
                (fixture.redis.inspect(&name).await.unwrap(), table.info(&name, &mut env));
            let holders = |info: &LockInfo| -> Vec<_> {
                info.holders.iter().map(|holder| (holder.owner.clone(), holder.limit)).collect()
            };
            let queue = |info: &LockInfo| -> Vec<_> {
                info.queue.iter().map(|waiter| waiter.owner.clone()).collect()
            };
            assert_eq!(holders(&actual), holders(&expected), "{context}");
            assert_eq!(queue(&actual), queue(&expected), "{context}");
        }
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_no_late_request_shortens_a_lease() {
    const HOUR: Duration = ms(3_600_000);
    let mut shortened = Vec::new();
    for limit in [1, 2, NO_LIMIT] {
        let mut fixture = Fixture::new().await;
        let (holder, token) = fixture.hold_limited(limit).await;
        for late in
            [None, Some(AcquireMode::Enqueue), Some(AcquireMode::Poll), Some(AcquireMode::Try)]
        {
            let long = Renewal { ttl: HOUR, ..Renewal::new(holder.clone(), token) };
            fixture.redis.renew(vec![long]).await.unwrap();
            match late {
                Some(mode) => {
                    _ = expect_granted(fixture.redis.acquire_one(&holder, mode).await.unwrap())
                }
                None => assert_ne!(fixture.renew_one(&holder, token).await, RenewReply::Lost),
            }
            let lease = fixture.lock_info().await.holders[0].ttl_left.unwrap();
            let keys = fixture.all_keys().into_iter().map(|key| ms(fixture.pttl(&key) as u64));
            if keys.fold(lease, Duration::min) < HOUR / 2 {
                shortened.push((limit, late));
            }
        }
    }
    assert_eq!(shortened, []);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_shared_lease_stays_released_after_its_cooldown() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold_limited(2).await;
    fixture
        .redis
        .release(Release { cooldown: TTL, ..Release::new(&holder, Some(token), false) })
        .await
        .unwrap();
    fixture.expire_lock();
    fixture.hold_limited(2).await;
    assert_eq!(fixture.release_lease(&holder, token).await, ReleaseReply::Superseded);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_the_newest_lease_stays_lost_after_the_release_of_an_older_one() {
    let mut fixture = Fixture::new().await;
    let [(healthy, older), (dead, newer)] =
        [fixture.hold_limited(2).await, fixture.hold_limited(2).await];
    fixture.expire_lease(&dead);
    fixture.release_lease(&healthy, older).await;
    assert_eq!(fixture.release_lease(&dead, newer).await, ReleaseReply::Lost);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_release_that_may_not_store_its_cooldown_leaves_no_half_of_a_lease() {
    let mut fixture = Fixture::new().await;
    let (reader, token) = fixture.hold_limited(NO_LIMIT).await;
    let () = fixture.command(&["ACL", "SETUSER", "default", "-zadd"]);
    fixture
        .redis
        .release(Release { cooldown: TTL, ..Release::new(&reader, Some(token), false) })
        .await
        .unwrap_err();
    let () = fixture.command(&["ACL", "SETUSER", "default", "+zadd"]);
    let (writer, _) = fixture.hold_limited(1).await;
    assert_eq!(fixture.holders().await, owners(&[&writer]));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_release_that_may_not_store_the_lock_leaves_no_lease_to_claim() {
    let mut fixture = Fixture::new().await;
    let (writer, token) = fixture.hold_limited(1).await;
    let reader = fixture.queue_limited(NO_LIMIT).await;
    let () = fixture.command(&["ACL", "SETUSER", "default", "-set"]);
    fixture.redis.release(Release::new(&writer, Some(token), false)).await.unwrap_err();
    assert_eq!(fixture.poll(&reader).await, AcquireReply::Gone);
}
