//! Tests of several leases of one name: readers, writers, semaphores, and the rest after a lease.

use std::collections::VecDeque;

use super::*;
use crate::LockState;
use crate::diagnostics::info::LockInfo;
use crate::protocol::messages::{NO_LIMIT, ReleaseReply, RenewReply, Renewal};
use crate::protocol::owner::ClientId;
use crate::protocol::table::{LockRecord, Owner, TableEnv};
use crate::runtime::clock;

impl Scene {
    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = limited("n", TTL, limit);
        let token = granted(self.intro(&waiter).await);
        (waiter, token)
    }

    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = limited("n", TTL, limit);
        queued(self.intro(&waiter).await);
        waiter
    }

    async fn end(&self, waiter: &Arc<LockRequest>, token: Token) -> ReleaseReply {
        self.redis.release(waiter, Some(token), false).await.unwrap()
    }

    async fn renew_one(&self, waiter: &Arc<LockRequest>, token: Token) -> RenewReply {
        let lease = Renewal::new(waiter.clone(), token);
        self.redis.renew(vec![lease]).await.unwrap().remove(0).unwrap()
    }

    async fn known(&self) -> LockInfo {
        self.redis.inspect(&Name::new("n").unwrap()).await.unwrap()
    }

    /// Returns the owner ids of the holders, oldest first.
    async fn holders(&self) -> Vec<String> {
        self.known().await.holders.into_iter().map(|holder| holder.owner).collect()
    }

    /// Ends a lease that shares the lock, as if its time were over.
    fn lapse(&mut self, waiter: &LockRequest) {
        let member = owner_value(waiter, &self.redis);
        let () = self.command(&["ZADD", &keys("n").leases, "XX", "1", &member]);
    }
}

fn owners(waiters: &[&LockRequest]) -> Vec<String> {
    waiters.iter().map(|waiter| waiter.owner.to_string()).collect()
}

#[tokio::test]
async fn g1_g5_readers_share_and_a_writer_excludes_them_in_its_turn() {
    let scene = Scene::new().await;
    let [(first, first_token), (second, second_token)] =
        [scene.hold_limited(NO_LIMIT).await, scene.hold_limited(NO_LIMIT).await];
    assert!(second_token > first_token);
    let writer = scene.queue_limited(1).await;
    // A later reader doesn't pass the writer. After the writer, all waiting readers get the lock.
    let readers = [scene.queue_limited(NO_LIMIT).await, scene.queue_limited(NO_LIMIT).await];
    assert_eq!(scene.attempt(&limited("n", TTL, NO_LIMIT)).await, AcquireReply::Busy);
    assert_eq!(scene.end(&first, first_token).await, ReleaseReply::Released);
    assert_eq!(scene.holders().await, owners(&[&second]));
    assert_eq!(scene.end(&second, second_token).await, ReleaseReply::Released);
    let written = granted(scene.again(&writer).await);
    assert!(written > second_token);
    assert_eq!(scene.end(&writer, written).await, ReleaseReply::Released);
    assert_eq!(scene.holders().await, owners(&[&readers[0], &readers[1]]));
    for reader in &readers {
        assert!(granted(scene.again(reader).await) > written);
    }
}

#[tokio::test]
async fn g1_each_lease_keeps_to_its_own_limit_and_to_that_of_the_others() {
    let scene = Scene::new().await;
    let [(three, token), (five, _)] = [scene.hold_limited(3).await, scene.hold_limited(5).await];
    assert_eq!(scene.attempt(&limited("n", TTL, 2)).await, AcquireReply::Busy);
    scene.hold_limited(NO_LIMIT).await;
    let waiting = scene.queue_limited(5).await;
    // The smallest limit ends with its lease, so there is room for two more.
    scene.end(&three, token).await;
    scene.hold_limited(5).await;
    let holders = scene.known().await.holders;
    let limits: Vec<_> = holders.iter().map(|holder| holder.limit).collect();
    assert_eq!(limits, [Some(5), None, Some(5), Some(5)]);
    assert_eq!(holders[0].owner, five.owner.to_string());
    assert_eq!(holders[2].owner, waiting.owner.to_string());
}

