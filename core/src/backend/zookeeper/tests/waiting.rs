//! Tests for queued waiters: the nodes that they watch, and the deletion of these nodes.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_waiter_behind_a_holder_that_was_alone_sends_one_request() {
    let fixture = Fixture::new().await;
    let other = fixture.other_client().await;
    let holder = waiter(TTL);
    expect_granted(other.acquire_one(&holder, AcquireMode::Enqueue).await.unwrap());
    let waiting = fixture.add_waiter(TTL).await;
    fixture.wait_for_watches(3).await;
    other.release(Release::new(&holder, None, false)).await.unwrap();
    fixture.poll_until_granted(&waiting).await;
    assert_eq!(fixture.proxy.take_requests(), [Op::List]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_waiter_whose_node_was_deleted_with_its_predecessor_holds_nothing() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let waiting = fixture.add_waiter(TTL).await;
    wait_until("the watch", || async {
        fixture.proxy.take_frames().contains(&Frame::Reply(Op::Exists))
    })
    .await;
    let mut all = fixture.raw.new_multi_writer();
    for node in fixture.nodes().await {
        all.add_delete(&format!("{}/{node}", fixture.directory()), None).unwrap();
    }
    all.commit().await.unwrap();
    let end = expect_soon("the end of the queue entry", async {
        loop {
            match fixture.poll(&waiting).await {
                AcquireReply::Queued(_) => tokio::time::sleep(ms(2)).await,
                reply => break reply,
            }
        }
    });
    assert_eq!(end.await, AcquireReply::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_waiter_whose_predecessor_withdraws_waits_for_the_holder() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let between = fixture.add_waiter(TTL).await;
    let last = fixture.add_waiter(TTL).await;
    fixture.wait_for_watches(6).await;
    fixture.release(&between).await;
    // Now the last waiter watches the holder.
    fixture.wait_for_watches(3).await;
    expect_queued(fixture.poll(&last).await);
    fixture.release(&holder).await;
    fixture.poll_until_granted(&last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_predecessor_that_vanishes_between_list_and_watch_is_not_waited_for() {
    let fixture = Fixture::new().await;
    let theirs = fixture.create_foreign_node("lock-").await;
    fixture.proxy.once(Frame::Request(Op::Exists), Action::Hold);
    let waiting = fixture.add_waiter(TTL).await;
    fixture.proxy.wait_until_holding().await;
    fixture.raw.delete(&theirs, None).await.unwrap();
    fixture.proxy.resume();
    fixture.poll_until_granted(&waiting).await;
}

/// The client crate restores its watches by itself. Here, the event from the restored watch is lost
/// too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_after_a_reconnect_the_predecessor_is_watched_again() {
    let fixture = Fixture::new().await;
    let theirs = fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(TTL).await;
    wait_until("the watch", || async {
        fixture.proxy.take_frames().contains(&Frame::Reply(Op::Exists))
    })
    .await;
    fixture.proxy.set_rule(|frame| match frame {
        Frame::Reply(Op::Event) => Action::Discard,
        _ => Action::Pass,
    });
    fixture.raw.delete(&theirs, None).await.unwrap();
    wait_until("the lost event", || async {
        fixture.proxy.take_frames().contains(&Frame::Reply(Op::Event))
    })
    .await;
    expect_queued(fixture.poll(&waiting).await);
    fixture.proxy.close_connections();
    fixture.poll_until_granted(&waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_waiter_keeps_waiting_for_the_holder_after_a_reconnect() {
    let fixture = Fixture::new().await;
    let theirs = fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(TTL).await;
    for _ in 0..5 {
        fixture.proxy.take_frames();
        fixture.proxy.close_connections();
        wait_until("the new watch", || async {
            fixture.proxy.take_frames().contains(&Frame::Reply(Op::Exists))
        })
        .await;
        expect_queued(fixture.poll(&waiting).await);
    }
    fixture.raw.delete(&theirs, None).await.unwrap();
    fixture.poll_until_granted(&waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g5_a_waiter_whose_node_was_deleted_starts_again() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let between = fixture.add_waiter(TTL).await;
    let waiting = fixture.add_waiter(TTL).await;
    fixture.delete_node_of(&waiting).await;
    fixture.release(&between).await;
    wait_until("the end of the queue entry", || async {
        fixture.poll(&waiting).await == AcquireReply::Gone
    })
    .await;
    assert!(fixture.node_of(&waiting).await.is_none());
    fixture.release(&holder).await;
}
