//! Tests for several leases of one name, and for leases that rest after their release.

use super::*;
use crate::LockState;
use crate::diagnostics::info::LockInfo;
use crate::protocol::messages::NO_LIMIT;

fn of_limit(limit: u32) -> Arc<LockRequest> {
    limited("n", TTL, "", limit)
}

impl Scene {
    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = of_limit(limit);
        let token = granted(self.intro(&waiter).await);
        (waiter, token)
    }

    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = of_limit(limit);
        queued(self.intro(&waiter).await);
        waiter
    }

    async fn known(&self) -> LockInfo {
        self.mongo.inspect(&Name::new("n").unwrap()).await.unwrap()
    }

    /// Returns the owner ids of the holders, oldest first.
    async fn holders(&self) -> Vec<String> {
        self.known().await.holders.into_iter().map(|holder| holder.owner).collect()
    }

    async fn renew_one(&self, waiter: &Arc<LockRequest>, token: Token) -> RenewReply {
        let lease = Renewal::new(waiter.clone(), token);
        self.mongo.renew(vec![lease]).await.unwrap().remove(0).unwrap()
    }

    /// Sets the end of one lease to the server's time plus `from_now` milliseconds.
    async fn set_end_of(&self, waiter: &LockRequest, from_now: i64) {
        self.set_time(&format!("h.o{}.u", waiter.owner), from_now).await;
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
    // Later readers don't pass the writer. They all come in together after it.
    let readers = [scene.queue_limited(NO_LIMIT).await, scene.queue_limited(NO_LIMIT).await];
    assert_eq!(scene.attempt(&of_limit(NO_LIMIT)).await, AcquireReply::Busy);
    assert_eq!(scene.release(&first, first_token).await, ReleaseReply::Released);
    assert_eq!(scene.holders().await, owners(&[&second]));
    assert_eq!(scene.release(&second, second_token).await, ReleaseReply::Released);
    let written = granted(scene.again(&writer).await);
    assert!(written > second_token);
    assert_eq!(scene.release(&writer, written).await, ReleaseReply::Released);
    assert_eq!(scene.holders().await, owners(&[&readers[0], &readers[1]]));
    // `w` has a word for each reader.
    let document = scene.document().await;
    assert_eq!(document.get_str("w").unwrap().split(' ').count(), 3);
    let [first, second] = [0, 1].map(|n| number(lease(&document, &readers[n]), "t"));
    assert!(first > written.get() && second > first);
    for (reader, token) in readers.iter().zip([first, second]) {
        assert_eq!(granted(scene.again(reader).await).get(), token);
    }
}

#[tokio::test]
async fn g1_each_lease_keeps_to_its_own_limit_and_to_that_of_the_others() {
    let scene = Scene::new().await;
    let [(three, token), (five, _)] = [scene.hold_limited(3).await, scene.hold_limited(5).await];
    assert_eq!(scene.attempt(&of_limit(2)).await, AcquireReply::Busy);
    scene.hold_limited(NO_LIMIT).await;
    let waiting = scene.queue_limited(5).await;
    // The smallest limit ends with its lease, so there is room for two more.
    scene.release(&three, token).await;
    scene.hold_limited(5).await;
    let holders = scene.known().await.holders;
    let limits: Vec<_> = holders.iter().map(|holder| holder.limit).collect();
    assert_eq!(limits, [Some(5), None, Some(5), Some(5)]);
    assert_eq!(holders[0].owner, five.owner.to_string());
    assert_eq!(holders[2].owner, waiting.owner.to_string());
}

#[tokio::test]
async fn g4_a_lease_among_others_ends_alone_when_nobody_renews_it() {
    let scene = Scene::new().await;
    let [(dead, dead_token), (alive, token)] =
        [scene.hold_limited(2).await, scene.hold_limited(2).await];
    let waiting = scene.queue_limited(2).await;
    let writer = scene.queue_limited(1).await;
    assert!(matches!(scene.renew_one(&alive, token).await, RenewReply::Renewed(_)));
    scene.set_end_of(&dead, -1).await;
    assert_eq!(scene.renew_one(&dead, dead_token).await, RenewReply::Lost);
    // A look of any waiter lets the next one in.
    queued(scene.again(&writer).await);
    assert_eq!(scene.holders().await, owners(&[&alive, &waiting]));
    assert_eq!(scene.release(&dead, dead_token).await, ReleaseReply::Lost);
    for _ in 0..2 {
        assert_eq!(scene.release(&alive, token).await, ReleaseReply::Released);
    }
}

/// The reads rely on these times: the end of the first lease, and the death of the first waiter.
#[tokio::test]
async fn g4_the_document_says_when_a_look_may_find_something_new() {
    let scene = Scene::new().await;
    let short = limited("n", ms(9_000), "", 2);
    granted(scene.intro(&short).await);
    let (long, token) = scene.hold_limited(2).await;
    let document = scene.document().await;
    assert_eq!(time(&document, "u"), time(lease(&document, &short), "u"));
    assert!(matches!(scene.renew_one(&long, token).await, RenewReply::Renewed(_)));
    let document = scene.document().await;
    assert_eq!(time(&document, "u"), time(lease(&document, &short), "u"));
    assert!(time(&document, "purge") - time(lease(&document, &long), "u") >= 23 * 3_600_000);
    // The first waiter's death matters only while its own limit keeps the queue waiting.
    let first = scene.queue_limited(1).await;
    let document = scene.document().await;
    assert!(time(&document, "d") > time(&document, "purge"));
    scene.release(&long, token).await;
    let document = scene.document().await;
    assert_eq!(time(&document, "d"), time(&document, &entry(&first, "s")) + 25_000);
}

