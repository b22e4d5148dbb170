//! Tests for a create without a reply. The client finds the node or creates it again, and never
//! uses the node of another session.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::leases::held_lease::HeldLease;
use crate::options::LockOptions;
use crate::protocol::lease::LeaseMachine;
use crate::protocol::messages::ReleaseReply;
use crate::protocol::waiter::Grant;
use crate::runtime::clock;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_node_whose_create_got_no_reply_is_found_again() {
    for layout in ["curator", "kazoo", "plain"] {
        let fixture = Fixture::with_layout(layout).await;
        let (first, _) = fixture.hold(TTL).await;
        fixture.release(&first).await;
        fixture.proxy.once(Frame::Reply(Op::Create), Action::Close);
        let (waiter, token) = fixture.hold(TTL).await;
        let [node] = fixture.nodes().await.try_into().unwrap();
        let path = format!("{}/{node}", fixture.directory());
        assert_eq!(
            token.get(),
            fixture.raw.check_stat(&path).await.unwrap().unwrap().czxid as u64 * 16
        );
        assert_eq!(fixture.release(&waiter).await, ReleaseReply::Released);
        assert!(fixture.nodes().await.is_empty(), "{layout}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_create_that_never_arrived_is_sent_again() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    fixture.proxy.once(Frame::Request(Op::Create), Action::Close);
    fixture.hold(TTL).await;
    assert_eq!(fixture.nodes().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_cancelled_create_whose_reply_is_lost_leaves_no_node() {
    for layout in ["curator", "plain"] {
        let fixture = Fixture::with_layout(layout).await;
        let (first, _) = fixture.hold(TTL).await;
        fixture.release(&first).await;
        fixture.proxy.once(Frame::Reply(Op::Create), Action::Hold);
        let waiter = waiter(TTL);
        drop(fixture.acquire(&waiter, AcquireMode::Enqueue));
        fixture.proxy.wait_until_holding().await;
        let release = fixture.zookeeper.release(Release::new(&waiter, None, true));
        fixture.proxy.close_connections();
        expect_soon("the withdrawal", release).await.unwrap();
        assert!(fixture.nodes().await.is_empty(), "{layout}");
    }
}

/// The server of the new connection may lag behind the one that created the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_lost_create_is_searched_for_after_the_server_has_caught_up() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    fixture.proxy.once(Frame::Reply(Op::Create), Action::Close);
    fixture.proxy.take_frames();
    fixture.hold(TTL).await;
    let requests = fixture.proxy.take_requests();
    let sync = requests.iter().position(|op| *op == Op::Sync).expect("a sync");
    let connect = requests.iter().position(|op| *op == Op::Connect).expect("a new connection");
    let list = requests.iter().rposition(|op| *op == Op::List).expect("a list");
    assert!(connect < sync && sync < list, "{requests:?}");
    assert_eq!(requests.iter().filter(|op| **op == Op::Create).count(), 1, "{requests:?}");
}

/// A node with this owner id in another session would disappear with that session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_node_of_another_session_is_never_used() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    let waiter = waiter(TTL);
    fixture.create_foreign_node(&format!("_c_{}-lock-", waiter.owner)).await;
    fixture.proxy.once(Frame::Request(Op::Create), Action::Close);
    assert_eq!(fixture.enqueue(&waiter).await, AcquireReply::Gone);
    assert_eq!(fixture.nodes().await.len(), 1, "theirs was deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_an_owner_id_is_not_carried_over_to_another_session() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let ttl = ms(20_000);
    let waiting = fixture.add_waiter(ttl).await;
    let session = fixture.heartbeat(&waiting).session.id();
    end_session(&fixture, &waiting).await;
    wait_until("the end of the queue entry", || async {
        fixture.poll(&waiting).await == AcquireReply::Gone
    })
    .await;
    assert_eq!(fixture.poll(&waiting).await, AcquireReply::Gone);
    assert_eq!(fixture.node_of(&waiting).await, None);
    // The next waiter gets a new session.
    let next = fixture.add_waiter(ttl).await;
    assert_ne!(fixture.heartbeat(&next).session.id(), session);
    fixture.release(&holder).await;
    fixture.poll_until_granted(&next).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_a_session_that_was_ended_from_outside_loses_its_leases() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    end_session(&fixture, &holder).await;
    wait_until("the end of the lease", || async {
        fixture.poll(&holder).await == AcquireReply::Gone
    })
    .await;
    let (_, token) = fixture.hold(TTL).await;
    assert!(token.get() > 0);
}

/// The deadline and the next renewal are far away, so only the end of the session can end the
/// lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_the_end_of_a_session_is_reported_to_its_holders_at_once() {
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    let now = clock::Instant::now();
    let deadline = now.plus(10 * TTL);
    let grant = Grant { token, sent: now, deadline };
    let lease =
        LeaseMachine::new(waiter.clone(), grant, LockOptions::new().limits(), TTL, true, now);
    let held = Arc::new(HeldLease::new(lease, Arc::default()));
    fixture.registry.add_lease(&held, now);
    end_session(&fixture, &waiter).await;
    wait_until("the loss of the lease", || std::future::ready(!held.is_held())).await;
}

/// Ends the session like any program that knows its password: connects to it and closes it.
async fn end_session(fixture: &Fixture, waiter: &LockRequest) {
    let info = fixture.heartbeat(waiter).session.info();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn an_inspection_whose_reply_is_lost_is_repeated() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    fixture.proxy.once(Frame::Reply(Op::List), Action::Close);
    let info = expect_soon("the inspection", fixture.zookeeper.inspect(&holder.name)).await;
    assert_eq!(info.unwrap().holders.len(), 1);
}

/// Answers the next request of this kind with the error `Throttled`, and leaves it without effect.
fn throttle_once(fixture: &Fixture, op: Op) {
    let mut next = Some(Frame::Request(op));
    fixture.proxy.edit(move |frame, body| match next.take_if(|next| *next == frame) {
        Some(Frame::Request(_)) => {
            // The path now names no node.
            let path_start = if op == Op::Multi { 21 } else { 12 };
            body[path_start + 1] = b'~';
            next = Some(Frame::Reply(op));
        }
        Some(Frame::Reply(_)) => body[12..16].copy_from_slice(&(-127_i32).to_be_bytes()),
        None => {}
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_throttled_request_leaves_no_node_and_costs_no_place_in_the_queue() {
    for layout in ["curator", "plain"] {
        for op in [Op::Delete, Op::List, Op::Exists] {
            let fixture = Fixture::with_layout(layout).await;
            let (holder, _) = fixture.hold(TTL).await;
            let waiting = fixture.add_waiter(TTL).await;
            throttle_once(&fixture, op);
            let last = if op == Op::List { None } else { Some(fixture.add_waiter(TTL).await) };
            assert_eq!(fixture.release(&holder).await, ReleaseReply::Released, "{layout} {op:?}");
            for waiter in [waiting].into_iter().chain(last) {
                fixture.poll_until_granted(&waiter).await;
                fixture.release(&waiter).await;
            }
            assert!(fixture.nodes().await.is_empty(), "{layout} {op:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_a_throttled_read_or_write_does_not_fail_the_check_of_a_plain_node() {
    let fixture = Fixture::with_layout("plain").await;
    let (holder, _) = fixture.hold(TTL).await;
    let node = fixture.zookeeper.inner.nodes.lock()[&holder.owner].clone();
    for op in [Op::Exists, Op::Multi] {
        throttle_once(&fixture, op);
        assert_eq!(fixture.heartbeat(&holder).check_held_node(&node).await, Ok(()), "{op:?}");
        assert!(node.is_granted(), "{op:?}");
    }
}
