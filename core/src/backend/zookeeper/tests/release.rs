//! Tests for releases, with lost replies and deleted nodes.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::protocol::messages::ReleaseReply;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_release_that_did_not_arrive_is_sent_again() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    fixture.proxy.once(Frame::Request(Op::Delete), Action::Close);
    assert_eq!(fixture.release(&waiter).await, ReleaseReply::Released);
    assert!(fixture.nodes().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g8_a_release_whose_reply_was_lost_replies_released() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    fixture.proxy.once(Frame::Reply(Op::Delete), Action::Close);
    assert_eq!(fixture.release(&waiter).await, ReleaseReply::Released);
    assert!(fixture.nodes().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g8_a_release_of_a_deleted_node_replies_lost() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    fixture.delete_node_of(&waiter).await;
    assert_eq!(fixture.release(&waiter).await, ReleaseReply::Lost);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_release_completes_even_if_its_future_is_dropped() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    fixture.proxy.once(Frame::Request(Op::Delete), Action::Close);
    drop(fixture.zookeeper.release(Release::new(&waiter, None, false)));
    wait_until("the release", || async { fixture.nodes().await.is_empty() }).await;
}
