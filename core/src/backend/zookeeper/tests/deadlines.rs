//! Tests for the deadline of a session. Only acknowledged writes move it.

use fencelock_testkit::zookeeper::{Action, Frame, Op, ZooKeeperEnsemble};

use super::*;
use crate::protocol::messages::{RenewReply, Renewal};
use crate::runtime::clock;

/// Loses all writes of a session. The server replies to everything else.
fn lose_writes(frame: Frame) -> Action {
    match frame {
        Frame::Request(op) if op.is_write() => Action::Discard,
        _ => Action::Pass,
    }
}

async fn sleep_until(when: clock::Instant) {
    while clock::Instant::now() < when {
        tokio::time::sleep(ms(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g1_reads_pings_and_sync_do_not_move_the_deadline_slow() {
    let fixture = Fixture::new().await;
    let (waiter, _) = fixture.hold(ms(2_000)).await;
    let heartbeat = fixture.heartbeat(&waiter);
    fixture.proxy.set_rule(lose_writes);
    // By then, the server has replied to the requests in flight.
    tokio::time::sleep(ms(100)).await;
    let deadline = heartbeat.deadline();
    let directory = fixture.directory();
    while clock::Instant::now() < deadline {
        heartbeat.session.sync(&directory).await.unwrap();
        heartbeat.session.list(&directory).await.unwrap();
        heartbeat.session.exists(&directory).await.unwrap();
        assert_eq!(heartbeat.deadline(), deadline);
        tokio::time::sleep(ms(20)).await;
    }
    // The session was connected all the time, and its node still exists.
    assert!(heartbeat.is_connected());
    assert_eq!(fixture.nodes().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g2_an_idle_session_is_kept_alive_by_writes_slow() {
    let fixture = Fixture::new().await;
    // The heartbeats of the client's first session would pass through the proxy too.
    fixture.zookeeper.inner.sessions.get(TTL).heartbeat().await.unwrap().stop();
    let (waiter, _) = fixture.hold(ms(2_400)).await;
    let heartbeat = fixture.heartbeat(&waiter);
    fixture.proxy.take_frames();
    for _ in 0..20 {
        tokio::time::sleep(ms(240)).await;
        assert!(clock::Instant::now() < heartbeat.deadline());
    }
    let mut requests = fixture.proxy.take_requests();
    // One request sets the watch on the holder's own node.
    requests.remove(requests.iter().position(|op| *op == Op::Exists).unwrap());
    assert!(requests.iter().all(|op| *op == Op::Multi), "{requests:?}");
    assert!((14..=24).contains(&requests.len()), "{requests:?}");
    fixture.release(&waiter).await;
    fixture.proxy.take_frames();
    tokio::time::sleep(ms(2_400)).await;
    let requests = fixture.proxy.take_requests();
    assert!(requests.iter().all(|op| *op == Op::Multi), "{requests:?}");
    assert!((6..=12).contains(&requests.len()), "{requests:?}");
}

/// With this setting, a follower rejects a forbidden delete by itself, without the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g1_an_idle_heartbeat_reaches_the_leaders_log_despite_eager_acl_checks_slow() {
    let start = || {
        ZooKeeperEnsemble::start_with(
            2,
            &["enableEagerACLCheck=true", "initLimit=100", "syncLimit=50"],
        )
    };
    let ensemble = tokio::task::block_in_place(start);
    let server = &ensemble.members[ensemble.followers()[0]];
    let raw = zk::Client::connect(&server.host()).await.unwrap();
    let read_only = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_read());
    let next_zxid = async |path| raw.create(path, b"", &read_only).await.unwrap().0.czxid;
    let zookeeper = connect(&server.url()).await;
    let heartbeat = zookeeper.inner.sessions.get(TTL).heartbeat().await.unwrap();
    let before = next_zxid("/fencelock").await;
    expect_soon("a heartbeat", heartbeat.force_heartbeat()).await.unwrap();
    assert!(next_zxid("/later").await > before + 1, "the heartbeat isn't in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g1_a_grant_after_the_deadline_waits_for_an_acknowledged_write_slow() {
    let fixture = Fixture::new().await;
    let theirs = fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(ms(2_000)).await;
    let heartbeat = fixture.heartbeat(&waiting);
    fixture.proxy.set_rule(lose_writes);
    tokio::time::sleep(ms(100)).await;
    sleep_until(heartbeat.deadline()).await;
    fixture.raw.delete(&theirs, None).await.unwrap();
    let polled = tokio::time::timeout(ms(500), async {
        while let AcquireReply::Queued(_) = fixture.poll(&waiting).await {
            tokio::time::sleep(ms(2)).await;
        }
    });
    assert!(polled.await.is_err(), "granted past the deadline");
    fixture.proxy.clear_rule();
    fixture.proxy.close_connections();
    let reply = fixture.poll(&waiting).await;
    let AcquireReply::Granted(_, Validity::Until(until)) = reply else { panic!("{reply:?}") };
    assert!(clock::Instant::now() < until);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_a_renewal_is_one_write_and_reports_a_deleted_node() {
    let fixture = Fixture::new().await;
    let (kept, token) = fixture.hold(TTL).await;
    let renew = async |waiter: &Arc<LockRequest>| {
        let lease = Renewal::new(waiter.clone(), token);
        let mut renewed =
            expect_soon("a renewal", fixture.zookeeper.renew(vec![lease])).await.unwrap();
        renewed.pop().unwrap().unwrap()
    };
    fixture.proxy.take_frames();
    assert!(matches!(renew(&kept).await, RenewReply::Renewed(Validity::Until(_))));
    assert_eq!(fixture.proxy.take_requests(), [Op::Multi]);
    fixture.delete_node_of(&kept).await;
    assert_eq!(renew(&kept).await, RenewReply::Lost);
}

/// The leader reports an expired session as the error of a transaction's first check. A follower
/// that hasn't applied the expiry yet passes that reply on, and still finds the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_check_that_fails_with_an_expired_session_confirms_no_lease() {
    const SESSION_EXPIRED: [u8; 4] = (-112_i32).to_be_bytes();
    let fixture = Fixture::new().await;
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.proxy.edit(|frame, body| match frame {
        // Only the reply to a failed check has room for the error, so ask for a wrong version.
        Frame::Request(Op::Multi) => {
            body.iter_mut().rev().skip(9).take(4).for_each(|byte| *byte = 1)
        }
        // The error follows the reply's header and the result's type and flag, twice.
        Frame::Reply(Op::Multi) => body[21..29].copy_from_slice(&[SESSION_EXPIRED; 2].concat()),
        _ => {}
    });
    let confirmation = Renewal { is_confirmation: true, ..Renewal::new(waiter.clone(), token) };
    let renewed = expect_soon("a reply", fixture.zookeeper.renew(vec![confirmation])).await;
    assert_eq!(renewed.unwrap().pop().unwrap().unwrap(), RenewReply::Lost);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g6_of_many_leases_only_the_one_whose_node_is_gone_is_lost_slow() {
    let fixture = Fixture::new().await;
    let waiters: Vec<_> = (0..450)
        .map(|number| {
            Arc::new(LockRequest {
                owner: OwnerId::random(),
                name: Name::new(&format!("n{number}")).unwrap(),
                ttl: TTL,
                limit: 1,
                metadata: "".into(),
                missed_claim: false,
                history: Default::default(),
            })
        })
        .collect();
    let mut leases = Vec::new();
    for waiter in &waiters {
        let token = expect_granted(fixture.enqueue(waiter).await);
        leases.push(Renewal::new(waiter.clone(), token));
    }
    for number in [7, 299] {
        let directory = format!("{}/n{number}", fixture.root);
        let [node] = fixture.raw.list_children(&directory).await.unwrap().try_into().unwrap();
        fixture.raw.delete(&format!("{directory}/{node}"), None).await.unwrap();
    }
    let renewed = expect_soon("the renewals", fixture.zookeeper.renew(leases)).await.unwrap();
    for (number, renewed) in renewed.into_iter().enumerate() {
        let is_lost = renewed.unwrap() == RenewReply::Lost;
        assert_eq!(is_lost, [7, 299].contains(&number), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_locks_of_one_ttl_share_a_session_and_others_do_not() {
    let fixture = Fixture::new().await;
    let other_name = Arc::new(LockRequest {
        owner: OwnerId::random(),
        name: Name::new("other").unwrap(),
        ttl: ms(20_000),
        limit: 1,
        metadata: "".into(),
        missed_claim: false,
        history: Default::default(),
    });
    let (first, _) = fixture.hold(ms(20_000)).await;
    expect_granted(fixture.enqueue(&other_name).await);
    let second = fixture.add_waiter(ms(40_000)).await;
    let id = |waiter: &LockRequest| fixture.heartbeat(waiter).session.id();
    assert_eq!(id(&first), id(&other_name));
    assert_ne!(id(&first), id(&second));
    assert_eq!(fixture.heartbeat(&first).session.timeout(), ms(20_000));
    assert_eq!(fixture.heartbeat(&second).session.timeout(), ms(40_000));
}
