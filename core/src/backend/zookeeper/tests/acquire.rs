//! Tests for new waiters: their nodes, numbers and parent nodes.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::protocol::messages::ReleaseReply;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g5_the_list_request_follows_the_create_request() {
    let fixture = Fixture::new().await;
    // The client doesn't predict the next number after a node that wasn't alone.
    let theirs = fixture.create_foreign_node("lock-").await;
    fixture.release(&fixture.add_waiter(TTL).await).await;
    fixture.raw.delete(&theirs, None).await.unwrap();
    fixture.proxy.take_frames();
    fixture.proxy.once(Frame::Reply(Op::Create), Action::Hold);
    let waiter = waiter(TTL);
    let asked = tokio::spawn(fixture.acquire(&waiter, AcquireMode::Enqueue));
    fixture.proxy.wait_until_holding().await;
    // The client sends both requests at once, without waiting for a reply in between.
    let mut requests = fixture.proxy.take_requests();
    wait_until("the list", || {
        requests.extend(fixture.proxy.take_requests());
        std::future::ready(requests.contains(&Op::List))
    })
    .await;
    // The driver removes the first waiter's watch in the background, and a heartbeat is a transaction.
    requests.retain(|op| !matches!(op, Op::RemoveWatches | Op::Multi));
    assert_eq!(requests, [Op::Create, Op::List]);
    fixture.proxy.resume();
    expect_granted(expect_soon("a grant", asked).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g3_the_token_is_the_transaction_that_created_the_node() {
    for layout in ["curator", "kazoo", "plain"] {
        let fixture = Fixture::with_layout(layout).await;
        let (waiter, token) = fixture.hold(TTL).await;
        let [node] = fixture.nodes().await.try_into().unwrap();
        let path = format!("{}/{node}", fixture.directory());
        let stat = fixture.raw.check_stat(&path).await.unwrap().unwrap();
        assert_eq!(token.get(), stat.czxid as u64 * 16, "{layout}");
        fixture.release(&waiter).await;
        let (_, next) = fixture.hold(TTL).await;
        assert!(next > token);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_children_of_other_libraries_count_by_their_number() {
    let fixture = Fixture::new().await;
    for prefix in ["", "lock-", "x__lock__", "_c_0-lock-"] {
        let theirs = fixture.create_foreign_node(prefix).await;
        let waiting = fixture.add_waiter(TTL).await;
        let attempt = waiter(TTL);
        let reply =
            expect_soon("a reply", fixture.acquire(&attempt, AcquireMode::Try)).await.unwrap();
        assert_eq!(reply, AcquireReply::Busy, "{prefix}");
        fixture.raw.delete(&theirs, None).await.unwrap();
        fixture.poll_until_granted(&waiting).await;
        assert_eq!(fixture.release(&waiting).await, ReleaseReply::Released);
    }
    wait_until("nothing left", || async { fixture.nodes().await.is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_children_that_are_not_waiters_do_not_count() {
    let fixture = Fixture::new().await;
    let (first, _) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    for name in ["foo", "x-1", "0000000000x", "9999999999"] {
        fixture
            .raw
            .create(&format!("{}/{name}", fixture.directory()), b"", &options)
            .await
            .unwrap();
    }
    let (waiter, _) = fixture.hold(TTL).await;
    fixture.add_waiter(TTL).await;
    assert_eq!(fixture.release(&waiter).await, ReleaseReply::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_failed_try_leaves_no_node() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    for _ in 0..10 {
        let attempt = waiter(TTL);
        let reply =
            expect_soon("a reply", fixture.acquire(&attempt, AcquireMode::Try)).await.unwrap();
        assert_eq!(reply, AcquireReply::Busy);
        assert_eq!(fixture.node_of(&attempt).await, None);
    }
    assert_eq!(fixture.nodes().await.len(), 1);
    fixture.release(&holder).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_twenty_creates_that_are_cancelled_in_flight_leave_no_node() {
    for layout in ["curator", "plain"] {
        let fixture = Fixture::with_layout(layout).await;
        let (holder, _) = fixture.hold(TTL).await;
        fixture.proxy.set_rule(|frame| match frame {
            Frame::Request(Op::Create) => Action::Hold,
            _ => Action::Pass,
        });
        let waiters: Vec<_> = (0..20).map(|_| waiter(TTL)).collect();
        for waiter in &waiters {
            drop(fixture.acquire(waiter, AcquireMode::Enqueue));
        }
        fixture.proxy.wait_until_holding().await;
        let releases: Vec<_> = waiters
            .iter()
            .map(|waiter| fixture.zookeeper.release(Release::new(waiter, None, true)))
            .collect();
        fixture.proxy.clear_rule();
        fixture.proxy.resume();
        for release in releases {
            expect_soon("the withdrawal", release).await.unwrap();
        }
        assert_eq!(fixture.nodes().await.len(), 1, "{layout}");
        fixture.release(&holder).await;
        assert!(fixture.zookeeper.inner.nodes.lock().is_empty());
    }
}

/// Cancels 60 acquires, or as many as `FENCELOCK_TEST_CANCELS` says.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_acquires_cancelled_at_any_moment_leave_no_node_while_the_client_lives() {
    let count = std::env::var("FENCELOCK_TEST_CANCELS").map_or(60, |count| count.parse().unwrap());
    let fixture = Fixture::new().await;
    let url = fixture.proxy.url(&format!("?fl.root={}", fixture.root));
    let long_timeouts =
        ClientOptions::new().connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
    let client =
        expect_soon("a client", crate::Client::connect_with(&url, long_timeouts)).await.unwrap();
    // With this delay, some acquires are cancelled while a request or its reply is in flight.
    fixture.proxy.delay(ms(5));
    for _ in 0..count / 20 {
        let attempts = (0..20).map(|_| {
            let lock = client.lock("n").unwrap();
            let attempt = tokio::spawn(async move { lock.acquire().await.map(drop) });
            let moment = ms(u64::from(getrandom::u32().unwrap() % 40));
            async move {
                tokio::time::sleep(moment).await;
                attempt.abort();
                let _ = attempt.await;
            }
        });
        futures_util::future::join_all(attempts).await;
    }
    // This waiter comes after all cancelled ones, even those that don't have a node yet.
    let lease = expect_soon("the grant", client.lock("n").unwrap().acquire()).await.unwrap();
    lease.release().await.unwrap();
    wait_until("the end of all nodes", || async { fixture.nodes().await.is_empty() }).await;
    client.close().await;
}

/// The servers can remove an empty container at any moment, even between its creation and its first
/// child.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_lock_directory_that_keeps_vanishing_is_created_again() {
    let fixture = Fixture::new().await;
    let mut vanished = 0;
    let (first, token) = fixture.hold(TTL).await;
    fixture.release(&first).await;
    let remove = async || {
        fixture.raw.delete(&fixture.directory(), None).await.unwrap();
        fixture.raw.delete(&fixture.root, None).await.unwrap();
    };
    remove().await;
    let holds = std::sync::Arc::new(std::sync::Mutex::new(0));
    let counted = holds.clone();
    fixture.proxy.set_rule(move |frame| match frame {
        Frame::Request(Op::Create) => {
            *counted.lock().unwrap() += 1;
            if *counted.lock().unwrap() <= 3 { Action::Hold } else { Action::Pass }
        }
        _ => Action::Pass,
    });
    let waiter = waiter(TTL);
    let asked = tokio::spawn(fixture.acquire(&waiter, AcquireMode::Enqueue));
    while vanished < 3 {
        fixture.proxy.wait_until_holding().await;
        if vanished > 0 {
            remove().await;
        }
        vanished += 1;
        fixture.proxy.resume();
    }
    let next = expect_granted(expect_soon("a grant", asked).await.unwrap().unwrap());
    assert!(next > token, "the number restarts, the token does not");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g10_an_ephemeral_node_at_the_path_of_the_lock_is_a_conflict() {
    let fixture = Fixture::new().await;
    let acls = zk::Acls::anyone_all();
    fixture
        .raw
        .create(&fixture.root, b"", &zk::CreateMode::Container.with_acls(acls))
        .await
        .unwrap();
    let ephemeral = zk::CreateMode::Ephemeral.with_acls(acls);
    fixture.raw.create(&fixture.directory(), b"", &ephemeral).await.unwrap();
    let error = expect_soon("a reply", fixture.acquire(&waiter(TTL), AcquireMode::Enqueue))
        .await
        .unwrap_err();
    assert_eq!(error.kind().code(), "CONFLICT", "{error}");
}
