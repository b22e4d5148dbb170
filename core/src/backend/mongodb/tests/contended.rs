//! Tests that the short updates of a contended lock differ from the full pipeline only in speed.

use super::*;

/// Returns the document with each time and token relative to its last update.
fn normalized(document: &Document) -> String {
    fn visit(value: &Bson, root: &Document) -> Bson {
        match value {
            Bson::Document(it) => it
                .iter()
                .map(|(key, it)| (key.clone(), visit(it, root)))
                .collect::<Document>()
                .into(),
            Bson::DateTime(at) => match at.timestamp_millis() - time(root, "z") {
                after @ 0..=60_000 => after.into(),
                _ => "another time".into(),
            },
            Bson::Int64(token) if *token == root.get_i64("t").unwrap() => "the last token".into(),
            other => other.clone(),
        }
    }
    visit(&document.into(), document).to_string()
}

impl Fixture {
    /// Runs `update` on the stored document, returns the result, and restores the document.
    async fn result_of(&self, update: impl Future<Output = ()>) -> String {
        let before = self.document().await;
        // The update's times must differ from the stored ones.
        while self.now().await <= time(&before, "z") {}
        update.await;
        let after = self.document().await;
        self.raw.replace_one(doc! { "_id": "n" }, before).await.unwrap();
        normalized(&after)
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_the_short_updates_leave_the_document_as_the_full_pipeline_does() {
    let fixture = Fixture::standalone().await;
    let (inner, (holder, token)) = (&fixture.mongo.inner, fixture.hold(TTL).await);
    // Otherwise, the holder's expiry would depend on the time between the updates.
    fixture.set_expiry(3_600_000).await;
    for next in [first_time_waiter(TTL, 1), waiter_with_metadata("n", TTL, "$t"), waiter("n", TTL)]
    {
        let short = fixture
            .result_of(async { assert!(inner.fast_enqueue(&next).await.unwrap().is_some()) })
            .await;
        inner.uncontended.set_has_queue(&next.name, false);
        assert_eq!(short, fixture.result_of(async { _ = fixture.enqueue(&next).await }).await);
        fixture.enqueue(&next).await;

        let short = fixture
            .result_of(async { assert!(inner.fast_handover(&holder, token).await.unwrap()) })
            .await;
        inner.uncontended.set_has_queue(&next.name, false);
        assert_eq!(
            short,
            fixture.result_of(async { _ = fixture.release(&holder, token).await }).await
        );
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_the_short_handover_only_passes_a_held_lease_to_a_live_exclusive_waiter() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let hands_over = async |token| fixture.mongo.inner.fast_handover(&holder, token).await.unwrap();
    assert!(!hands_over(token).await, "no waiter");
    let reader = waiter_with_limit("n", TTL, "", 2);
    fixture.enqueue(&reader).await;
    assert!(!hands_over(token).await, "the handover may admit further waiters");
    fixture.withdraw(&reader).await;
    let next = waiter("n", TTL);
    fixture.enqueue(&next).await;
    fixture.set_time(&queue_field(&next, "s"), -25_001).await;
    assert!(!hands_over(token).await, "a dead waiter");
    fixture.set_time(&queue_field(&next, "s"), 60_000).await;
    assert!(!hands_over(Token::new_clamped(token.get() - 1)).await, "another token");
    fixture.expire().await;
    assert!(!hands_over(token).await, "an expired lease");
    fixture.set_expiry(60_000).await;
    let heartbeat = time(&fixture.document().await, &queue_field(&next, "s"));
    assert!(hands_over(token).await);
    assert_eq!(time(lease(&fixture.document().await, &next), "u"), heartbeat + 6_000);
    assert!(expect_granted(fixture.poll(&next).await) > token);
    assert_eq!(fixture.release(&holder, token).await, ReleaseReply::Released, "sent again");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g7_the_short_enqueue_only_puts_a_new_waiter_behind_an_exclusive_lease() {
    let fixture = Fixture::new().await;
    let enqueues =
        async |it: &LockRequest| fixture.mongo.inner.fast_enqueue(it).await.unwrap().is_some();
    let [reader, other] = [0; 2].map(|_| waiter_with_limit("n", TTL, "", 2));
    let token = expect_granted(fixture.enqueue(&reader).await);
    assert!(!enqueues(&other).await, "there is room");
    fixture.release(&reader, token).await;
    assert!(!enqueues(&other).await, "the lock is free");
    let (holder, _) = fixture.hold(TTL).await;
    assert!(!enqueues(&holder).await, "its own lease");
    assert!(enqueues(&other).await);
    assert!(!enqueues(&other).await, "it is queued");
    fixture.mongo.release(&other, None, true).await.unwrap();
    assert!(!enqueues(&other).await, "it has a tombstone");
    fixture.expire().await;
    assert!(!enqueues(&reader).await, "an expired lease");
    fixture.set_expiry(60_000).await;
    let full: Document =
        (0..1_024).map(|n| (format!("o{n:032x}"), doc! { "c": "c" }.into())).collect();
    fixture.set(doc! { "q": { "$literal": full } }).await;
    assert!(!enqueues(&reader).await, "the queue is full");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn the_short_updates_are_only_tried_while_the_lock_has_a_queue() {
    let fixture = Fixture::standalone().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiters = [0; 3].map(|_| waiter("n", TTL));
    for waiter in &waiters {
        fixture.enqueue(waiter).await;
    }
    fixture.release(&holder, token).await;
    let (before, mut hints) = (count_writes(&fixture).await, Vec::new());
    let has_queue = || fixture.mongo.inner.uncontended.has_queue(&holder.name);
    for waiter in &waiters {
        let token = expect_granted(fixture.poll(waiter).await);
        let after_claim = has_queue();
        assert_eq!(fixture.release(waiter, token).await, ReleaseReply::Released);
        hints.push((after_claim, has_queue()));
    }
    assert_eq!(hints, [(true, true), (true, false), (false, false)]);
    assert_eq!(count_writes(&fixture).await - before, 6);
}
