//! Tests for releasing and reading many locks in few requests.

use fencelock_testkit::zookeeper::{Action, Frame, Op};
use futures_util::future::join_all;

use super::super::session::MAX_OPTIONAL_REQUESTS;
use super::*;
use crate::protocol::messages::ReleaseReply::{Lost, Released};

type Leases = Vec<(Arc<LockRequest>, Token)>;

impl Fixture {
    /// Holds the fixture's lock and further ones, whose names begin with `prefix`.
    async fn hold_many(&self, prefix: &str, count: usize) -> Leases {
        let first = self.hold(TTL).await;
        let others = (1..count).map(async |number| {
            let name = Name::new(&format!("{prefix}{number}")).unwrap();
            let waiter = Arc::new(LockRequest { name, ..Arc::into_inner(waiter(TTL)).unwrap() });
            let token = expect_granted(self.enqueue(&waiter).await);
            (waiter, token)
        });
        let mut leases = join_all(others).await;
        leases.push(first);
        leases
    }

    async fn release_batch(&self, leases: &Leases) -> bool {
        expect_soon("a batch", self.zookeeper.release_batch(leases.clone())).await.unwrap()
    }

    async fn count_locks(&self) -> usize {
        expect_soon("a list", self.zookeeper.list()).await.unwrap().len()
    }

    /// Returns the requests, without those that heartbeats and the watches of long leases send.
    fn take_plain_requests(&self) -> Vec<Op> {
        let mut requests = self.proxy.take_requests();
        requests.retain(|op| !matches!(op, Op::Multi | Op::Exists | Op::RemoveWatches | Op::Ping));
        requests
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_many_locks_are_listed_and_released_in_few_requests() {
    let fixture = Fixture::new().await;
    let leases = fixture.hold_many("p", 500).await;
    fixture.proxy.take_frames();
    let listed = fixture.zookeeper.list().await.unwrap();
    assert_eq!(fixture.take_plain_requests(), [Op::Sync, Op::List, Op::MultiRead, Op::MultiRead]);
    for (waiter, token) in &leases {
        let info = listed.iter().find(|info| info.name == waiter.name.as_str()).unwrap();
        assert_eq!(info.token, Some(*token));
    }
    assert!(fixture.release_batch(&leases).await);
    assert_eq!(fixture.take_plain_requests(), []);
    assert_eq!(fixture.count_locks().await, 0);
    wait_until("no tracked nodes", || async { fixture.zookeeper.inner.nodes.lock().is_empty() })
        .await;
}

/// After a reconnect, all holders set their watches again, just when a heartbeat is urgent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_only_a_few_watches_of_held_nodes_are_ahead_of_a_heartbeat() {
    let fixture = Fixture::new().await;
    let leases = fixture.hold_many("p", 3 * MAX_OPTIONAL_REQUESTS).await;
    fixture.wait_for_watches(leases.len()).await;
    fixture.proxy.once(Frame::Reply(Op::Exists), Action::Hold);
    fixture.proxy.close_connections();
    fixture.proxy.wait_until_holding().await;
    tokio::time::sleep(ms(200)).await;
    let sent = fixture.proxy.take_requests().into_iter().filter(|op| *op == Op::Exists).count();
    assert!(sent <= MAX_OPTIONAL_REQUESTS, "{sent} watches are in flight");
    fixture.proxy.resume();
    fixture.wait_for_watches(leases.len() - MAX_OPTIONAL_REQUESTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_inspect_lists_without_waiting_for_the_sync() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.proxy.take_frames();
    fixture.proxy.once(Frame::Reply(Op::Sync), Action::Hold);
    let (info, ()) = tokio::join!(fixture.zookeeper.inspect(&holder.name), async {
        let has_listed = || async {
            let requests = fixture.proxy.take_requests();
            assert!(!requests.contains(&Op::Connect), "the listing waited for the sync");
            requests.contains(&Op::MultiRead)
        };
        wait_until("the listing", has_listed).await;
        fixture.proxy.resume();
    });
    assert_eq!(info.unwrap().token, Some(token));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_long_names_never_exceed_the_size_of_a_request_slow() {
    let fixture = Fixture::new().await;
    // Percent-encoding triples the length of these names.
    let leases = fixture.hold_many(&"/".repeat(1000), 400).await;
    fixture.proxy.take_frames();
    assert_eq!(fixture.count_locks().await, 400);
    assert!(fixture.release_batch(&leases).await);
    assert!(!fixture.proxy.take_requests().contains(&Op::Connect));
    assert_eq!(fixture.count_locks().await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g8_each_lease_of_a_batch_reports_the_truth() {
    let lost_frames = [None, Some(Frame::Request(Op::Multi)), Some(Frame::Reply(Op::Multi))];
    for (frame, is_revoked) in lost_frames.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let fixture = Fixture::new().await;
        let leases = fixture.hold_many("p", 4).await;
        if is_revoked {
            fixture.delete_node_of(&leases[3].0).await;
        }
        if let Some(frame) = frame {
            fixture.proxy.once(frame, Action::Close);
        }
        assert_eq!(fixture.release_batch(&leases).await, !is_revoked, "{frame:?}");
        let replies = join_all(leases.iter().map(|(waiter, _)| fixture.release(waiter))).await;
        let last = if is_revoked { Lost } else { Released };
        assert_eq!(replies, [Released, Released, Released, last], "{frame:?}");
        assert_eq!(fixture.other_client().await.list().await.unwrap().len(), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g8_a_dropped_batch_and_concurrent_releases_agree() {
    for layout in ["curator", "plain"] {
        let fixture = Fixture::with_layout(layout).await;
        let leases = fixture.hold_many("p", 4).await;
        let earlier = fixture.zookeeper.release(Release::new(&leases[0].0, None, false));
        drop(fixture.zookeeper.release_batch(leases.clone()));
        let later = join_all(leases[1..].iter().map(|(waiter, _)| fixture.release(waiter))).await;
        assert_eq!((earlier.await.unwrap(), later), (Released, vec![Released; 3]), "{layout}");
        assert_eq!(fixture.count_locks().await, 0);
    }
}
