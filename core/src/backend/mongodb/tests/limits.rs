//! Tests for several leases of one name, and for the cooldown after a release.

use futures_util::future::join_all;

use super::*;
use crate::LockState;
use crate::diagnostics::info::LockInfo;
use crate::protocol::messages::NO_LIMIT;

fn with_limit(limit: u32) -> Arc<LockRequest> {
    waiter_with_limit("n", TTL, "", limit)
}

impl Fixture {
    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = with_limit(limit);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }

    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = with_limit(limit);
        expect_queued(self.enqueue(&waiter).await);
        waiter
    }

    async fn inspect(&self) -> LockInfo {
        self.mongo.inspect(&Name::new("n").unwrap()).await.unwrap()
    }

    /// Returns the owner ids of the holders, oldest first.
    async fn holders(&self) -> Vec<String> {
        self.inspect().await.holders.into_iter().map(|holder| holder.owner).collect()
    }

    async fn renew_one(&self, waiter: &Arc<LockRequest>, token: Token) -> RenewReply {
        let lease = Renewal::new(waiter.clone(), token);
        self.mongo.renew(vec![lease]).await.unwrap().remove(0).unwrap()
    }

    /// Sets the expiry of one lease to the server's time plus `from_now` milliseconds.
    async fn set_expiry_of(&self, waiter: &LockRequest, from_now: i64) {
        self.set_time(&format!("h.o{}.u", waiter.owner), from_now).await;
    }
}

fn owners(waiters: &[&LockRequest]) -> Vec<String> {
    waiters.iter().map(|waiter| waiter.owner.to_string()).collect()
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_handover_to_readers_wakes_each_of_them_and_stores_its_token() {
    let fixture = Fixture::new().await;
    let (writer, written) = fixture.hold_limited(1).await;
    let readers = [fixture.queue_limited(NO_LIMIT).await, fixture.queue_limited(NO_LIMIT).await];
    fixture.release(&writer, written).await;
    // `w` has an entry for each reader.
    let document = fixture.document().await;
    assert_eq!(document.get_str("w").unwrap().split(' ').count(), 3);
    let [first, second] = [0, 1].map(|n| number(lease(&document, &readers[n]), "t"));
    assert!(first > written.get() && second > first);
    for (reader, token) in readers.iter().zip([first, second]) {
        assert_eq!(expect_granted(fixture.poll(reader).await).get(), token);
    }
}

/// The reads rely on these times: the expiry of the first lease, and that of the first waiter.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_the_document_says_when_a_poll_may_succeed() {
    let fixture = Fixture::new().await;
    let short = waiter_with_limit("n", ms(9_000), "", 2);
    expect_granted(fixture.enqueue(&short).await);
    let (long, token) = fixture.hold_limited(2).await;
    let document = fixture.document().await;
    assert_eq!(time(&document, "u"), time(lease(&document, &short), "u"));
    assert!(matches!(fixture.renew_one(&long, token).await, RenewReply::Renewed(_)));
    let document = fixture.document().await;
    assert_eq!(time(&document, "u"), time(lease(&document, &short), "u"));
    assert!(time(&document, "purge") - time(lease(&document, &long), "u") >= 23 * 3_600_000);
    // The first waiter's expiry matters only while its own limit blocks the queue.
    let first = fixture.queue_limited(1).await;
    let document = fixture.document().await;
    assert!(time(&document, "d") > time(&document, "purge"));
    fixture.release(&long, token).await;
    let document = fixture.document().await;
    assert_eq!(time(&document, "d"), time(&document, &queue_field(&first, "s")) + 25_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_readers_behind_a_writer_that_withdraws_or_dies_are_admitted() {
    for dies in [false, true] {
        let fixture = Fixture::new().await;
        let (reader, _) = fixture.hold_limited(NO_LIMIT).await;
        let writer = fixture.queue_limited(1).await;
        let behind = [fixture.queue_limited(NO_LIMIT).await, fixture.queue_limited(NO_LIMIT).await];
        if dies {
            fixture.set_time(&queue_field(&writer, "s"), -25_001).await;
            expect_granted(fixture.poll(&behind[0]).await);
        } else {
            fixture.withdraw(&writer).await;
        }
        assert_eq!(fixture.holders().await, owners(&[&reader, &behind[0], &behind[1]]));
    }
}

/// Another client may acquire a lease between the read and the update.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_forced_release_ends_no_lease_that_came_later() {
    let fixture = Fixture::new().await;
    let (seen, token) = fixture.hold_limited(2).await;
    let (later, _) = fixture.hold_limited(2).await;
    assert!(fixture.mongo.inner.revoke_leases(&seen.name, token).await.unwrap());
    assert_eq!(fixture.holders().await, owners(&[&later]));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_forced_release_of_one_permit_wakes_the_waiter_behind_a_cooldown() {
    let fixture = Fixture::new().await;
    let (released, token) = fixture.hold_limited(2).await;
    let (stuck, stuck_token) = fixture.hold_limited(2).await;
    fixture
        .mongo
        .0
        .release(Release { cooldown: TTL, ..Release::new(&released, Some(token), false) })
        .await
        .unwrap();
    let waiters = [fixture.queue_limited(2).await, fixture.queue_limited(2).await];
    assert!(fixture.mongo.force_release(&stuck.name, Some(stuck_token)).await.unwrap());
    let document = fixture.document().await;
    let woken = document.get_str("w").unwrap();
    assert!(waiters.iter().all(|waiter| woken.contains(&waiter.owner.to_string())), "{woken}");
    assert!(document.keys().all(|key| key == "_id" || !key.starts_with('_')), "{document}");
}

/// With `min_hold`, a released lease still blocks the name, but no renewal extends it.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_released_lease_counts_until_its_cooldown_ends() {
    for limit in [1, 2] {
        let fixture = Fixture::new().await;
        let (released, token) = fixture.hold_limited(limit).await;
        let reply = fixture
            .mongo
            .0
            .release(Release { cooldown: ms(9_000), ..Release::new(&released, Some(token), false) })
            .await
            .unwrap();
        assert_eq!(reply, ReleaseReply::Released);
        let info = fixture.inspect().await;
        assert_eq!((info.state, info.token), (LockState::Cooldown, Some(token)));
        assert_eq!(info.owner, Some(released.owner.to_string()));
        assert_just_below(info.ttl_left.unwrap().as_millis() as i64, ms(9_000));
        assert_eq!(fixture.renew_one(&released, token).await, RenewReply::Lost);
        assert_eq!(fixture.poll(&released).await, AcquireReply::Gone);
        assert_eq!(fixture.release(&released, token).await, ReleaseReply::Released, "sent again");
        let waiting = fixture.queue_limited(1).await;
        assert_eq!(fixture.inspect().await.holders.len(), 1);
        // A release ended this lease, so no later attempt counts it as lost.
        fixture.expire().await;
        expect_granted(fixture.poll(&waiting).await);
        assert_eq!(fixture.release(&released, token).await, ReleaseReply::Released);
    }
}

/// More leases would slow down each update on the document.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_name_has_at_most_1024_leases() {
    let fixture = Fixture::new().await;
    fixture.hold_limited(NO_LIMIT).await;
    let leases = (1..1_024).map(|n| {
        doc! { "k": format!("o{n:032x}"), "v": {
            "c": "c", "ttl": 30_000_i64, "a": "$$NOW", "k": "own", "m": "", "n": i64::from(NO_LIMIT),
            "t": 1_i64, "u": { "$add": ["$$NOW", 600_000] },
        } }
    });
    let leases: Vec<_> = leases.collect();
    let all = doc! { "$concatArrays": [{ "$objectToArray": "$h" }, leases] };
    fixture.set(doc! { "h": { "$arrayToObject": all } }).await;
    assert_eq!(fixture.try_acquire(&with_limit(NO_LIMIT)).await, AcquireReply::Busy);
    expect_queued(fixture.enqueue(&with_limit(NO_LIMIT)).await);
}

