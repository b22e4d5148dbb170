//! Tests for every branch of an acquire attempt, except handovers.

use super::*;
use crate::protocol::timing::Validity;

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_free_lock_is_taken_and_the_document_says_so() {
    let fixture = Fixture::new().await;
    let before = fixture.now().await as u64 * 1_000;
    let (waiter, token) = fixture.hold(TTL).await;
    let after = (fixture.now().await as u64 + 1) * 1_000;
    assert!((before..=after).contains(&token.get()), "tokens are the server's microseconds");
    let document = fixture.document().await;
    assert_eq!(document.get_i32("v").unwrap(), 1);
    assert_eq!(number(&document, "t"), token.get());
    assert_eq!(number(&document, "l"), token.get() - 1);
    let holder = lease(&document, &waiter);
    assert_eq!(number(holder, "t"), token.get());
    assert_eq!(holder.get_str("c").unwrap(), fixture.mongo.inner.client.to_string());
    assert_eq!(holder.get_str("k").unwrap(), "own");
    assert_eq!(holder.get_str("m").unwrap(), waiter.metadata.to_string());
    assert_eq!(time(holder, "u") - time(holder, "a"), 30_000);
    assert_eq!(time(&document, "u"), time(holder, "u"));
    assert_eq!(time(&document, "purge") - time(&document, "u"), 86_400_000);
    assert!(document.keys().all(|key| !key.starts_with('_') || key == "_id"), "{document}");
    assert!(document.get_document("q").unwrap().is_empty());
    assert!(document.get_array("x").unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_held_lock_is_not_granted_to_others() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let [second, third] = [waiter("n", TTL), waiter("n", TTL)];
    let reply = expect_queued(fixture.enqueue(&second).await);
    assert!(reply.first && !reply.foreign && reply.remaining.is_none());
    assert!(!expect_queued(fixture.enqueue(&third).await).first);
    let expected = [second.owner.to_string(), third.owner.to_string()];
    assert_eq!(fixture.queue().await, expected);
    let before = fixture.document().await;
    assert_eq!(fixture.try_acquire(&waiter("n", TTL)).await, AcquireReply::Busy);
    assert_eq!(fixture.document().await, before, "a try never queues, and writes nothing");
    assert_eq!(fixture.holder().await, Some(holder.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_enqueue_is_granted_the_same_lease_for_a_full_ttl() {
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    for mode in [AcquireMode::Enqueue, AcquireMode::Try, AcquireMode::Poll] {
        fixture.set_expiry(10_000).await;
        let reply = fixture.mongo.acquire(&waiter, mode).await.unwrap();
        assert_eq!(reply, AcquireReply::Granted(token, Validity::FullTtl));
        assert_just_below(fixture.ttl_left().await, TTL);
    }
    assert!(fixture.queue().await.is_empty());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_delayed_attempt_never_shortens_a_lease() {
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    // A newer attempt or renewal would leave this end.
    fixture.set_expiry(90_000).await;
    assert_eq!(expect_granted(fixture.enqueue(&waiter).await), token);
    assert!(fixture.ttl_left().await > 60_000);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_enqueue_keeps_its_queue_entry_and_is_a_heartbeat() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    fixture.enqueue(&first).await;
    fixture.enqueue(&second).await;
    let order = fixture.queue().await;
    let before = fixture.document().await;
    tokio::time::sleep(ms(5)).await;
    assert!(expect_queued(fixture.enqueue(&first).await).first);
    assert!(!expect_queued(fixture.enqueue(&second).await).first);
    assert_eq!(fixture.queue().await, order);
    let after = fixture.document().await;
    for waiter in [&first, &second] {
        let (seen, begun) = (queue_field(waiter, "s"), queue_field(waiter, "e"));
        assert!(time(&after, &seen) > time(&before, &seen));
        assert_eq!(time(&after, &begun), time(&before, &begun));
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_delayed_poll_does_not_move_the_heartbeat_back() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    fixture.set_time(&queue_field(&waiting, "s"), 60_000).await;
    let before = fixture.document().await;
    fixture.poll(&waiting).await;
    let seen = queue_field(&waiting, "s");
    assert_eq!(time(&fixture.document().await, &seen), time(&before, &seen));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_a_poll_never_enqueues() {
    let fixture = Fixture::new().await;
    let stranger = waiter("n", TTL);
    assert_eq!(fixture.poll(&stranger).await, AcquireReply::Gone);
    assert_eq!(fixture.raw.count_documents(doc! {}).await.unwrap(), 0);
    fixture.hold(TTL).await;
    let before = fixture.document().await;
    assert_eq!(fixture.poll(&stranger).await, AcquireReply::Gone);
    assert_eq!(fixture.document().await, before);
    // The same applies when the lock is free.
    fixture.expire().await;
    assert_eq!(fixture.poll(&stranger).await, AcquireReply::Gone);
    assert_eq!(fixture.holder().await, None);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_an_enqueue_that_arrives_after_its_withdrawal_finds_the_tombstone() {
    let fixture = Fixture::new().await;
    let late = waiter("n", TTL);
    fixture.mongo.release(&late, None, true).await.unwrap();
    for held in [false, true] {
        if held {
            fixture.hold(TTL).await;
        }
        let before = fixture.document().await;
        assert_eq!(fixture.enqueue(&late).await, AcquireReply::Full);
        assert_eq!(fixture.try_acquire(&late).await, AcquireReply::Busy);
        assert_eq!(fixture.document().await, before);
    }
    let document = fixture.document().await;
    let tombstone = document.get_array("x").unwrap()[0].as_document().unwrap();
    assert_eq!(tombstone.get_str("o").unwrap(), late.owner.to_string());
    assert_just_below(time(tombstone, "e") - fixture.now().await, ms(120_000));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_a_request_of_a_withdrawn_waiter_removes_expired_leases() {
    let fixture = Fixture::new().await;
    let late = waiter("n", TTL);
    fixture.mongo.release(&late, None, true).await.unwrap();
    let (_, token) = fixture.hold(TTL).await;
    let leases = fixture.document().await.get_document("h").unwrap().clone();
    for request in ["enqueue", "poll", "release"] {
        fixture.expire().await;
        match request {
            "enqueue" => assert_eq!(fixture.enqueue(&late).await, AcquireReply::Full),
            "poll" => assert_eq!(fixture.poll(&waiter("n", TTL)).await, AcquireReply::Gone),
            _ => fixture.withdraw(&waiter("n", TTL)).await,
        }
        let document = fixture.document().await;
        assert!(document.get_document("h").unwrap().is_empty(), "after {request}");
        assert_eq!(time(&document, "u"), 0);
        // The lease counts as lost and not as released.
        assert_eq!(number(&document, "l"), token.get());
        // Restores the document for the next request.
        fixture
            .set(doc! { "h": { "$literal": leases.clone() }, "l": token.get() as i64 - 1 })
            .await;
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_an_expired_holder_is_replaced() {
    let fixture = Fixture::new().await;
    let (late, first) = fixture.hold(TTL).await;
    fixture.expire().await;
    let next = waiter("n", TTL);
    let second = expect_granted(fixture.enqueue(&next).await);
    assert!(second > first);
    assert_eq!(number(&fixture.document().await, "l"), first.get(), "the first one is lost");
    assert_eq!(fixture.release(&late, first).await, ReleaseReply::Lost);
    assert_eq!(fixture.holder().await, Some(next.owner.to_string()));
    assert_eq!(fixture.release(&next, second).await, ReleaseReply::Released);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_tokens_grow_by_count_when_the_clock_does_not_and_by_the_clock_without_a_document() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.release(&holder, token).await;
    let far = token.get() + 3_600_000_000;
    fixture.set(doc! { "t": far as i64 }).await;
    let (_, token) = fixture.hold(TTL).await;
    assert_eq!(token.get(), far + 16);
    fixture.raw.delete_one(doc! { "_id": "n" }).await.unwrap();
    let before = fixture.now().await as u64 * 1_000;
    let (_, token) = fixture.hold(TTL).await;
    assert!(token.get() >= before);
}

async fn fill_queue(fixture: &Fixture, length: i64) {
    let entries: Vec<_> = (0..length)
        .map(|n| {
            doc! { "k": format!("o{n:032x}"), "v": {
                "c": "c", "ttl": 30_000_i64, "s": "$$NOW", "e": "$$NOW", "m": "", "n": 1_i64,
            } }
        })
        .collect();
    fixture.set(doc! { "q": { "$arrayToObject": [entries] } }).await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g5_a_full_queue_accepts_no_more_waiters_slow() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    fill_queue(&fixture, i64::from(super::super::pipeline::MAX_WAITERS) - 1).await;
    expect_queued(fixture.enqueue(&waiter("n", TTL)).await);
    let late = waiter("n", TTL);
    assert_eq!(fixture.enqueue(&late).await, AcquireReply::Full);
    assert_eq!(fixture.queue().await.len(), super::super::pipeline::MAX_WAITERS as usize);
    assert_eq!(fixture.try_acquire(&late).await, AcquireReply::Busy);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_names_and_metadata_are_data_and_never_operators() {
    let fixture = Fixture::new().await;
    let longest = "é".repeat(512);
    let names = ["$where", "$$NOW", "a.b", "{x}", "..", "%", "🔒", "$_me", "n", &longest];
    let mut waiters = Vec::new();
    for name in names {
        let waiter = waiter_with_metadata(name, TTL, "$h {$ne: 1} $$ROOT");
        expect_granted(fixture.enqueue(&waiter).await);
        let waiting = waiter_with_metadata(name, TTL, "$_token");
        assert!(expect_queued(fixture.enqueue(&waiting).await).first, "{name}");
        waiters.push(waiter);
    }
    for (name, waiter) in names.iter().zip(&waiters) {
        let document = fixture.raw.find_one(doc! { "_id": name }).await.unwrap().unwrap();
        let holder = lease(&document, waiter);
        assert_eq!(holder.get_str("m").unwrap(), "$h {$ne: 1} $$ROOT");
        let waiter = document.get_document("q").unwrap().values().next().unwrap();
        assert_eq!(waiter.as_document().unwrap().get_str("m").unwrap(), "$_token");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_purge_date_is_raised_once_an_hour_and_stays_long_after_the_lease() {
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let first = time(&fixture.document().await, "purge");
    fixture.poll(&waiter).await;
    assert_eq!(time(&fixture.document().await, "purge"), first);
    fixture.set_time("purge", 3_600_000).await;
    fixture.poll(&waiter).await;
    let document = fixture.document().await;
    assert!(time(&document, "purge") - time(&document, "u") >= 23 * 3_600_000);
    fixture.set_time("purge", 3_600_000).await;
    fixture.release(&waiter, token).await;
    let document = fixture.document().await;
    assert!(time(&document, "purge") - time(&document, "z") >= 23 * 3_600_000);
}

/// A clock that was set back leaves a token and a purge date that are both ahead.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g3_no_update_lowers_the_purge_date() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.set_time("purge", 7 * 24 * 3_600_000).await;
    let purge = time(&fixture.document().await, "purge");
    fixture.mongo.renew(vec![Renewal::new(holder.clone(), token)]).await.unwrap();
    fixture.release(&holder, token).await;
    fixture.use_fast_path();
    fixture.hold(TTL).await;
    assert_eq!(time(&fixture.document().await, "purge"), purge);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_purge_date_stays_long_after_the_longest_lease_too() {
    let fixture = Fixture::new().await;
    let day = ms(24 * 3_600_000);
    let early = || fixture.set_time("purge", 16 * 3_600_000);
    let assert_far = async |request: &str| {
        let document = fixture.document().await;
        let distance = time(&document, "purge") - time(&document, "u");
        assert!(distance >= 23 * 3_600_000, "{distance} ms after {request}");
    };
    let (waiter, token) = fixture.hold(day).await;
    early().await;
    fixture.poll(&waiter).await;
    assert_far("a poll").await;
    early().await;
    let lease = crate::protocol::messages::Renewal::new(waiter.clone(), token);
    fixture.mongo.renew(vec![lease]).await.unwrap().pop().unwrap().unwrap();
    assert_far("a renewal").await;
    fixture.release(&waiter, token).await;
    early().await;
    fixture.use_fast_path();
    fixture.hold(day).await;
    assert_far("a fast grant").await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g8_many_first_requests_at_once_make_one_holder_and_one_queue() {
    let fixture = Fixture::new().await;
    let waiters: Vec<_> = (0..50).map(|_| waiter("n", TTL)).collect();
    let enqueue = |waiter| fixture.enqueue(waiter);
    let replies = futures_util::future::join_all(waiters.iter().map(enqueue));
    let replies = expect_soon("all replies", replies).await;
    let holders = replies.iter().filter(|reply| matches!(reply, AcquireReply::Granted(..))).count();
    assert_eq!(holders, 1, "{replies:?}");
    assert!(
        replies
            .iter()
            .all(|reply| matches!(reply, AcquireReply::Granted(..) | AcquireReply::Queued(_)))
    );
    assert_eq!(fixture.queue().await.len(), 49);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_first_try_creates_the_ttl_index() {
    let fixture = Fixture::new().await;
    expect_granted(fixture.try_acquire(&waiter("n", TTL)).await);
    wait_until("the index", || async {
        fixture.raw.list_index_names().await.unwrap().contains(&"fencelock_purge".to_owned())
    })
    .await;
}
