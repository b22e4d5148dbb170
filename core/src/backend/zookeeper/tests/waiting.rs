//! Tests for waiting waiters: the nodes that they watch, and the end of these nodes.

use super::proxy::{Fate, Frame, Op};
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_waiter_whose_predecessor_is_gone_sends_one_request() {
    let scene = Scene::new().await;
    let other = scene.other().await;
    let holder = waiter(TTL);
    granted(other.acquire(&holder, AcquireMode::Enqueue).await.unwrap());
    let waiting = scene.queue(TTL).await;
    wait_until("the watch", || async { scene.proxy.log().contains(&Frame::Answer(Op::Exists)) })
        .await;
    scene.proxy.log();
    other.release(&holder, None, false).await.unwrap();
    scene.turn(&waiting).await;
    assert_eq!(scene.proxy.requests(), [Op::List]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_waiter_whose_node_was_deleted_with_its_predecessor_holds_nothing() {
    let scene = Scene::new().await;
    scene.hold(TTL).await;
    let waiting = scene.queue(TTL).await;
    wait_until("the watch", || async { scene.proxy.log().contains(&Frame::Answer(Op::Exists)) })
        .await;
    let mut all = scene.raw.new_multi_writer();
    for node in scene.nodes().await {
        all.add_delete(&format!("{}/{node}", scene.directory()), None).unwrap();
    }
    all.commit().await.unwrap();
    let end = expect_soon("the end of the place", async {
        loop {
            match scene.again(&waiting).await {
                AcquireReply::Queued(_) => tokio::time::sleep(ms(2)).await,
                look => break look,
            }
        }
    });
    assert_eq!(end.await, AcquireReply::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_waiter_whose_predecessor_gives_up_waits_for_the_holder() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    let between = scene.queue(TTL).await;
    let last = scene.queue(TTL).await;
    let watches = async |count| {
        let mut answers = 0;
        wait_until("the watches", || {
            let log = scene.proxy.log();
            answers += log.iter().filter(|frame| **frame == Frame::Answer(Op::Exists)).count();
            std::future::ready(answers == count)
        })
        .await;
    };
    watches(2).await;
    scene.release(&between).await;
    // Now the last waiter watches the holder.
    watches(1).await;
    queued(scene.again(&last).await);
    scene.release(&holder).await;
    scene.turn(&last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_predecessor_that_goes_between_list_and_watch_is_not_waited_for() {
    let scene = Scene::new().await;
    let theirs = scene.foreign("lock-").await;
    scene.proxy.once(Frame::Request(Op::Exists), Fate::Hold);
    let waiting = scene.queue(TTL).await;
    scene.proxy.holds().await;
    scene.raw.delete(&theirs, None).await.unwrap();
    scene.proxy.open();
    scene.turn(&waiting).await;
}

/// The client crate restores its watches by itself. Here, the event from the restored watch is lost
/// too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_after_a_reconnect_the_predecessor_is_asked_for_anew() {
    let scene = Scene::new().await;
    let theirs = scene.foreign("lock-").await;
    let waiting = scene.queue(TTL).await;
    wait_until("the watch", || async { scene.proxy.log().contains(&Frame::Answer(Op::Exists)) })
        .await;
    scene.proxy.rule(|frame| match frame {
        Frame::Answer(Op::Event) => Fate::Lose,
        _ => Fate::Pass,
    });
    scene.raw.delete(&theirs, None).await.unwrap();
    wait_until("the lost event", || async {
        scene.proxy.log().contains(&Frame::Answer(Op::Event))
    })
    .await;
    queued(scene.again(&waiting).await);
    scene.proxy.cut();
    scene.turn(&waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_reconnect_with_the_holder_still_there_goes_on_waiting() {
    let scene = Scene::new().await;
    let theirs = scene.foreign("lock-").await;
    let waiting = scene.queue(TTL).await;
    for _ in 0..5 {
        scene.proxy.log();
        scene.proxy.cut();
        wait_until("the new watch", || async {
            scene.proxy.log().contains(&Frame::Answer(Op::Exists))
        })
        .await;
        queued(scene.again(&waiting).await);
    }
    scene.raw.delete(&theirs, None).await.unwrap();
    scene.turn(&waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_a_waiter_whose_node_was_deleted_starts_again() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    let between = scene.queue(TTL).await;
    let waiting = scene.queue(TTL).await;
    scene.delete_node_of(&waiting).await;
    scene.release(&between).await;
    wait_until("the end of the place", || async {
        scene.again(&waiting).await == AcquireReply::Gone
    })
    .await;
    assert!(scene.node(&waiting).await.is_none());
    scene.release(&holder).await;
}
