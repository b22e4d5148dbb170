//! Tests that mutation testing had shown to be missing. They check the start times of sessions and
//! writes, and a session that is replaced unnoticed.

use super::proxy::{Fate, Frame, Op};
use super::*;
use crate::options::LockOptions;
use crate::protocol::timing;
use crate::runtime::clock;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_session_counts_from_before_it_was_asked_for() {
    let proxy = Proxy::start(server()).await;
    proxy.once(Frame::Answer(Op::Connect), Fate::Hold);
    let url = proxy.url("");
    let connecting = tokio::spawn(async move { connect(&url).await });
    proxy.holds().await;
    let asked = clock::Instant::now();
    tokio::time::sleep(ms(100)).await;
    proxy.open();
    let zookeeper = expect_soon("a session", connecting).await.unwrap();
    let session = zookeeper.shared.sessions.take(LockOptions::default().ttl);
    let keeper = session.keeper().await.unwrap();
    assert!(keeper.session.opened() <= asked);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_an_answered_write_counts_from_when_it_was_sent() {
    let scene = Scene::new().await;
    let (waiter, _) = scene.hold(TTL).await;
    let keeper = scene.keeper(&waiter);
    // This is far later than the session's own beats, so they don't interfere.
    let first = clock::Instant::now().plus(ms(100_000));
    keeper.written(first);
    keeper.written(first.plus(TTL));
    assert_eq!(keeper.deadline(), timing::deadline(first, TTL));
}

/// Some imitations of ZooKeeper answer a reconnect with another session, and the client crate
/// doesn't report it. Only the missing nodes reveal it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_session_without_our_nodes_after_a_reconnect_is_given_up() {
    let scene = Scene::new().await;
    let (waiter, _) = scene.hold(TTL).await;
    let keeper = scene.keeper(&waiter);
    scene.proxy.rule(|frame| match frame {
        Frame::Request(Op::Connect) => Fate::Cut,
        _ => Fate::Pass,
    });
    scene.proxy.cut();
    wait_until("the end of the line", || async { !keeper.is_connected() }).await;
    scene.delete_node_of(&waiter).await;
    scene.proxy.pass();
    expect_soon("the end of the session", keeper.over()).await;
    wait_until("the end of the place", || async {
        scene.again(&waiter).await == AcquireReply::Gone
    })
    .await;
    assert!(scene.nodes().await.is_empty());
}

/// The same can happen to a create between two connections. Its node belongs to the other session,
/// and would disappear with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_created_node_of_another_session_is_no_grant() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    let keeper = scene.keeper(&first);
    scene.release(&first).await;
    scene.proxy.once(Frame::Answer(Op::Create), Fate::Disown);
    assert_eq!(scene.intro(&waiter(TTL)).await, AcquireReply::Gone);
    expect_soon("the end of the session", keeper.over()).await;
}
