//! Tests for the number of requests and round trips.

use fencelock_testkit::zookeeper::Op;

use super::*;

/// The delay in each direction. It is far longer than the delays of a busy machine.
const DELAY: Duration = ms(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_a_free_lock_costs_two_round_trips_at_most_and_its_release_one_slow() {
    let fixture = Fixture::new().await;
    // From now on, the session, the parent nodes and the permission to delete are known.
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    fixture.proxy.delay(DELAY);
    let mut least = [f64::MAX; 2];
    // Takes the best of three attempts, because the machine may be busy.
    for _ in 0..3 {
        let waiter = waiter(TTL);
        let start = Instant::now();
        expect_granted(fixture.enqueue(&waiter).await);
        let acquired = Instant::now();
        fixture.release(&waiter).await;
        let taken = [acquired - start, acquired.elapsed()];
        for (least, taken) in least.iter_mut().zip(taken) {
            *least = least.min(taken.as_secs_f64() / (DELAY * 2).as_secs_f64());
        }
    }
    let [acquire, release] = least;
    assert!(
        (1.0..2.6).contains(&acquire) && (1.0..1.6).contains(&release),
        "round trips: {least:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_lock_that_only_this_client_uses_costs_one_request() {
    for limit in [1, 3, crate::protocol::messages::NO_LIMIT] {
        let fixture = Fixture::new().await;
        // Other tests write to the same server, so the number may have to grow first.
        wait_until("an acquire without a listing", || async {
            let waiter = waiter_with_limit(limit, TTL);
            fixture.proxy.take_frames();
            expect_granted(fixture.enqueue(&waiter).await);
            fixture.release(&waiter).await;
            fixture.proxy.take_requests() == [Op::Create, Op::Delete]
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_new_name_costs_three_requests() {
    let fixture = Fixture::new().await;
    let root = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    fixture.raw.create(&fixture.root, b"", &root).await.unwrap();
    fixture.hold(TTL).await;
    let mut requests = fixture.proxy.take_requests();
    // A heartbeat is a transaction too.
    requests.retain(|op| *op != Op::Multi);
    assert_eq!(requests, [Op::CreateContainer, Op::Create]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_the_expected_number_is_no_grant_in_a_new_directory() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    fixture.raw.delete(&fixture.directory(), None).await.unwrap();
    fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(TTL).await;
    assert!(fixture.node_of(&waiting).await.unwrap().ends_with("0000000001"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_the_number_after_a_waiter_that_withdrew_is_no_grant() {
    let fixture = Fixture::new().await;
    fixture.create_foreign_node("lock-").await;
    for _ in 0..20 {
        fixture.release(&fixture.add_waiter(TTL).await).await;
    }
}

/// Each of these requests is a round trip, because the client library can't set `TCP_NODELAY`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_inspect_and_list_save_a_request_unless_a_node_has_joined() {
    let fixture = Fixture::new().await;
    let (other, name) = (fixture.other_client().await, Name::new("n").unwrap());
    let requests = || {
        let mut requests = fixture.proxy.take_requests();
        requests.retain(|op| *op != Op::Multi);
        requests
    };
    let inspect = async |waiters: &[&Arc<LockRequest>]| {
        // This read makes the fixture's server catch up.
        assert_eq!(fixture.nodes().await.len(), waiters.len());
        let info = fixture.zookeeper.inspect(&name).await.unwrap();
        let holders = info.holders.into_iter().map(|holder| holder.owner);
        let owners = Vec::from_iter(holders.chain(info.queue.into_iter().map(|it| it.owner)));
        assert_eq!(owners, Vec::from_iter(waiters.iter().map(|it| it.owner.to_string())));
        requests()
    };
    // The session now knows the leader's clock.
    fixture.release(&fixture.hold(TTL).await.0).await;
    let (first, second) = (waiter(TTL), waiter(TTL));
    let (two, three) = ([Op::Sync, Op::MultiRead], [Op::Sync, Op::MultiRead, Op::MultiRead]);
    other.acquire_one(&first, AcquireMode::Enqueue).await.unwrap();
    requests();
    assert_eq!(inspect(&[&first]).await, three);
    assert_eq!(inspect(&[&first]).await, two);
    other.acquire_one(&second, AcquireMode::Enqueue).await.unwrap();
    assert_eq!(inspect(&[&first, &second]).await, three);
    other.release(Release::new(&first, None, false)).await.unwrap();
    assert_eq!(inspect(&[&second]).await, two);
    let listed = fixture.zookeeper.list().await.unwrap();
    assert_eq!(listed[0].owner, Some(second.owner.to_string()));
    assert_eq!(requests(), [Op::Sync, Op::List, Op::MultiRead]);
    other.release(Release::new(&second, None, false)).await.unwrap();
    assert_eq!(inspect(&[]).await, two);
}