#[tokio::test]
async fn g1_other_clients_see_a_holder_for_as_long_as_the_longest_lease() {
    let mut scene = Scene::new().await;
    let lock = keys("n").lock;
    let long = limited("n", 2 * TTL, NO_LIMIT);
    let token = granted(scene.intro(&long).await);
    let (short, short_token) = scene.hold_limited(NO_LIMIT).await;
    assert_just_below(scene.pttl(&lock), 2 * TTL);
    let taken: Option<String> = scene.command(&["SET", &lock, "theirs", "NX", "PX", "1000"]);
    assert_eq!(taken, None);
    scene.end(&long, token).await;
    assert_just_below(scene.pttl(&lock), TTL);
    let () = scene.command(&["PEXPIRE", &lock, "20000"]);
    assert!(matches!(scene.renew_one(&short, short_token).await, RenewReply::Renewed(_)));
    assert_just_below(scene.pttl(&lock), TTL);
    for key in scene.all_keys() {
        assert!((1..=690_000).contains(&scene.pttl(&key)), "{key}");
    }
    scene.end(&short, short_token).await;
    let record = keys("n").record;
    assert_eq!(scene.all_keys(), [record]);
}

#[tokio::test]
async fn g4_a_lease_next_to_others_ends_alone_when_nobody_renews_it() {
    let mut scene = Scene::new().await;
    let [(dead, dead_token), (alive, token)] =
        [scene.hold_limited(2).await, scene.hold_limited(2).await];
    let waiting = scene.queue_limited(2).await;
    let writer = scene.queue_limited(1).await;
    scene.lapse(&dead);
    assert_eq!(scene.renew_one(&dead, dead_token).await, RenewReply::Lost);
    // A look of any waiter lets the next one in.
    queued(scene.again(&writer).await);
    assert_eq!(scene.holders().await, owners(&[&alive, &waiting]));
    assert_eq!(scene.end(&dead, dead_token).await, ReleaseReply::Lost);
    assert_eq!(scene.end(&alive, token).await, ReleaseReply::Released);
    assert_eq!(scene.end(&alive, token).await, ReleaseReply::Released, "sent again");
}

#[tokio::test]
async fn g8_a_lease_next_to_others_that_ran_out_is_told_lost_whoever_looked_since() {
    for looked in [false, true] {
        let mut scene = Scene::new().await;
        let [(dead, token), _] = [scene.hold_limited(2).await, scene.hold_limited(2).await];
        scene.lapse(&dead);
        if looked {
            scene.hold_limited(2).await;
        }
        assert_eq!(scene.end(&dead, token).await, ReleaseReply::Lost, "{looked}");
    }
    // All leases are lost if an administrator deletes the lock.
    let mut scene = Scene::new().await;
    let (gone, token) = scene.hold_limited(2).await;
    scene.expire_lock();
    assert_eq!(scene.end(&gone, token).await, ReleaseReply::Lost);
    let (next, next_token) = scene.hold_limited(2).await;
    assert!(next_token > token);
    assert_eq!(scene.holders().await, owners(&[&next]));
    assert_eq!(scene.end(&gone, token).await, ReleaseReply::Lost);
}

#[tokio::test]
async fn g4_readers_behind_a_writer_that_gives_up_or_dies_come_in() {
    for dies in [false, true] {
        let mut scene = Scene::new().await;
        let (reader, token) = scene.hold_limited(NO_LIMIT).await;
        let writer = waiter("n", TTL);
        if dies {
            let redis = scene.client().await;
            scene.enqueue(&writer, &redis, ms(6_001));
        } else {
            queued(scene.intro(&writer).await);
        }
        let behind = limited("n", TTL, NO_LIMIT);
        if dies {
            granted(scene.intro(&behind).await);
        } else {
            queued(scene.intro(&behind).await);
            scene.redis.release(&writer, None, false).await.unwrap();
        }
        assert_eq!(scene.holders().await, owners(&[&reader, &behind]));
        assert_eq!(scene.end(&reader, token).await, ReleaseReply::Released);
    }
}

#[tokio::test]
async fn g8_a_repeated_request_of_a_lease_next_to_others_is_granted_the_same_one() {
    let scene = Scene::new().await;
    let (reader, token) = scene.hold_limited(NO_LIMIT).await;
    scene.hold_limited(NO_LIMIT).await;
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        assert_eq!(granted(scene.redis.acquire(&reader, mode).await.unwrap()), token);
    }
    assert_eq!(scene.holders().await.len(), 2);
    // An owner id that has ended never comes back.
    scene.redis.release(&reader, Some(token), true).await.unwrap();
    for mode in [AcquireMode::Enqueue, AcquireMode::Poll, AcquireMode::Try] {
        assert_eq!(scene.redis.acquire(&reader, mode).await.unwrap(), AcquireReply::Gone);
    }
}