/// The first four releases go alone, so the special ones come last.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_releases_of_one_name_share_an_update_and_keep_their_own_outcomes() {
    let fixture = Fixture::standalone().await;
    let (stays, _) = fixture.hold_limited(NO_LIMIT).await;
    let mut leases = Vec::new();
    for _ in 0..40 {
        leases.push(fixture.hold_limited(NO_LIMIT).await);
    }
    let (cooling, unknown, lost, with_tombstone) = (30, 31, 35, 38);
    for n in [unknown, lost] {
        fixture.set_expiry_of(&leases[n].0, -1).await;
    }
    let mut expected = [ReleaseReply::Released; 40];
    (expected[unknown], expected[lost]) = (ReleaseReply::Unknown, ReleaseReply::Lost);
    // The second round repeats each release, as after a lost reply.
    for _ in 0..2 {
        let before = count_writes(&fixture).await;
        let replies = leases.iter().enumerate().map(|(n, (holder, token))| {
            let cooldown = if n == cooling { 20 * TTL } else { Duration::ZERO };
            fixture.mongo.0.release(Release {
                cooldown,
                ..Release::new(holder, Some(*token), n == with_tombstone)
            })
        });
        assert_eq!(Vec::from_iter(join_all(replies).await.into_iter().flatten()), expected);
        assert_eq!(count_writes(&fixture).await - before, 5);
        assert_eq!(fixture.holders().await, owners(&[&stays, &leases[cooling].0]));
    }
    assert_eq!(fixture.enqueue(&leases[with_tombstone].0).await, AcquireReply::Full);
    expect_granted(fixture.enqueue(&leases[with_tombstone + 1].0).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_withdrawals_of_one_name_share_an_update_that_admits_the_next_waiter() {
    let fixture = Fixture::standalone().await;
    let (reader, _) = fixture.hold_limited(NO_LIMIT).await;
    let mut writers = Vec::new();
    for _ in 0..20 {
        writers.push(fixture.queue_limited(1).await);
    }
    let behind = fixture.queue_limited(NO_LIMIT).await;
    let before = count_writes(&fixture).await;
    join_all(writers.iter().map(|it| fixture.withdraw(it))).await;
    assert_eq!(count_writes(&fixture).await - before, 5);
    assert_eq!(fixture.holders().await, owners(&[&reader, &behind]));
    assert!(fixture.queue().await.is_empty());
}
