//! Tests for a create without an answer. The client finds the node or creates it again, and never
//! uses the node of another session.

use super::proxy::{Fate, Frame, Op};
use super::*;
use crate::leases::held_lease::HeldLease;
use crate::leases::registry::RenewPolicy;
use crate::options::LockOptions;
use crate::protocol::messages::ReleaseReply;
use crate::protocol::waiter::Grant;
use crate::runtime::clock;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_node_whose_create_got_no_reply_is_found_again() {
    for layout in ["curator", "kazoo", "plain"] {
        let scene = Scene::with_layout(layout).await;
        let (first, _) = scene.hold(TTL).await;
        scene.release(&first).await;
        scene.proxy.once(Frame::Answer(Op::Create), Fate::Cut);
        let (waiter, token) = scene.hold(TTL).await;
        let [node] = scene.nodes().await.try_into().unwrap();
        let path = format!("{}/{node}", scene.directory());
        assert_eq!(token.get(), scene.raw.check_stat(&path).await.unwrap().unwrap().czxid as u64);
        assert_eq!(scene.release(&waiter).await, ReleaseReply::Released);
        assert!(scene.nodes().await.is_empty(), "{layout}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_create_that_never_arrived_is_sent_again() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    scene.release(&first).await;
    scene.proxy.once(Frame::Request(Op::Create), Fate::Cut);
    scene.hold(TTL).await;
    assert_eq!(scene.nodes().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_cancelled_create_whose_reply_is_lost_leaves_no_node() {
    for layout in ["curator", "plain"] {
        let scene = Scene::with_layout(layout).await;
        let (first, _) = scene.hold(TTL).await;
        scene.release(&first).await;
        scene.proxy.once(Frame::Answer(Op::Create), Fate::Hold);
        let waiter = waiter(TTL);
        drop(scene.acquire(&waiter, AcquireMode::Enqueue));
        scene.proxy.holds().await;
        let release = scene.zookeeper.release(&waiter, None, true);
        scene.proxy.cut();
        expect_soon("the withdrawal", release).await.unwrap();
        assert!(scene.nodes().await.is_empty(), "{layout}");
    }
}

/// The server of the new connection may lag behind the one that created the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_lost_create_is_looked_for_after_the_server_has_caught_up() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    scene.release(&first).await;
    scene.proxy.once(Frame::Answer(Op::Create), Fate::Cut);
    scene.proxy.log();
    scene.hold(TTL).await;
    let requests = scene.proxy.requests();
    let sync = requests.iter().position(|op| *op == Op::Sync).expect("a sync");
    let connect = requests.iter().position(|op| *op == Op::Connect).expect("a new connection");
    let list = requests.iter().rposition(|op| *op == Op::List).expect("a list");
    assert!(connect < sync && sync < list, "{requests:?}");
    assert_eq!(requests.iter().filter(|op| **op == Op::Create).count(), 1, "{requests:?}");
}

/// A node with this owner id in another session would disappear with that session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_node_of_another_session_is_never_ours() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    scene.release(&first).await;
    let waiter = waiter(TTL);
    scene.foreign(&format!("_c_{}-lock-", waiter.owner)).await;
    scene.proxy.once(Frame::Request(Op::Create), Fate::Cut);
    assert_eq!(scene.intro(&waiter).await, AcquireReply::Gone);
    assert_eq!(scene.nodes().await.len(), 1, "theirs was deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_an_owner_id_is_not_carried_over_to_another_session() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    let ttl = ms(20_000);
    let waiting = scene.queue(ttl).await;
    let session = scene.keeper(&waiting).session.id();
    end_session(&scene, &waiting).await;
    wait_until("the end of the place", || async {
        scene.again(&waiting).await == AcquireReply::Gone
    })
    .await;
    assert_eq!(scene.again(&waiting).await, AcquireReply::Gone);
    assert_eq!(scene.node(&waiting).await, None);
    // The next waiter gets a new session.
    let next = scene.queue(ttl).await;
    assert_ne!(scene.keeper(&next).session.id(), session);
    scene.release(&holder).await;
    scene.turn(&next).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_session_that_was_ended_from_outside_loses_its_leases() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    end_session(&scene, &holder).await;
    wait_until("the end of the lease", || async {
        scene.again(&holder).await == AcquireReply::Gone
    })
    .await;
    let (_, token) = scene.hold(TTL).await;
    assert!(token.get() > 0);
}

/// The deadline and the next renewal are far away, so only the end of the session can end the
/// lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_the_end_of_a_session_is_told_to_its_holders_at_once() {
    let scene = Scene::new().await;
    let (waiter, token) = scene.hold(TTL).await;
    let now = clock::Instant::now();
    let deadline = now.plus(10 * TTL);
    let grant = Grant { token, sent: now, deadline, handed_over: false };
    let held = Arc::new(HeldLease::new(
        waiter.clone(),
        grant,
        &LockOptions::new(),
        TTL,
        false,
        now,
        Arc::default(),
    ));
    scene.registry.add_lease(&held, RenewPolicy::Never, false);
    end_session(&scene, &waiter).await;
    wait_until("the loss of the lease", || std::future::ready(!held.is_held())).await;
}

/// Ends the session like any program that knows its password: connects to it and closes it.
async fn end_session(scene: &Scene, waiter: &LockRequest) {
    let info = scene.keeper(waiter).session.info();
    let client = expect_soon("a connection", async {
        loop {
            // The session's own client reconnects at once, and the server then drops this
            // connection.
            let connector = zk::Client::connector().with_session(info.clone());
            match connector.connect(&server()).await {
                Ok(client) => return client,
                Err(error) => assert_ne!(error, zk::Error::SessionExpired),
            }
        }
    })
    .await;
    let mut states = client.state_watcher();
    drop(client);
    expect_soon("the end of the session", async {
        while !states.changed().await.is_terminated() {}
    })
    .await;
}