#[tokio::test]
async fn g4_readers_behind_a_writer_that_gives_up_or_dies_come_in() {
    for dies in [false, true] {
        let scene = Scene::new().await;
        let (reader, _) = scene.hold_limited(NO_LIMIT).await;
        let writer = scene.queue_limited(1).await;
        let behind = [scene.queue_limited(NO_LIMIT).await, scene.queue_limited(NO_LIMIT).await];
        if dies {
            scene.set_time(&entry(&writer, "s"), -25_001).await;
            granted(scene.again(&behind[0]).await);
        } else {
            scene.leave(&writer).await;
        }
        assert_eq!(scene.holders().await, owners(&[&reader, &behind[0], &behind[1]]));
    }
}

#[tokio::test]
async fn g6_a_forced_release_ends_all_leases_that_exist() {
    let scene = Scene::new().await;
    let holders = [scene.hold_limited(2).await, scene.hold_limited(2).await];
    let waiting = [scene.queue_limited(1).await, scene.queue_limited(2).await];
    assert!(scene.mongo.force_release(&Name::new("n").unwrap()).await.unwrap());
    assert_eq!(scene.holders().await, owners(&[&waiting[0]]));
    // The document remembers only the newest lost lease.
    for ((holder, token), verdict) in
        holders.iter().zip([ReleaseReply::Unknown, ReleaseReply::Lost])
    {
        assert_eq!(scene.renew_one(holder, *token).await, RenewReply::Lost);
        assert_eq!(scene.release(holder, *token).await, verdict);
    }
}

/// Another client may acquire a lease between the read and the step.
#[tokio::test]
async fn g6_a_forced_release_ends_no_lease_that_came_later() {
    let scene = Scene::new().await;
    let (seen, token) = scene.hold_limited(2).await;
    let (later, _) = scene.hold_limited(2).await;
    assert!(scene.mongo.shared.end_leases(&seen.name, token).await.unwrap());
    assert_eq!(scene.holders().await, owners(&[&later]));
}

/// With `min_hold`, a released lease still blocks the name, but no renewal extends it.
#[tokio::test]
async fn g1_a_released_lease_can_rest_and_counts_until_its_end() {
    for limit in [1, 2] {
        let scene = Scene::new().await;
        let (resting, token) = scene.hold_limited(limit).await;
        let rest = scene.mongo.release_after(&resting, token, false, ms(9_000)).await.unwrap();
        assert_eq!(rest, ReleaseReply::Released);
        let known = scene.known().await;
        assert_eq!((known.state, known.token), (LockState::Cooldown, Some(token)));
        assert_eq!(known.owner, Some(resting.owner.to_string()));
        assert_just_below(known.ttl_left.unwrap().as_millis() as i64, ms(9_000));
        assert_eq!(scene.renew_one(&resting, token).await, RenewReply::Lost);
        assert_eq!(scene.again(&resting).await, AcquireReply::Gone);
        assert_eq!(scene.release(&resting, token).await, ReleaseReply::Released, "sent again");
        let waiting = scene.queue_limited(1).await;
        assert_eq!(scene.known().await.holders.len(), 1);
        // A release ended this lease, so no later look counts it as lost.
        scene.expire().await;
        granted(scene.again(&waiting).await);
        assert_eq!(scene.release(&resting, token).await, ReleaseReply::Released);
    }
}

/// More leases would slow down each step on the document.
#[tokio::test]
async fn g1_a_name_has_at_most_1024_leases() {
    let scene = Scene::new().await;
    scene.hold_limited(NO_LIMIT).await;
    let leases = (1..1_024).map(|n| {
        doc! { "k": format!("o{n:032x}"), "v": {
            "c": "c", "ttl": 30_000_i64, "a": "$$NOW", "k": "own", "m": "", "n": i64::from(NO_LIMIT),
            "t": 1_i64, "u": { "$add": ["$$NOW", 600_000] },
        } }
    });
    let leases: Vec<_> = leases.collect();
    let all = doc! { "$concatArrays": [{ "$objectToArray": "$h" }, leases] };
    scene.set(doc! { "h": { "$arrayToObject": all } }).await;
    assert_eq!(scene.attempt(&of_limit(NO_LIMIT)).await, AcquireReply::Busy);
    queued(scene.intro(&of_limit(NO_LIMIT)).await);
}

#[tokio::test]
async fn g8_a_dead_holder_fails_no_release_of_a_healthy_one() {
    for (limit, rest) in [(5, Duration::ZERO), (NO_LIMIT, TTL)] {
        let scene = Scene::new().await;
        let (older, older_token) = scene.hold_limited(limit).await;
        let healthy = [scene.hold_limited(limit).await, scene.hold_limited(limit).await];
        let (newer, newer_token) = scene.hold_limited(limit).await;
        scene.set_end_of(&older, -1).await;
        scene.set_end_of(&newer, -1).await;
        // The second round repeats each release, as after a lost reply.
        for (holder, token) in healthy.iter().chain(&healthy) {
            let verdict = answered(|| scene.mongo.release_after(holder, *token, false, rest)).await;
            assert_eq!(verdict.unwrap(), ReleaseReply::Released);
        }
        // A tombstone alone doesn't prove a release.
        let verdict = scene.mongo.release(&older, Some(older_token), true).await;
        assert_eq!(verdict.unwrap(), ReleaseReply::Unknown);
        assert_eq!(scene.release(&newer, newer_token).await, ReleaseReply::Lost);
    }
}
