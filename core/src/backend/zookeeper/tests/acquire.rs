//! Tests for new waiters: their nodes, numbers and parent nodes.

use super::proxy::{Fate, Frame, Op};
use super::*;
use crate::protocol::messages::ReleaseReply;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g5_the_list_is_asked_for_after_the_node_is_created() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    scene.release(&first).await;
    scene.proxy.log();
    scene.proxy.once(Frame::Answer(Op::Create), Fate::Hold);
    let waiter = waiter(TTL);
    let asked = tokio::spawn(scene.acquire(&waiter, AcquireMode::Enqueue));
    scene.proxy.holds().await;
    // The client sends both requests at once, without waiting for an answer in between.
    let mut requests = scene.proxy.requests();
    wait_until("the list", || {
        requests.extend(scene.proxy.requests());
        std::future::ready(requests.contains(&Op::List))
    })
    .await;
    assert_eq!(requests, [Op::Create, Op::List]);
    scene.proxy.open();
    granted(expect_soon("a grant", asked).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g3_the_token_is_the_transaction_that_created_the_node() {
    for layout in ["curator", "kazoo", "plain"] {
        let scene = Scene::with_layout(layout).await;
        let (waiter, token) = scene.hold(TTL).await;
        let [node] = scene.nodes().await.try_into().unwrap();
        let path = format!("{}/{node}", scene.directory());
        let stat = scene.raw.check_stat(&path).await.unwrap().unwrap();
        assert_eq!(token.get(), stat.czxid as u64, "{layout}");
        scene.release(&waiter).await;
        let (_, next) = scene.hold(TTL).await;
        assert!(next > token);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_children_of_other_libraries_count_by_their_number() {
    let scene = Scene::new().await;
    for prefix in ["", "lock-", "x__lock__", "_c_0-lock-"] {
        let theirs = scene.foreign(prefix).await;
        let waiting = scene.queue(TTL).await;
        let attempt = waiter(TTL);
        let look =
            expect_soon("an answer", scene.acquire(&attempt, AcquireMode::Try)).await.unwrap();
        assert_eq!(look, AcquireReply::Busy, "{prefix}");
        scene.raw.delete(&theirs, None).await.unwrap();
        scene.turn(&waiting).await;
        assert_eq!(scene.release(&waiting).await, ReleaseReply::Released);
    }
    wait_until("nothing left", || async { scene.nodes().await.is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_children_that_are_no_waiters_do_not_count() {
    let scene = Scene::new().await;
    let (first, _) = scene.hold(TTL).await;
    scene.release(&first).await;
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    for name in ["foo", "x-1", "0000000000x", "9999999999"] {
        scene.raw.create(&format!("{}/{name}", scene.directory()), b"", &options).await.unwrap();
    }
    let (waiter, _) = scene.hold(TTL).await;
    scene.queue(TTL).await;
    assert_eq!(scene.release(&waiter).await, ReleaseReply::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_try_that_is_not_served_leaves_no_node() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    for _ in 0..10 {
        let attempt = waiter(TTL);
        let look =
            expect_soon("an answer", scene.acquire(&attempt, AcquireMode::Try)).await.unwrap();
        assert_eq!(look, AcquireReply::Busy);
        assert_eq!(scene.node(&attempt).await, None);
    }
    assert_eq!(scene.nodes().await.len(), 1);
    scene.release(&holder).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_twenty_creates_that_are_cancelled_in_flight_leave_no_node() {
    for layout in ["curator", "plain"] {
        let scene = Scene::with_layout(layout).await;
        let (holder, _) = scene.hold(TTL).await;
        scene.proxy.rule(|frame| match frame {
            Frame::Request(Op::Create) => Fate::Hold,
            _ => Fate::Pass,
        });
        let places: Vec<_> = (0..20).map(|_| waiter(TTL)).collect();
        for waiter in &places {
            drop(scene.acquire(waiter, AcquireMode::Enqueue));
        }
        scene.proxy.holds().await;
        let releases: Vec<_> =
            places.iter().map(|waiter| scene.zookeeper.release(waiter, None, true)).collect();
        scene.proxy.pass();
        scene.proxy.open();
        for release in releases {
            expect_soon("the withdrawal", release).await.unwrap();
        }
        assert_eq!(scene.nodes().await.len(), 1, "{layout}");
        scene.release(&holder).await;
        assert!(scene.zookeeper.shared.seats().is_empty());
    }
}

/// Cancels 60 acquires, or as many as `FENCELOCK_TEST_CANCELS` says.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_acquires_cancelled_at_any_moment_leave_no_node_while_the_client_lives() {
    let count = std::env::var("FENCELOCK_TEST_CANCELS").map_or(60, |count| count.parse().unwrap());
    let scene = Scene::new().await;
    let url = scene.proxy.url(&format!("?fl.root={}", scene.root));
    let patient = ClientOptions::new().connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
    let client = expect_soon("a client", crate::Client::connect_with(&url, patient)).await.unwrap();
    // With this delay, some acquires are cancelled while a request or its answer is on its way.
    scene.proxy.delay(ms(5));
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
    let lease = expect_soon("the turn", client.lock("n").unwrap().acquire()).await.unwrap();
    lease.release().await.unwrap();
    wait_until("the end of all nodes", || async { scene.nodes().await.is_empty() }).await;
    client.close().await;
}

/// The servers can remove an empty container at any moment, even between its creation and its first
/// child.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_lock_whose_node_vanishes_again_and_again_is_made_anew() {
    let scene = Scene::new().await;
    let mut vanished = 0;
    let (first, token) = scene.hold(TTL).await;
    scene.release(&first).await;
    let remove = async || {
        scene.raw.delete(&scene.directory(), None).await.unwrap();
        scene.raw.delete(&scene.root, None).await.unwrap();
    };
    remove().await;
    let holds = std::sync::Arc::new(std::sync::Mutex::new(0));
    let counted = holds.clone();
    scene.proxy.rule(move |frame| match frame {
        Frame::Request(Op::Create) => {
            *counted.lock().unwrap() += 1;
            if *counted.lock().unwrap() <= 3 { Fate::Hold } else { Fate::Pass }
        }
        _ => Fate::Pass,
    });
    let waiter = waiter(TTL);
    let asked = tokio::spawn(scene.acquire(&waiter, AcquireMode::Enqueue));
    while vanished < 3 {
        scene.proxy.holds().await;
        if vanished > 0 {
            remove().await;
        }
        vanished += 1;
        scene.proxy.open();
    }
    let next = granted(expect_soon("a grant", asked).await.unwrap().unwrap());
    assert!(next > token, "the number restarts, the token does not");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_an_ephemeral_node_in_the_place_of_the_lock_is_a_conflict() {
    let scene = Scene::new().await;
    let acls = zk::Acls::anyone_all();
    scene.raw.create(&scene.root, b"", &zk::CreateMode::Container.with_acls(acls)).await.unwrap();
    let ephemeral = zk::CreateMode::Ephemeral.with_acls(acls);
    scene.raw.create(&scene.directory(), b"", &ephemeral).await.unwrap();
    let error = expect_soon("an answer", scene.acquire(&waiter(TTL), AcquireMode::Enqueue))
        .await
        .unwrap_err();
    assert_eq!(error.kind().code(), "CONFLICT", "{error}");
}
