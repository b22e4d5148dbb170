//! Tests for the start times of sessions and writes, and for a session that is replaced unnoticed.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::options::LockOptions;
use crate::protocol::timing;
use crate::runtime::clock;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_a_session_counts_from_when_it_was_requested() {
    let proxy = start_proxy();
    proxy.once(Frame::Reply(Op::Connect), Action::Hold);
    let url = proxy.url("");
    let connecting = tokio::spawn(async move { connect(&url).await });
    proxy.wait_until_holding().await;
    let asked = clock::Instant::now();
    tokio::time::sleep(ms(100)).await;
    proxy.resume();
    let zookeeper = expect_soon("a session", connecting).await.unwrap();
    let session = zookeeper.inner.sessions.get(LockOptions::default().ttl);
    let heartbeat = session.heartbeat().await.unwrap();
    assert!(heartbeat.session.requested_at() <= asked);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_an_acknowledged_write_counts_from_when_it_was_sent() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    let heartbeat = fixture.heartbeat(&waiter);
    // This is far later than the session's own heartbeats, so they don't interfere.
    let first = clock::Instant::now().plus(ms(100_000));
    heartbeat.record_write(first);
    heartbeat.record_write(first.plus(TTL));
    assert_eq!(heartbeat.deadline(), timing::deadline(first, TTL));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_node_that_was_deleted_during_an_outage_is_gone_after_the_reconnect() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(TTL).await;
    let heartbeat = fixture.heartbeat(&waiter);
    fixture.proxy.set_rule(|frame| match frame {
        Frame::Request(Op::Connect) => Action::Close,
        _ => Action::Pass,
    });
    fixture.proxy.close_connections();
    wait_until("the disconnect", || async { !heartbeat.is_connected() }).await;
    fixture.delete_node_of(&waiter).await;
    fixture.proxy.clear_rule();
    wait_until("the end of the queue entry", || async {
        fixture.poll(&waiter).await == AcquireReply::Gone
    })
    .await;
    assert!(fixture.nodes().await.is_empty());
}

/// A node that belongs to another session would disappear with that session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_created_node_of_another_session_is_no_grant() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    let heartbeat = fixture.heartbeat(&first);
    fixture.release(&first).await;
    fixture.proxy.once(Frame::Reply(Op::Create), Action::ChangeOwner);
    assert_eq!(fixture.enqueue(&waiter(TTL)).await, AcquireReply::Gone);
    expect_soon("the end of the session", heartbeat.wait_until_stopped()).await;
}
