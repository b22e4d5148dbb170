//! Tests for the size of sessions and requests.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;

use fencelock_testkit::zookeeper::ZooKeeperServer;
use tokio::task::block_in_place;

use super::super::error::RequestError;
use super::*;
use crate::protocol::messages::{RenewReply, Renewal};

/// The `jute.maxbuffer` that the manual demands.
const MAX_BYTES: usize = 512 << 10;

/// Returns names whose nodes have paths of 3 KB.
fn long_names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{number:04}{}", "/".repeat(1_020)))
}

/// Returns the bytes that each session's paths take in the transaction that ends the session.
fn session_sizes(backend: &ZooKeeper, chroot: &str) -> HashMap<i64, usize> {
    let mut sizes = HashMap::new();
    for node in backend.inner.nodes.lock().values() {
        let size = sizes.entry(node.heartbeat().unwrap().session.id()).or_default();
        *size += 4 + chroot.len() + node.path().unwrap().len();
    }
    sizes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn no_session_and_no_request_is_too_large() {
    let fixture = Fixture::new().await;
    let chroot = format!("{}{}", fixture.root, "c".repeat(1_000));
    let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    fixture.raw.create(&chroot, b"", &options).await.unwrap();
    let backend = connect(&fixture.proxy.url(&chroot[1..])).await;
    let largest = Arc::new(AtomicUsize::new(0));
    let seen = largest.clone();
    fixture.proxy.edit(move |_, body| _ = seen.fetch_max(body.len(), Ordering::Relaxed));
    let mut waiters = hold_all(&backend, long_names(200)).await;
    for name in long_names(350).skip(200) {
        waiters.push(waiter_for(&name));
        let reply = backend.acquire_one(waiters.last().unwrap(), AcquireMode::Try);
        expect_granted(expect_soon("a reply", reply).await.unwrap());
    }
    let renewals = waiters.iter().map(|it| Renewal::new(it.clone(), Token::new(1).unwrap()));
    let replies = expect_soon("the renewals", backend.renew(renewals.collect())).await.unwrap();
    assert!(replies.iter().all(|reply| matches!(reply, Ok(RenewReply::Renewed(_)))));
    let sizes = session_sizes(&backend, &chroot);
    assert!(sizes.len() == 3 && sizes.values().all(|size| *size < MAX_BYTES), "{sizes:?}");
    release_all(&backend, &waiters).await;
    expect_soon("the removal", backend.remove_leftovers()).await.unwrap();
    assert!(largest.load(Ordering::Relaxed) < MAX_BYTES, "{largest:?}");
    let sessions = &backend.inner.sessions;
    let session_for =
        async |bytes| sessions.reserve(TTL, bytes).heartbeat().await.unwrap().session.id();
    wait_until("room in the first session", || async {
        session_for(500 << 10).await == session_for(0).await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn a_server_restarts_after_a_client_has_ended_with_megabytes_of_names_slow() {
    let mut server = block_in_place(ZooKeeperServer::start);
    let backend = connect(&server.url()).await;
    let waiters = hold_all(&backend, long_names(800)).await;
    expect_soon("the close", backend.close()).await.unwrap();
    let other = connect(&server.url()).await;
    wait_until("the end of the sessions", || async { other.list().await.unwrap().is_empty() })
        .await;
    block_in_place(|| server.restart_with(""));
    let backend = connect(&server.url()).await;
    expect_granted(backend.acquire_one(&waiters[0], AcquireMode::Try).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn a_client_leaves_some_of_its_hosts_connections_to_other_programs() {
    let fixture = Fixture::new().await;
    let sessions = &fixture.zookeeper.inner.sessions;
    let mut full = Vec::new();
    for _ in 0..50 {
        full.push(sessions.reserve(TTL, 500 << 10));
        full.last().unwrap().heartbeat().await.unwrap();
    }
    let rejected = sessions.reserve(TTL, 1).heartbeat().await.err();
    assert!(matches!(rejected, Some(RequestError::Invalid(_))), "{rejected:?}");
    let error = fixture.acquire(&waiter(TTL), AcquireMode::Try).await.unwrap_err();
    assert!(error.to_string().contains("hold fewer names"), "{error}");
    full.pop();
    fixture.hold(TTL).await;
}