#[tokio::test]
async fn g6_a_forced_release_ends_all_leases_that_exist() {
    let scene = Scene::new().await;
    let holders = [scene.hold_limited(2).await, scene.hold_limited(2).await];
    let waiting = [scene.queue_limited(1).await, scene.queue_limited(2).await];
    assert!(scene.redis.force_release(&Name::new("n").unwrap()).await.unwrap());
    assert_eq!(scene.holders().await, owners(&[&waiting[0]]));
    // The record remembers only the newest lost lease.
    for ((holder, token), verdict) in
        holders.iter().zip([ReleaseReply::Unknown, ReleaseReply::Lost])
    {
        assert_eq!(scene.renew_one(holder, *token).await, RenewReply::Lost);
        assert_eq!(scene.end(holder, *token).await, verdict);
    }
}

#[tokio::test]
async fn g7_a_full_server_lets_leases_next_to_each_other_renew_and_end() {
    let mut scene = Scene::new().await;
    let [(first, first_token), (second, second_token)] =
        [scene.hold_limited(2).await, scene.hold_limited(2).await];
    let waiting = scene.queue_limited(2).await;
    let () = scene.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    let () = scene.command(&["CONFIG", "SET", "maxmemory", "1"]);
    queued(scene.again(&waiting).await);
    assert!(matches!(scene.renew_one(&first, first_token).await, RenewReply::Renewed(_)));
    assert_eq!(scene.end(&first, first_token).await, ReleaseReply::Released);
    let rest = scene.redis.release_after(&second, second_token, true, ms(9_000)).await.unwrap();
    assert_eq!(rest, ReleaseReply::Released);
    assert_eq!(scene.known().await.holders.len(), 2);
}

/// `min_hold` needs this: the name stays taken, and no client renews it.
#[tokio::test]
async fn g1_a_released_lease_can_rest_and_counts_until_its_end() {
    for limit in [1, 2] {
        let mut scene = Scene::new().await;
        let (resting, token) = scene.hold_limited(limit).await;
        let waiting = waiter("n", TTL);
        queued(scene.intro(&waiting).await);
        let released = scene.redis.release_after(&resting, token, false, ms(9_000)).await.unwrap();
        assert_eq!(released, ReleaseReply::Released);
        let known = scene.known().await;
        assert_eq!((known.state, known.token), (LockState::Cooldown, Some(token)));
        assert_eq!(known.owner, Some(resting.owner.to_string()));
        assert_just_below(known.ttl_left.unwrap().as_millis() as i64, ms(9_000));
        assert_eq!(scene.renew_one(&resting, token).await, RenewReply::Lost);
        assert_eq!(scene.again(&resting).await, AcquireReply::Gone);
        assert_eq!(scene.end(&resting, token).await, ReleaseReply::Released, "sent again");
        let look = queued(scene.again(&waiting).await);
        assert!(look.first && !look.foreign, "it looks when the rest ends");
        assert_just_below(look.remaining.unwrap().as_millis() as i64, ms(9_000));
        if limit == 2 {
            let member = owner_value(&resting, &scene.redis).replace(":30000:", ":0:");
            let () = scene.command(&["ZADD", &keys("n").leases, "XX", "1", &member]);
        } else {
            scene.expire_lock();
        }
        // The lease ended by a release, so no later look counts it as lost.
        scene.attempt(&waiter("n", TTL)).await;
        assert_eq!(scene.end(&resting, token).await, ReleaseReply::Released);
    }
}

/// The surroundings of the plain table, with a clock that stands still.
struct Still {
    last_token: u64,
}

impl TableEnv for Still {
    fn now(&self) -> clock::Instant {
        clock::Instant::from_nanos(1)
    }

    fn next_token(&mut self) -> Token {
        self.last_token += 1;
        Token::at_least(self.last_token)
    }

    fn min_token(&self) -> u64 {
        self.last_token + 1
    }

    fn is_alive(&mut self, _client: ClientId) -> bool {
        true
    }

    fn granted(&mut self, _to: &Owner, _token: Token) {}

    fn revoked(&mut self, _from: &Owner) {}
}

