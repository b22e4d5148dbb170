//! Tests for several leases of one name: readers, writers and semaphores.

use fencelock_testkit::zookeeper::{Frame, Op};

use super::*;
use crate::LockState;
use crate::protocol::messages::NO_LIMIT;

impl Fixture {
    /// Adds a queued waiter with this limit.
    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = waiter_with_limit(limit, TTL);
        expect_queued(self.enqueue(&waiter).await);
        waiter
    }

    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = waiter_with_limit(limit, TTL);
        let token = expect_granted(self.enqueue(&waiter).await);
        (waiter, token)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_g5_readers_share_a_writer_excludes_them_and_a_later_reader_does_not_pass_it() {
    let fixture = Fixture::new().await;
    let [first, second] =
        [fixture.hold_limited(NO_LIMIT).await, fixture.hold_limited(NO_LIMIT).await];
    assert!(second.1 > first.1);
    let writer = fixture.add_waiter(TTL).await;
    let readers = [fixture.queue_limited(NO_LIMIT).await, fixture.queue_limited(NO_LIMIT).await];
    let attempt = fixture.acquire(&waiter_with_limit(NO_LIMIT, TTL), AcquireMode::Try);
    assert_eq!(expect_soon("a reply", attempt).await.unwrap(), AcquireReply::Busy);
    // The readers can leave in any order.
    fixture.release(&second.0).await;
    expect_queued(fixture.poll(&writer).await);
    fixture.release(&first.0).await;
    let written = fixture.poll_until_granted(&writer).await;
    assert!(written > second.1);
    expect_queued(fixture.poll(&readers[0]).await);
    fixture.release(&writer).await;
    for reader in &readers {
        assert!(fixture.poll_until_granted(reader).await > written);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_readers_behind_a_writer_that_withdraws_are_admitted() {
    let fixture = Fixture::new().await;
    fixture.hold_limited(NO_LIMIT).await;
    let writer = fixture.add_waiter(TTL).await;
    let readers = [fixture.queue_limited(NO_LIMIT).await, fixture.queue_limited(NO_LIMIT).await];
    fixture.release(&writer).await;
    for reader in &readers {
        fixture.poll_until_granted(reader).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_waiter_of_a_semaphore_is_admitted_when_any_holder_leaves() {
    for leaving in 0..3 {
        let fixture = Fixture::new().await;
        let mut holders = Vec::new();
        for _ in 0..3 {
            holders.push(fixture.hold_limited(3).await.0);
        }
        let waiting = [fixture.queue_limited(3).await, fixture.queue_limited(3).await];
        fixture.release(&holders[leaving]).await;
        fixture.poll_until_granted(&waiting[0]).await;
        expect_queued(fixture.poll(&waiting[1]).await);
        fixture.release(&holders[(leaving + 1) % 3]).await;
        fixture.poll_until_granted(&waiting[1]).await;
    }
}

/// Nodes that are still blocking stay watched, so the client asks for each only once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_semaphore_watches_each_node_once() {
    let fixture = Fixture::new().await;
    let other = fixture.other_client().await;
    let mut before = Vec::new();
    for _ in 0..6 {
        let waiter = waiter_with_limit(3, TTL);
        expect_soon("a reply", other.acquire_one(&waiter, AcquireMode::Enqueue)).await.unwrap();
        before.push(waiter);
    }
    let last = fixture.queue_limited(3).await;
    let mut watched = 0;
    for (leaving, expected) in [(5, 3), (4, 4), (3, 5)] {
        wait_until("the watches", || {
            let log = fixture.proxy.take_frames();
            watched += log.iter().filter(|frame| **frame == Frame::Reply(Op::Exists)).count();
            std::future::ready(watched == expected)
        })
        .await;
        expect_soon("a release", other.release(Release::new(&before[leaving], None, false)))
            .await
            .unwrap();
    }
    expect_soon("a release", other.release(Release::new(&before[0], None, false))).await.unwrap();
    fixture.poll_until_granted(&last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_inspect_shows_all_holders_and_a_forced_release_ends_them() {
    let fixture = Fixture::new().await;
    let name = Name::new("n").unwrap();
    let holders = [fixture.hold_limited(NO_LIMIT).await, fixture.hold_limited(5).await];
    let waiting = [fixture.add_waiter(TTL).await, fixture.queue_limited(NO_LIMIT).await];
    let info = expect_soon("a reply", fixture.zookeeper.inspect(&name)).await.unwrap();
    assert_eq!((info.state, info.token), (LockState::Held, Some(holders[0].1)));
    let shown: Vec<_> =
        info.holders.iter().map(|h| (h.owner.clone(), h.token.unwrap(), h.limit)).collect();
    let expected = [(&holders[0], None), (&holders[1], Some(5))];
    let expected =
        expected.map(|((holder, token), limit)| (holder.owner.to_string(), *token, limit));
    assert_eq!(shown, expected);
    assert_eq!(info.queue.len(), 2);
    assert!(expect_soon("a reply", fixture.zookeeper.force_release(&name, None)).await.unwrap());
    fixture.poll_until_granted(&waiting[0]).await;
    expect_queued(fixture.poll(&waiting[1]).await);
    for (holder, _) in &holders {
        wait_until("the end of the lease", || async {
            fixture.poll(holder).await == AcquireReply::Gone
        })
        .await;
    }
}

/// The node names are those of the read/write locks in Curator and kazoo.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_readers_of_other_libraries_share_and_their_writers_exclude() {
    for (layout, reader, writer) in [
        ("curator-rw", "_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-__READ__", "_c_x-__WRIT__"),
        ("kazoo-rw", "0123456789abcdef0123456789abcdef__rlock__", "0123__lock__"),
    ] {
        let fixture = Fixture::with_layout(layout).await;
        let read = fixture.create_foreign_node(reader).await;
        let (own_reader, _) = fixture.hold_limited(NO_LIMIT).await;
        let behind = fixture.add_waiter(TTL).await;
        fixture.release(&own_reader).await;
        expect_queued(fixture.poll(&behind).await);
        fixture.raw.delete(&read, None).await.unwrap();
        fixture.poll_until_granted(&behind).await;
        fixture.release(&behind).await;
        let written = fixture.create_foreign_node(writer).await;
        let waiting = fixture.queue_limited(NO_LIMIT).await;
        fixture.raw.delete(&written, None).await.unwrap();
        fixture.poll_until_granted(&waiting).await;
    }
}
