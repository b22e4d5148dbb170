//! Tests for the handover without a listing, also with lost, late and repeated messages.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::protocol::messages::{NO_LIMIT, ReleaseReply};

/// Gives the lock to a waiter of `backend` that had to queue, so that its release has a marker.
async fn hold_after_a_wait(fixture: &Fixture, backend: &ZooKeeper) -> (Arc<LockRequest>, Token) {
    let (first, holder) = (fixture.create_foreign_node("lock-").await, waiter(TTL));
    expect_queued(backend.acquire_one(&holder, AcquireMode::Enqueue).await.unwrap());
    fixture.raw.delete(&first, None).await.unwrap();
    let token = expect_granted(end_of_wait(backend, &holder).await);
    (holder, token)
}

async fn end_of_wait(backend: &ZooKeeper, waiter: &Arc<LockRequest>) -> AcquireReply {
    let end = async {
        loop {
            match backend.acquire_one(waiter, AcquireMode::Poll).await.unwrap() {
                AcquireReply::Queued(_) => tokio::time::sleep(ms(2)).await,
                reply => break reply,
            }
        }
    };
    expect_soon("the end of the wait", end).await
}

impl Fixture {
    /// Adds a waiter, and waits until it watches its giver, the marker and its own node.
    async fn add_watching_waiter(&self, limit: u32) -> Arc<LockRequest> {
        self.proxy.take_frames();
        let waiter = waiter_with_limit(limit, TTL);
        expect_queued(self.enqueue(&waiter).await);
        self.wait_for_watches(3).await;
        waiter
    }

    async fn path_of(&self, waiter: &LockRequest) -> String {
        format!("{}/{}", self.directory(), self.node_of(waiter).await.unwrap())
    }

