//! Tests for inspecting and managing locks, for closing, and for errors when connecting.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::diagnostics::info::{LockInfo, LockState};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_inspect_shows_foreign_holders_and_waiters() {
    let fixture = Fixture::new().await;
    let name = Name::new("n").unwrap();
    let theirs = fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(TTL).await;
    let behind = fixture.create_foreign_node("x__lock__").await;
    let info = expect_soon("a reply", fixture.zookeeper.inspect(&name)).await.unwrap();
    let node = |path: &str| path.rsplit('/').next().unwrap().to_owned();
    assert_eq!((info.state, info.owner), (LockState::Foreign, Some(node(&theirs))));
    assert_eq!((info.token, info.ttl_left), (None, None));
    assert!(info.held >= Some(info.queue[0].waiting), "{:?}", info.held);
    let queue: Vec<_> = info.queue.iter().map(|waiter| waiter.owner.clone()).collect();
    assert_eq!(queue, [waiting.owner.to_string(), node(&behind)]);
    assert!(info.queue[0].waiting < ms(20_000), "{:?}", info.queue);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_a_holder_has_the_age_of_its_node_by_the_clock_of_the_leader() {
    let fixture = Fixture::new().await;
    let (other, name) = (fixture.other_client().await, Name::new("n").unwrap());
    let start = Instant::now();
    expect_granted(other.acquire_one(&waiter(TTL), AcquireMode::Enqueue).await.unwrap());
    let held = async || fixture.zookeeper.inspect(&name).await.unwrap().held;
    wait_until("a rising age", || async { held().await >= Some(ms(50)) }).await;
    let listed = fixture.zookeeper.list().await.unwrap()[0].held.unwrap();
    // The estimate of the leader's clock is ahead by up to the duration of one request.
    assert!((ms(50)..2 * start.elapsed()).contains(&listed), "{listed:?}");
    // This session has no node of its own, so it has created one to read that clock, but only once.
    let requests = fixture.proxy.take_requests();
    assert_eq!(requests.iter().filter(|op| **op == Op::Create).count(), 1, "{requests:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_a_node_that_an_acl_hides_has_no_age() {
    let fixture = Fixture::new().await;
    let write_only = [zk::Acl::new(zk::Permission::WRITE, zk::AuthId::anyone())];
    for _ in 0..2 {
        let path = fixture.create_foreign_node("lock-").await;
        fixture.raw.set_acl(&path, &write_only, None).await.unwrap();
    }
    let name = Name::new("n").unwrap();
    // The fixture's server may lag behind.
    wait_until("a holder and a waiter without an age", || async {
        let LockInfo { held, queue, .. } = fixture.zookeeper.inspect(&name).await.unwrap();
        held.is_none() && queue.first().is_some_and(|it| it.waiting.is_zero())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_list_skips_nodes_that_are_not_locks() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let acls = zk::Acls::anyone_all();
    for name in ["empty", "%zz", "~fl-x"] {
        let path = format!("{}/{name}", fixture.root);
        fixture.raw.create(&path, b"", &zk::CreateMode::Persistent.with_acls(acls)).await.unwrap();
    }
    let listed = expect_soon("a reply", fixture.zookeeper.list()).await.unwrap();
    let names: Vec<_> = listed.into_iter().map(|info| info.name).collect();
    assert_eq!(names, ["n"]);
    fixture.release(&holder).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g6_a_forced_release_also_ends_a_foreign_holder() {
    let fixture = Fixture::new().await;
    let name = Name::new("n").unwrap();
    let force = async || {
        expect_soon("a reply", fixture.zookeeper.force_release(&name, None)).await.unwrap()
    };
    assert!(!force().await);
    fixture.create_foreign_node("lock-").await;
    let waiting = fixture.add_waiter(TTL).await;
    assert!(force().await);
    fixture.poll_until_granted(&waiting).await;
    assert!(force().await);
    assert!(!force().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_closing_ends_the_sessions_and_their_nodes_at_once() {
    let fixture = Fixture::new().await;
    let closed = fixture.other_client().await;
    let holder = waiter(TTL);
    expect_granted(closed.acquire_one(&holder, AcquireMode::Enqueue).await.unwrap());
    let waiting = fixture.add_waiter(TTL).await;
    expect_soon("the end", closed.close()).await.unwrap();
    fixture.poll_until_granted(&waiting).await;
    assert_eq!(closed.acquire_one(&holder, AcquireMode::Poll).await.unwrap(), AcquireReply::Gone);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_client_that_is_dropped_ends_its_sessions() {
    let fixture = Fixture::new().await;
    let dropped = fixture.other_client().await;
    let holder = waiter(TTL);
    expect_granted(dropped.acquire_one(&holder, AcquireMode::Enqueue).await.unwrap());
    let waiting = fixture.add_waiter(TTL).await;
    drop(dropped);
    fixture.poll_until_granted(&waiting).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g10_connecting_says_what_is_wrong_slow() {
    let started = Instant::now();
    for (url, code, says) in [
        ("zookeeper://127.0.0.1:1/".to_owned(), "UNAVAILABLE", "127.0.0.1:1"),
        (format!("zookeeper://{}/no/such/node", server()), "INVALID_ARGUMENT", "/no/such/node"),
    ] {
        let error = expect_soon("a reply", try_connect(&url)).await.err().expect("an error");
        assert_eq!(error.kind().code(), code, "{url}: {error}");
        assert!(error.to_string().contains(says), "{url}: {error}");
    }
    assert!(started.elapsed() < ms(5_000), "{:?}", started.elapsed());
    // One host of several is enough.
    connect(&format!("zookeeper://127.0.0.1:1,{}/", server())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_client_with_long_timeouts_waits_for_a_stalled_server() {
    let proxy = start_proxy();
    proxy.once(Frame::Reply(Op::Connect), Action::Hold);
    let url = proxy.url("?fl.connect_timeout_ms=60000&fl.request_timeout_ms=60000");
    let (connected, ()) = tokio::join!(try_connect(&url), async {
        proxy.wait_until_holding().await;
        tokio::time::sleep(ms(3_000)).await;
        proxy.resume();
    });
    connected.unwrap();
}
