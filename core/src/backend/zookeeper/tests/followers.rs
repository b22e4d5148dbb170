//! Tests for a waiter that brings followers: their requests, races and lost replies.

use fencelock_testkit::zookeeper::{Action, Frame, Op};

use super::*;
use crate::protocol::messages::{FollowerGrants, NO_LIMIT, ReleaseReply, RenewReply, Renewal};

type Cart = Vec<Arc<LockRequest>>;
type CartReply = (AcquireReply, FollowerGrants);

fn cart_with_limit(limit: u32, names: impl IntoIterator<Item = impl AsRef<str>>) -> Cart {
    let request = |name: &str| LockRequest {
        name: Name::new(name).unwrap(),
        ..Arc::into_inner(waiter_with_limit(limit, TTL)).unwrap()
    };
    names.into_iter().map(|name| Arc::new(request(name.as_ref()))).collect()
}

/// Returns waiters for four names. The second is the name of the fixture's other waiters.
fn cart() -> Cart {
    cart_with_limit(1, ["a/1", "n", "x", "y"])
}

fn send(backend: &ZooKeeper, cart: &Cart, mode: AcquireMode) -> ReplyFuture<CartReply> {
    backend.acquire(&cart[0], mode, &cart[1..])
}

/// Returns the tokens of the granted names, which include the waiter's.
async fn tokens(reply: ReplyFuture<CartReply>) -> Vec<Token> {
    let (reply, grants) = expect_soon("a reply", reply).await.unwrap();
    let mut tokens = Vec::from_iter(grants.into_iter().map(|(token, _)| token));
    match reply {
        AcquireReply::Granted(token, _) => tokens.insert(0, token),
        _ => assert!(tokens.is_empty(), "{reply:?}"),
    }
    tokens
}

async fn take(backend: &ZooKeeper, cart: &Cart) -> Vec<Token> {
    tokens(send(backend, cart, AcquireMode::Try)).await
}

async fn withdraw(backend: &ZooKeeper, cart: &[Arc<LockRequest>]) {
    let releases = cart.iter().map(|waiter| backend.release(Release::new(waiter, None, true)));
    expect_soon("the releases", futures_util::future::try_join_all(releases)).await.unwrap();
}

impl Fixture {
    /// Returns a fixture whose root exists. The directories of [`cart`] exist too if `is_known`.
    async fn for_cart(layout: &str, is_known: bool) -> Self {
        let fixture = Self::with_layout(layout).await;
        let options = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
        fixture.raw.create(&fixture.root, b"", &options).await.unwrap();
        for waiter in cart().iter().filter(|_| is_known) {
            fixture.raw.create(&fixture.directory_of(waiter), b"", &options).await.unwrap();
        }
        fixture
    }

    fn directory_of(&self, waiter: &LockRequest) -> String {
        self.zookeeper.inner.layout.root.directory(&waiter.name).unwrap()
    }

    /// Returns the number of children of each name.
    async fn node_counts(&self, cart: &Cart) -> Vec<i32> {
        self.raw.sync("/").await.unwrap();
        let mut counts = Vec::new();
        for waiter in cart {
            let stat = self.raw.check_stat(&self.directory_of(waiter)).await.unwrap();
            counts.push(stat.map_or(0, |stat| stat.num_children));
        }
        counts
    }

    /// Applies `action` to the first such frame after the followers' listing, and so to no earlier
    /// heartbeat.
    fn after_listing(&self, kind: Frame, action: Action) {
        let (mut has_listed, mut action) = (false, Some(action));
        self.proxy.set_rule(move |frame| {
            let action = action.take_if(|_| has_listed && frame == kind);
            has_listed |= frame == Frame::Reply(Op::MultiRead);
            action.unwrap_or(Action::Pass)
        });
    }
}