    /// Returns the requests other than transactions, which may be heartbeats.
    fn take_requests_but_transactions(&self) -> Vec<Op> {
        self.proxy.take_requests().into_iter().filter(|op| *op != Op::Multi).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_each_waiter_of_a_queue_enters_without_a_request() {
    for layout in ["curator", "kazoo", "curator-rw", "kazoo-rw"] {
        let fixture = Fixture::with_layout(layout).await;
        let other = fixture.other_client().await;
        let (holder, mut token) = hold_after_a_wait(&fixture, &other).await;
        let mut queue = Vec::new();
        for limit in [1, 1, NO_LIMIT, NO_LIMIT] {
            queue.push(fixture.add_watching_waiter(limit).await);
        }
        other.release(Release::new(&holder, None, false)).await.unwrap();
        for (index, waiter) in queue.iter().enumerate() {
            let previous = std::mem::replace(&mut token, fixture.poll_until_granted(waiter).await);
            assert!(previous < token);
            if index < 2 {
                expect_queued(fixture.poll(&queue[index + 1]).await);
            }
            match index {
                0 => assert_eq!(fixture.release(waiter).await, ReleaseReply::Released),
                1 => {
                    let batch = fixture.zookeeper.release_batch(vec![(waiter.clone(), token)]);
                    assert!(batch.await.unwrap());
                }
                _ => {}
            }
        }
        // On a busy machine, a lease gets so old that its holder watches its node.
        let requests = fixture.take_requests_but_transactions();
        assert!(!requests.iter().any(|op| matches!(op, Op::List | Op::Delete)), "{requests:?}");
        assert_eq!(fixture.nodes().await.len(), 2);
    }
}

/// The waiter gets the holder's event, but its own is late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_transaction_that_deletes_the_holder_and_the_waiter_grants_nothing() {
    for order in [[0, 1], [1, 0]] {
        let fixture = Fixture::new().await;
        let other = fixture.other_client().await;
        let (holder, _) = hold_after_a_wait(&fixture, &other).await;
        let waiting = fixture.add_watching_waiter(1).await;
        let paths = [fixture.path_of(&holder).await, fixture.path_of(&waiting).await];
        let mut events = 0;
        fixture.proxy.set_rule(move |frame| {
            let is_event = frame == Frame::Reply(Op::Event);
            events += u32::from(is_event);
            if is_event && events == 2 { Action::Hold } else { Action::Pass }
        });
        let mut both = fixture.raw.new_multi_writer();
        order.iter().for_each(|&at| both.add_delete(&paths[at], None).unwrap());
        both.commit().await.unwrap();
        fixture.proxy.wait_until_holding().await;
        if order[0] == 0 {
            let has_listed = || async { fixture.proxy.take_requests().contains(&Op::List) };
            wait_until("the listing", has_listed).await;
        }
        expect_queued(fixture.poll(&waiting).await);
        fixture.proxy.resume();
        assert_eq!(end_of_wait(&fixture.zookeeper, &waiting).await, AcquireReply::Gone);
    }
}

/// Tries each fault at each event of a release, with and without an earlier deletion of the waiter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_after_a_late_or_lost_event_a_waiter_enters_exactly_if_it_has_a_node() {
    for (is_deleted, event_count) in [(false, 2), (true, 3)] {
        for (nth, action) in (1..=event_count).flat_map(|n| [(n, Action::Hold), (n, Action::Close)])
        {
            let fixture = Fixture::new().await;
            let other = fixture.other_client().await;
            let (holder, _) = hold_after_a_wait(&fixture, &other).await;
            let waiting = fixture.add_watching_waiter(1).await;
            let mut events = 0;
            fixture.proxy.set_rule(move |frame| {
                let is_event = frame == Frame::Reply(Op::Event);
                events += u32::from(is_event);
                if is_event && events == nth { action } else { Action::Pass }
            });
            if is_deleted {
                fixture.delete_node_of(&waiting).await;
            }
            other.release(Release::new(&holder, None, false)).await.unwrap();
            if action == Action::Hold {
                fixture.proxy.wait_until_holding().await;
                fixture.proxy.resume();
            }
            let reply = end_of_wait(&fixture.zookeeper, &waiting).await;
            assert_eq!(reply == AcquireReply::Gone, is_deleted, "{action:?} {nth}: {reply:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_waiter_that_is_deleted_before_its_watches_takes_no_handover() {
    let fixture = Fixture::new().await;
    let other = fixture.other_client().await;
    let (holder, _) = hold_after_a_wait(&fixture, &other).await;
    fixture.proxy.once(Frame::Request(Op::Exists), Action::Hold);
    let waiting = fixture.add_waiter(TTL).await;
    fixture.proxy.wait_until_holding().await;
    fixture.delete_node_of(&waiting).await;
    fixture.proxy.resume();
    fixture.wait_for_watches(3).await;
    other.release(Release::new(&holder, None, false)).await.unwrap();
    assert_eq!(end_of_wait(&fixture.zookeeper, &waiting).await, AcquireReply::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_repeated_release_hands_the_lock_over_once() {
    for lost in [Frame::Request(Op::Multi), Frame::Reply(Op::Multi)] {
        let fixture = Fixture::new().await;
        let other = fixture.other_client().await;
        let (holder, _) = hold_after_a_wait(&fixture, &fixture.zookeeper).await;
        let [next, last] = [waiter(TTL), waiter(TTL)];
        for waiter in [&next, &last] {
            expect_queued(other.acquire_one(waiter, AcquireMode::Enqueue).await.unwrap());
        }
        fixture.proxy.once(lost, Action::Close);
        assert_eq!(fixture.release(&holder).await, ReleaseReply::Released);
        expect_granted(end_of_wait(&other, &next).await);
        assert_eq!(fixture.nodes().await.len(), 2);
        expect_queued(other.acquire_one(&last, AcquireMode::Poll).await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_a_release_with_a_marker_reports_a_loss_and_needs_no_permission_to_create() {
    for expected in [ReleaseReply::Released, ReleaseReply::Lost] {
        let fixture = Fixture::new().await;
        let (holder, _) = hold_after_a_wait(&fixture, &fixture.zookeeper).await;
        let waiting = fixture.add_waiter(TTL).await;
        if expected == ReleaseReply::Lost {
            fixture.delete_node_of(&holder).await;
        } else {
            let permissions = zk::Permission::READ | zk::Permission::DELETE;
            let acl = zk::Acl::new(permissions, zk::AuthId::anyone());
            fixture.raw.set_acl(&fixture.directory(), &[acl], None).await.unwrap();
        }
        assert_eq!(fixture.release(&holder).await, expected);
        fixture.poll_until_granted(&waiting).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g8_a_repeated_batch_reports_a_loss_although_it_fails_at_a_marker() {
    wait_until("a round in which the batch finds the loss", || async {
        let fixture = Fixture::new().await;
        let unmarked = waiter_for("other");
        let first = (unmarked.clone(), expect_granted(fixture.enqueue(&unmarked).await));
        let (marked, token) = hold_after_a_wait(&fixture, &fixture.zookeeper).await;
        let node = fixture.zookeeper.inner.nodes.lock()[&marked.owner].clone();
        fixture.delete_node_of(&marked).await;
        fixture.raw.delete(&fixture.directory(), None).await.unwrap();
        fixture.proxy.once(Frame::Reply(Op::Multi), Action::Close);
        let batch = fixture.zookeeper.release_batch(vec![first, (marked.clone(), token)]);
        let is_released = batch.await.unwrap();
        // On a busy machine, the lease's watch can report the loss first. The batch then lacks the node.
        if node.is_deleted_externally() {
            return false;
        }
        assert!(!is_released);
        assert_eq!(fixture.release(&marked).await, ReleaseReply::Lost);
        assert_eq!(fixture.release(&unmarked).await, ReleaseReply::Released);
        true
    })
    .await;
}
