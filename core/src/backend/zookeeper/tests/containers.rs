//! Tests for the removal of unused lock directories. The server removes them too, once a minute, so
//! these tests watch the client's requests to see that a directory stays.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;

impl Fixture {
    async fn use_once(&self) -> Token {
        let (holder, token) = self.hold(TTL).await;
        self.release(&holder).await;
        token
    }

    /// Returns the names that have a directory.
    async fn directories(&self) -> Vec<String> {
        self.raw.sync("/").await.unwrap();
        match self.raw.list_children(&self.root).await {
            Err(zk::Error::NoNode) => Vec::new(),
            names => names.unwrap(),
        }
    }

    /// Removes all empty directories. Returns false if the client sent no request for that.
    async fn remove_leftovers(&self) -> bool {
        self.proxy.take_frames();
        expect_soon("the removal", self.zookeeper.remove_leftovers()).await.unwrap();
        self.proxy.take_requests().contains(&Op::MultiRead)
    }

    async fn create_persistent(&self, path: &str, permissions: zk::Permission) {
        let acls = [zk::Acl::new(permissions, zk::AuthId::anyone())];
        let options = zk::CreateMode::Persistent.with_acls(zk::Acls::new(&acls));
        self.raw.create(path, b"", &options).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_g3_the_client_removes_its_empty_directories_and_tokens_still_rise() {
    let fixture = Fixture::new().await;
    let first = fixture.use_once().await;
    let waiters = hold_all(&fixture.zookeeper, (0..600).map(|number| number.to_string())).await;
    release_all(&fixture.zookeeper, &waiters[1..]).await;
    fixture.remove_leftovers().await;
    assert_eq!(fixture.directories().await, ["0"]);
    assert!(fixture.use_once().await > first);
    fixture.release(&waiters[0]).await;
    fixture.remove_leftovers().await;
    assert!(fixture.directories().await.is_empty());
    assert!(!fixture.remove_leftovers().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_only_idle_directories_are_removed_and_that_of_a_recurring_name_only_once_slow() {
    let fixture = Fixture::new().await;
    let (start, other) = (Instant::now(), fixture.other_client().await);
    fixture.use_once().await;
    wait_until("the removal", || async { fixture.proxy.take_requests().contains(&Op::MultiRead) })
        .await;
    assert!(start.elapsed() >= ms(5_000));
    wait_until("its end", || async { fixture.directories().await.is_empty() }).await;
    assert!(start.elapsed() < ms(20_000));
    fixture.use_once().await;
    // Another client has created this directory.
    release_all(&other, &hold_all(&other, ["theirs".to_owned()].into_iter()).await).await;
    let take = async |name: &str| hold_all(&fixture.zookeeper, [name.to_owned()].into_iter()).await;
    release_all(&fixture.zookeeper, &take("theirs").await).await;
    take("held").await;
    fixture.proxy.take_frames();
    let start = Instant::now();
    while start.elapsed() < ms(8_000) {
        let busy = waiter_for("busy");
        expect_granted(fixture.enqueue(&busy).await);
        fixture.release(&busy).await;
        tokio::time::sleep(ms(100)).await;
    }
    assert!(!fixture.proxy.take_requests().contains(&Op::MultiRead));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_the_plain_layout_removes_no_directory() {
    let fixture = Fixture::with_layout("plain").await;
    fixture.use_once().await;
    assert!(!fixture.remove_leftovers().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn a_client_that_may_not_remove_a_directory_only_tries_once() {
    let fixture = Fixture::new().await;
    fixture.create_persistent(&fixture.root, zk::Permission::READ | zk::Permission::CREATE).await;
    // A read is no failure, so repeat this if the server has removed the directory first.
    wait_until("the last attempt", || async {
        release_all(&fixture.zookeeper, &hold_all(&fixture.zookeeper, new_name()).await).await;
        !fixture.remove_leftovers().await
    })
    .await;
    fixture.use_once().await;
    assert!(!fixture.remove_leftovers().await);
}

fn new_name() -> impl Iterator<Item = String> {
    std::iter::once(OwnerId::random().to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn a_directory_that_another_program_has_created_in_its_place_stays() {
    let fixture = Fixture::new().await;
    fixture.create_persistent(&fixture.root, zk::Permission::ALL).await;
    fixture.use_once().await;
    let _ = fixture.raw.delete(&fixture.directory(), None).await;
    fixture.create_persistent(&fixture.directory(), zk::Permission::ALL).await;
    fixture.use_once().await;
    fixture.remove_leftovers().await;
    assert_eq!(fixture.directories().await, ["n"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_lock_that_is_acquired_during_the_removal_stays_and_the_others_go() {
    let fixture = Fixture::new().await;
    let waiters = hold_all(&fixture.zookeeper, ["a", "n", "x"].map(String::from).into_iter()).await;
    release_all(&fixture.zookeeper, &waiters).await;
    fixture.proxy.once(Frame::Reply(Op::MultiRead), Action::Hold);
    let removal = tokio::spawn(fixture.zookeeper.remove_leftovers());
    fixture.proxy.wait_until_holding().await;
    let theirs = fixture.create_foreign_node("lock-").await;
    fixture.proxy.resume();
    expect_soon("the removal", removal).await.unwrap().unwrap();
    assert_eq!(fixture.directories().await, ["n"]);
    assert_eq!(fixture.acquire(&waiter(TTL), AcquireMode::Try).await.unwrap(), AcquireReply::Busy);
    fixture.raw.delete(&theirs, None).await.unwrap();
    fixture.remove_leftovers().await;
    assert!(fixture.directories().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_g3_acquires_succeed_while_their_directory_is_removed() {
    let fixture = Fixture::new().await;
    let other = fixture.other_client().await;
    let mut last = None;
    for _ in 0..50 {
        assert!(last.replace(fixture.use_once().await) < last);
        let waiter = waiter(TTL);
        let reply = other.acquire_one(&waiter, AcquireMode::Try);
        let (reply, _) = futures_util::future::join(reply, fixture.remove_leftovers()).await;
        assert!(last.replace(expect_granted(reply.unwrap())) < last);
        other.release(Release::new(&waiter, None, false)).await.unwrap();
        other.remove_leftovers().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g2_the_removal_waits_for_a_heartbeat() {
    let fixture = Fixture::new().await;
    fixture.use_once().await;
    let heartbeat = fixture.zookeeper.inner.sessions.get(TTL).heartbeat().await.unwrap();
    fixture.proxy.once(Frame::Reply(Op::Multi), Action::Hold);
    fixture.proxy.wait_until_holding().await;
    fixture.proxy.take_frames();
    let mut removal = fixture.zookeeper.remove_leftovers();
    assert!(futures_util::poll!(removal.as_mut()).is_pending());
    // This request would arrive after one of the removal.
    drop(heartbeat.session.sync("/"));
    wait_until("the sync", || async {
        let requests = fixture.proxy.take_requests();
        assert!(!requests.contains(&Op::MultiRead));
        requests.contains(&Op::Sync)
    })
    .await;
    fixture.proxy.resume();
    expect_soon("the removal", removal).await.unwrap();
    assert!(fixture.directories().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g7_a_close_removes_the_directories_slow() {
    let fixture = Fixture::new().await;
    let url = format!("zookeeper://{}/?fl.root={}", server(), fixture.root);
    let client = crate::Client::connect_with(&url, ClientOptions::new().lazy(true)).await.unwrap();
    client.lock("n").unwrap().acquire().await.unwrap().release().await.unwrap();
    client.close().await;
    assert!(fixture.directories().await.is_empty());
}