/// The second round must come within 5 s, because the client then removes the idle directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: make test-core"]
async fn g4_new_names_cost_two_requests_and_known_names_three_slow() {
    let fixture = Fixture::for_cart("curator", false).await;
    let names = Vec::from_iter((0..500).map(|number| format!("product/{number:04}")));
    let cart = cart_with_limit(1, &names);
    let next = Vec::from_iter(cart[1..].iter().map(|waiter| waiter.name.clone()));
    assert_eq!(fixture.zookeeper.inner.max_followers(&cart[0], &next), 499);
    for expected in [&[Op::MultiRead][..], &[Op::MultiRead; 2]] {
        let cart = cart_with_limit(1, &names);
        fixture.proxy.take_frames();
        let tokens = take(&fixture.zookeeper, &cart).await;
        assert_eq!(tokens, [tokens[0]; 500], "one transaction creates all nodes");
        let mut requests = fixture.proxy.take_requests();
        // On a busy machine, heartbeats and the watches of long leases can come in between.
        requests.retain(|op| !matches!(op, Op::Multi | Op::Exists | Op::RemoveWatches));
        assert_eq!(requests, expected);
        withdraw(&fixture.zookeeper, &cart).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_followers_are_plain_holders() {
    for (layout, is_known) in
        [("curator", false), ("kazoo", true), ("plain", false), ("plain", true)]
    {
        let fixture = Fixture::for_cart(layout, is_known).await;
        let (cart, other) = (cart(), fixture.other_client().await);
        let tokens = take(&fixture.zookeeper, &cart).await;
        assert_eq!(fixture.node_counts(&cart).await, [1; 4]);
        for (waiter, token) in cart.iter().zip(&tokens) {
            let info = other.inspect(&waiter.name).await.unwrap();
            assert_eq!(info.holders[0].token, Some(*token), "{layout}");
        }
        assert_eq!(
            other.acquire_one(&waiter(TTL), AcquireMode::Try).await.unwrap(),
            AcquireReply::Busy
        );
        assert!(other.force_release(&cart[2].name, None).await.unwrap());
        let renewal = |at: usize| Renewal::new(cart[at].clone(), tokens[at]);
        let replies = fixture.zookeeper.renew(vec![renewal(1), renewal(2)]).await.unwrap();
        assert!(matches!(replies[..], [Ok(RenewReply::Renewed(_)), Ok(RenewReply::Lost)]));
        assert_eq!(fixture.release(&cart[1]).await, ReleaseReply::Released);
        assert!(fixture.hold(TTL).await.1 > tokens[1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g5_names_after_a_busy_one_are_never_touched() {
    let fixture = Fixture::new().await;
    fixture.create_foreign_node("lock-").await;
    let cart = cart();
    assert_eq!(take(&fixture.zookeeper, &cart).await.len(), 1);
    assert_eq!(fixture.zookeeper.inner.nodes.lock().len(), 1);
    let busy_first = cart_with_limit(1, ["n", "x", "y"]);
    let (reply, grants) =
        send(&fixture.zookeeper, &busy_first, AcquireMode::Enqueue).await.unwrap();
    expect_queued(reply);
    assert!(grants.is_empty());
    withdraw(&fixture.zookeeper, &busy_first).await;
    // The client now expects to queue, and sends only the requests of a plain acquire.
    fixture.proxy.take_frames();
    let again = cart_with_limit(1, ["n", "x", "y"]);
    assert!(tokens(send(&fixture.zookeeper, &again, AcquireMode::Enqueue)).await.is_empty());
    assert!(!fixture.proxy.take_requests().contains(&Op::MultiRead));
    for waiter in &cart[2..] {
        assert_eq!(fixture.raw.check_stat(&fixture.directory_of(waiter)).await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_readers_and_permits_follow_while_the_locks_have_room() {
    for (limit, expected) in [(NO_LIMIT, [3, 3, 3]), (2, [3, 3, 0])] {
        let fixture = Fixture::new().await;
        let mut clients = Vec::new();
        for expected in expected {
            let client = fixture.other_client().await;
            let cart = cart_with_limit(limit, ["a", "b", "c"]);
            assert_eq!(take(&client, &cart).await.len(), expected, "{limit}");
            clients.push(client);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g1_a_rival_that_comes_after_the_listing_keeps_its_lock() {
    for is_known in [false, true] {
        for (names, expected) in [(["a/1", "n", "x"], [1, 1, 0]), (["n", "x", "y"], [2, 0, 0])] {
            let fixture = Fixture::for_cart("curator", is_known).await;
            let cart = cart_with_limit(1, names);
            fixture.proxy.once(Frame::Reply(Op::MultiRead), Action::Hold);
            let reply = send(&fixture.zookeeper, &cart, AcquireMode::Enqueue);
            fixture.proxy.wait_until_holding().await;
            fixture.create_foreign_node("lock-").await;
            fixture.proxy.resume();
            assert_eq!(tokens(reply).await.len(), usize::from(names[0] != "n"));
            assert_eq!(fixture.node_counts(&cart).await, expected, "{is_known}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_directory_that_vanishes_after_the_listing_is_created_again() {
    let fixture = Fixture::for_cart("curator", true).await;
    fixture.proxy.once(Frame::Reply(Op::MultiRead), Action::Hold);
    let reply = send(&fixture.zookeeper, &cart(), AcquireMode::Try);
    fixture.proxy.wait_until_holding().await;
    fixture.raw.delete(&fixture.directory(), None).await.unwrap();
    fixture.proxy.resume();
    assert_eq!(tokens(reply).await.len(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_a_follower_that_could_not_be_released_is_never_created() {
    let fixture = Fixture::for_cart("curator", true).await;
    let permissions = zk::Permission::READ | zk::Permission::CREATE;
    let acls = [zk::Acl::new(permissions, zk::AuthId::anyone())];
    fixture.raw.set_acl(&fixture.directory(), &acls, None).await.unwrap();
    let cart = cart();
    assert_eq!(take(&fixture.zookeeper, &cart).await.len(), 1);
    assert_eq!(fixture.node_counts(&cart).await, [1, 0, 0, 0]);
    // If the waiter itself is rejected, the client forgets its followers too.
    let tracked = fixture.zookeeper.inner.nodes.lock().len();
    send(&fixture.zookeeper, &self::cart()[1..].to_vec(), AcquireMode::Try).await.unwrap_err();
    assert_eq!(fixture.zookeeper.inner.nodes.lock().len(), tracked);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_after_a_lost_request_or_reply_only_the_granted_names_have_nodes() {
    for layout in ["curator", "plain"] {
        for (lost, expected) in [
            (Frame::Request(Op::Multi), [1, 0, 0, 0]),
            (Frame::Reply(Op::Multi), [1; 4]),
            (Frame::Reply(Op::MultiRead), [1; 4]),
        ] {
            let (fixture, cart) = (Fixture::for_cart(layout, true).await, cart());
            fixture.after_listing(lost, Action::Close);
            let granted = take(&fixture.zookeeper, &cart).await.len();
            assert_eq!(fixture.node_counts(&cart).await, expected, "{layout} {lost:?}");
            assert_eq!(granted, expected.iter().filter(|count| **count == 1).count());
            withdraw(&fixture.zookeeper, &cart).await;
            assert_eq!(fixture.node_counts(&cart).await, [0; 4]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g7_followers_that_withdraw_before_the_reply_leave_no_node() {
    let frames = [Frame::Request(Op::Multi), Frame::Reply(Op::Multi), Frame::Reply(Op::MultiRead)];
    for (held, is_lost) in frames.into_iter().flat_map(|frame| [(frame, false), (frame, true)]) {
        let (fixture, cart) = (Fixture::for_cart("curator", true).await, cart());
        fixture.after_listing(held, Action::Hold);
        drop(send(&fixture.zookeeper, &cart, AcquireMode::Enqueue));
        fixture.proxy.wait_until_holding().await;
        let retry = fixture.acquire(&cart[0], AcquireMode::Enqueue);
        let end_hold = async {
            if is_lost { fixture.proxy.close_connections() } else { fixture.proxy.resume() }
        };
        futures_util::future::join(withdraw(&fixture.zookeeper, &cart[1..]), end_hold).await;
        expect_granted(expect_soon("the retry", retry).await.unwrap());
        assert_eq!(fixture.node_counts(&cart).await, [1, 0, 0, 0], "{held:?} {is_lost}");
        assert_eq!(fixture.zookeeper.inner.nodes.lock().len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn the_longest_names_fit_into_a_transaction_below_a_chroot() {
    let fixture = Fixture::for_cart("curator", false).await;
    let root = "r".repeat(4_000);
    let client =
        connect(&format!("zookeeper://{}{}?fl.root=/{root}", server(), fixture.root)).await;
    let names = (0..500).map(|number| format!("{number:04}{}", "/".repeat(1_020)));
    let mut cart = cart_with_limit(1, names);
    let next = Vec::from_iter(cart[1..].iter().map(|waiter| waiter.name.clone()));
    cart.truncate(1 + client.inner.max_followers(&cart[0], &next));
    assert!(cart.len() > 2);
    assert_eq!(take(&client, &cart).await.len(), cart.len());
    for waiter in &cart {
        assert_eq!(
            client.release(Release::new(waiter, None, false)).await.unwrap(),
            ReleaseReply::Released
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server: make test-core"]
async fn g4_a_lock_that_another_client_has_used_and_released_still_gets_followers() {
    let fixture = Fixture::new().await;
    fixture.release(&fixture.hold(TTL).await.0).await;
    let theirs = fixture.create_foreign_node("lock-").await;
    fixture.raw.delete(&theirs, None).await.unwrap();
    fixture.release(&fixture.hold(TTL).await.0).await;
    assert_eq!(take(&fixture.zookeeper, &cart_with_limit(1, ["n", "x"])).await.len(), 2);
}