/// The scripts and the table of `memory:` give the same answers to a random series of calls.
#[tokio::test]
async fn g1_g5_the_scripts_do_what_the_plain_table_does_slow() {
    const LIMITS: [u32; 5] = [1, 2, 3, 5, NO_LIMIT];
    let scene = Scene::new().await;
    let client = ClientId::random();
    let seed = scene.redis.shared.highest_token.load(std::sync::atomic::Ordering::Relaxed)
        + std::process::id() as u64;
    let mut state = seed;
    let mut pick = |of: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % of
    };
    // The name changes often, because a waiter that doesn't look for 6 s counts as dead.
    for round in 0..60 {
        let name = Name::new(&format!("n{round}")).unwrap();
        let (mut table, mut around) = (LockRecord::default(), Still { last_token: 0 });
        let mut known: VecDeque<Arc<LockRequest>> = VecDeque::new();
        for step in 0..100 {
            let what = format!("seed {seed}, round {round}, step {step}");
            let kind = if known.is_empty() { 0 } else { pick(10) };
            if kind < 5 {
                let mode = [
                    AcquireMode::Enqueue,
                    AcquireMode::Enqueue,
                    AcquireMode::Enqueue,
                    AcquireMode::Try,
                    AcquireMode::Poll,
                ][kind];
                let waiter = if mode == AcquireMode::Poll {
                    known[pick(known.len())].clone()
                } else {
                    limited(name.as_str(), TTL, LIMITS[pick(LIMITS.len())])
                };
                let ours = scene.redis.acquire(&waiter, mode).await.unwrap();
                let theirs = table.acquire(Owner::new(&waiter, client), mode, &mut around);
                let shape = |look| match look {
                    AcquireReply::Granted(..) => "granted",
                    AcquireReply::Queued(queued) if queued.first => "first",
                    AcquireReply::Queued(_) => "queued",
                    AcquireReply::Busy => "busy",
                    AcquireReply::Gone => "gone",
                    AcquireReply::Full => "full",
                };
                assert_eq!(shape(ours), shape(theirs), "{what}: {mode:?}");
                known.push_back(waiter);
            } else if kind < 9 {
                let at = pick(known.len());
                if let Some(waiter) = known.remove(at) {
                    scene.redis.release(&waiter, None, false).await.unwrap();
                    table.release(waiter.owner, None, Duration::ZERO, &mut around);
                }
            } else {
                let ours = scene.redis.force_release(&name).await.unwrap();
                assert_eq!(ours, table.force_release(&mut around), "{what}");
            }
            let (ours, theirs) =
                (scene.redis.inspect(&name).await.unwrap(), table.info(&name, &mut around));
            let holders = |info: &LockInfo| -> Vec<_> {
                info.holders.iter().map(|holder| (holder.owner.clone(), holder.limit)).collect()
            };
            let queue = |info: &LockInfo| -> Vec<_> {
                info.queue.iter().map(|waiter| waiter.owner.clone()).collect()
            };
            assert_eq!(holders(&ours), holders(&theirs), "{what}");
            assert_eq!(queue(&ours), queue(&theirs), "{what}");
        }
    }
}

#[tokio::test]
async fn g1_no_late_request_shortens_a_lease() {
    const HOUR: Duration = ms(3_600_000);
    let mut shortened = Vec::new();
    for limit in [1, 2, NO_LIMIT] {
        let mut scene = Scene::new().await;
        let (holder, token) = scene.hold_limited(limit).await;
        for late in
            [None, Some(AcquireMode::Enqueue), Some(AcquireMode::Poll), Some(AcquireMode::Try)]
        {
            let long = Renewal { ttl: HOUR, ..Renewal::new(holder.clone(), token) };
            scene.redis.renew(vec![long]).await.unwrap();
            match late {
                Some(mode) => _ = granted(scene.redis.acquire(&holder, mode).await.unwrap()),
                None => assert_ne!(scene.renew_one(&holder, token).await, RenewReply::Lost),
            }
            let lease = scene.known().await.holders[0].ttl_left.unwrap();
            let keys = scene.all_keys().into_iter().map(|key| ms(scene.pttl(&key) as u64));
            if keys.fold(lease, Duration::min) < HOUR / 2 {
                shortened.push((limit, late));
            }
        }
    }
    assert_eq!(shortened, []);
}

#[tokio::test]
async fn g8_a_dead_holder_fails_no_release_of_a_healthy_one() {
    let mut scene = Scene::new().await;
    let healthy = [scene.hold_limited(5).await, scene.hold_limited(5).await];
    let (dead, _) = scene.hold_limited(5).await;
    scene.lapse(&dead);
    // The second round repeats each release, as after a lost reply.
    for (holder, token) in healthy.iter().chain(&healthy) {
        assert_eq!(scene.end(holder, *token).await, ReleaseReply::Released);
    }
    assert!(!scene.known().await.is_in_use());
}

#[tokio::test]
async fn g8_the_newest_lease_stays_lost_after_the_release_of_an_older_one() {
    let mut scene = Scene::new().await;
    let [(healthy, older), (dead, newer)] =
        [scene.hold_limited(2).await, scene.hold_limited(2).await];
    scene.lapse(&dead);
    scene.end(&healthy, older).await;
    assert_eq!(scene.end(&dead, newer).await, ReleaseReply::Lost);
}
