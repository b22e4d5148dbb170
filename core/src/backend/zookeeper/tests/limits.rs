//! Tests for several leases of one name: readers, writers and semaphores.

use super::proxy::{Frame, Op};
use super::*;
use crate::LockState;
use crate::protocol::messages::NO_LIMIT;

impl Scene {
    /// Adds a waiting waiter with this limit.
    async fn queue_limited(&self, limit: u32) -> Arc<LockRequest> {
        let waiter = limited(limit, TTL);
        queued(self.intro(&waiter).await);
        waiter
    }

    async fn hold_limited(&self, limit: u32) -> (Arc<LockRequest>, Token) {
        let waiter = limited(limit, TTL);
        let token = granted(self.intro(&waiter).await);
        (waiter, token)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g5_readers_share_a_writer_excludes_them_and_a_later_reader_does_not_pass_it() {
    let scene = Scene::new().await;
    let [first, second] = [scene.hold_limited(NO_LIMIT).await, scene.hold_limited(NO_LIMIT).await];
    assert!(second.1 > first.1);
    let writer = scene.queue(TTL).await;
    let readers = [scene.queue_limited(NO_LIMIT).await, scene.queue_limited(NO_LIMIT).await];
    let attempt = scene.acquire(&limited(NO_LIMIT, TTL), AcquireMode::Try);
    assert_eq!(expect_soon("an answer", attempt).await.unwrap(), AcquireReply::Busy);
    // The readers can leave in any order.
    scene.release(&second.0).await;
    queued(scene.again(&writer).await);
    scene.release(&first.0).await;
    let written = scene.turn(&writer).await;
    assert!(written > second.1);
    queued(scene.again(&readers[0]).await);
    scene.release(&writer).await;
    for reader in &readers {
        assert!(scene.turn(reader).await > written);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_readers_behind_a_writer_that_gives_up_come_in() {
    let scene = Scene::new().await;
    scene.hold_limited(NO_LIMIT).await;
    let writer = scene.queue(TTL).await;
    let readers = [scene.queue_limited(NO_LIMIT).await, scene.queue_limited(NO_LIMIT).await];
    scene.release(&writer).await;
    for reader in &readers {
        scene.turn(reader).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_waiter_of_a_semaphore_comes_in_when_any_holder_leaves() {
    for leaving in 0..3 {
        let scene = Scene::new().await;
        let mut holders = Vec::new();
        for _ in 0..3 {
            holders.push(scene.hold_limited(3).await.0);
        }
        let waiting = [scene.queue_limited(3).await, scene.queue_limited(3).await];
        scene.release(&holders[leaving]).await;
        scene.turn(&waiting[0]).await;
        queued(scene.again(&waiting[1]).await);
        scene.release(&holders[(leaving + 1) % 3]).await;
        scene.turn(&waiting[1]).await;
    }
}

/// Nodes that are still in the way stay watched, so the client asks for each only once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_semaphore_watches_each_node_once() {
    let scene = Scene::new().await;
    let other = scene.other().await;
    let mut before = Vec::new();
    for _ in 0..6 {
        let waiter = limited(3, TTL);
        expect_soon("an answer", other.acquire(&waiter, AcquireMode::Enqueue)).await.unwrap();
        before.push(waiter);
    }
    let last = scene.queue_limited(3).await;
    let mut watched = 0;
    for (leaving, expected) in [(5, 3), (4, 4), (3, 5)] {
        wait_until("the watches", || {
            let log = scene.proxy.log();
            watched += log.iter().filter(|frame| **frame == Frame::Answer(Op::Exists)).count();
            std::future::ready(watched == expected)
        })
        .await;
        expect_soon("a release", other.release(&before[leaving], None, false)).await.unwrap();
    }
    expect_soon("a release", other.release(&before[0], None, false)).await.unwrap();
    scene.turn(&last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g6_inspect_shows_all_holders_and_a_forced_release_ends_them() {
    let scene = Scene::new().await;
    let name = Name::new("n").unwrap();
    let holders = [scene.hold_limited(NO_LIMIT).await, scene.hold_limited(5).await];
    let waiting = [scene.queue(TTL).await, scene.queue_limited(NO_LIMIT).await];
    let info = expect_soon("an answer", scene.zookeeper.inspect(&name)).await.unwrap();
    assert_eq!((info.state, info.token), (LockState::Held, Some(holders[0].1)));
    let shown: Vec<_> =
        info.holders.iter().map(|h| (h.owner.clone(), h.token.unwrap(), h.limit)).collect();
    let expected = [(&holders[0], None), (&holders[1], Some(5))];
    let expected =
        expected.map(|((holder, token), limit)| (holder.owner.to_string(), *token, limit));
    assert_eq!(shown, expected);
    assert_eq!(info.queue.len(), 2);
    assert!(expect_soon("an answer", scene.zookeeper.force_release(&name)).await.unwrap());
    scene.turn(&waiting[0]).await;
    queued(scene.again(&waiting[1]).await);
    for (holder, _) in &holders {
        wait_until("the end of the lease", || async {
            scene.again(holder).await == AcquireReply::Gone
        })
        .await;
    }
}

/// The node names are those of the read/write locks in Curator and kazoo.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_readers_of_other_libraries_share_and_their_writers_exclude() {
    for (layout, reader, writer) in [
        ("curator-rw", "_c_d7cf2f08-6b7e-4c35-8a0e-2a3f5b1d9c11-__READ__", "_c_x-__WRIT__"),
        ("kazoo-rw", "0123456789abcdef0123456789abcdef__rlock__", "0123__lock__"),
    ] {
        let scene = Scene::with_layout(layout).await;
        let read = scene.foreign(reader).await;
        let (beside, _) = scene.hold_limited(NO_LIMIT).await;
        let behind = scene.queue(TTL).await;
        scene.release(&beside).await;
        queued(scene.again(&behind).await);
        scene.raw.delete(&read, None).await.unwrap();
        scene.turn(&behind).await;
        scene.release(&behind).await;
        let written = scene.foreign(writer).await;
        let waiting = scene.queue_limited(NO_LIMIT).await;
        scene.raw.delete(&written, None).await.unwrap();
        scene.turn(&waiting).await;
    }
}
