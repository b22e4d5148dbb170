//! Tests of inspect, list and force_release.

use super::*;
use crate::diagnostics::info::{LockInfo, LockState};
use crate::protocol::messages::{ReleaseReply, RenewReply, Renewal};
use crate::{ErrorKind, Result};

impl Fixture {
    async fn inspect(&self, name: &str) -> Result<LockInfo> {
        self.redis.inspect(&Name::new(name).unwrap()).await
    }

    async fn force_release(&self, name: &str) -> Result<bool> {
        self.redis.force_release(&Name::new(name).unwrap(), None).await
    }

    async fn names(&self) -> Vec<String> {
        self.redis.list().await.unwrap().into_iter().map(|info| info.name).collect()
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn inspect_shows_the_times_of_holder_and_queue_and_writes_nothing() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    fixture.enqueue(&waiter("n", TTL)).await;
    fixture.enqueue(&waiter("n", TTL)).await;
    // 10 ms longer than the assertion needs, because the server's clock measures the time.
    tokio::time::sleep(ms(40)).await;
    let keys_before = fixture.all_keys();
    let info = fixture.inspect("n").await.unwrap();
    for time in [info.held.unwrap(), info.queue[0].waiting, info.queue[1].waiting] {
        assert!((ms(30)..ms(20_000)).contains(&time));
    }
    assert_just_below(info.ttl_left.unwrap().as_millis() as i64, TTL);
    assert_eq!(fixture.all_keys(), keys_before);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn inspect_shows_free_and_foreign_locks() {
    let mut fixture = Fixture::new().await;
    let info = fixture.inspect("n").await.unwrap();
    assert_eq!(info.state, LockState::Free);
    assert!(info.owner.is_none() && info.token.is_none() && info.ttl_left.is_none());
    let (waiter, token) = fixture.hold(TTL).await;
    fixture.redis.release(Release::new(&waiter, Some(token), false)).await.unwrap();
    assert_eq!(fixture.inspect("n").await.unwrap().token, None, "the lock is free");

    let value = [b"\xff", "x".repeat(5000).as_bytes()].concat();
    fixture.set(keys("n").lock, value);
    let info = fixture.inspect("n").await.unwrap();
    assert_eq!(info.state, LockState::Foreign);
    assert!(info.owner.unwrap().starts_with("\u{fffd}xxx"));
    assert_eq!((info.ttl_left, info.token, info.held), (None, None, None));
    let () = fixture.command(&["PEXPIRE", &keys("n").lock, "9000"]);
    let left = fixture.inspect("n").await.unwrap().ttl_left.unwrap();
    assert_just_below(left.as_millis() as i64, ms(9_000));

    fixture.set(keys("n").lock, "fl7:x");
    assert_eq!(fixture.inspect("n").await.unwrap_err().kind(), ErrorKind::Unsupported);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn list_shows_only_locks_with_holders_or_waiters() {
    let mut fixture = Fixture::new().await;
    let mut expected = vec![];
    for n in 0..1200 {
        expected.push(format!("orders/{n}"));
    }
    expected.extend(["*".to_owned(), "{a}b".to_owned(), "é\n".to_owned()]);
    let replies =
        expected.iter().map(|n| fixture.redis.acquire_one(&waiter(n, TTL), AcquireMode::Enqueue));
    for reply in futures_util::future::join_all(replies).await {
        expect_granted(reply.unwrap());
    }
    fixture.set(format!("{PREFIX}foreign"), "theirs");
    expected.push("foreign".to_owned());
    // This lock is free at the moment, but has a waiter.
    let (_, _) = fixture.hold(TTL).await;
    fixture.enqueue(&waiter("n", TTL)).await;
    fixture.expire_lock();
    expected.push("n".to_owned());
    // These keys aren't locks: other types, other prefixes, invalid names, records and tombstones.
    let () = fixture.command(&["LPUSH", &format!("{PREFIX}list"), "x"]);
    fixture.set("fencelockX", "x");
    fixture.set("other:x", "x");
    fixture.set([PREFIX.as_bytes(), b"\xff"].concat(), "x");
    fixture.set(PREFIX, "x");
    fixture.set(format!("{PREFIX}~fl9:x"), "x");
    fixture.redis.release(Release::new(&waiter("left", TTL), None, true)).await.unwrap();
    expected.sort();
    let mut names = fixture.names().await;
    names.sort();
    assert_eq!(names, expected);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn list_with_an_empty_prefix_shows_only_locks_of_this_library() {
    let mut fixture = Fixture::new().await;
    fixture.redis = connect_with_prefix(&fixture.server.url(), "").await;
    acquire_after_grace(&fixture.redis).await;
    fixture.set("session:1", "not a lock");
    fixture.set("foreign", "theirs");
    fixture.enqueue(&waiter("foreign", TTL)).await;
    let mut names = fixture.names().await;
    names.sort();
    assert_eq!(names, ["foreign", "n"]);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn list_takes_the_prefix_literally() {
    let mut fixture = Fixture::new().await;
    for (prefix, other) in [("a*b?", "axxbxn"), ("[a-c]:", "b:n"), ("\\d", "dn"), ("^]-", "^n")] {
        let redis = connect_with_prefix(&fixture.server.url(), prefix).await;
        acquire_after_grace(&redis).await;
        fixture.set(other, "x");
        let names: Vec<_> = redis.list().await.unwrap().into_iter().map(|i| i.name).collect();
        assert_eq!(names, ["n"], "{prefix}");
    }
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn force_release_ends_the_lease_notifies_its_client_and_hands_over() {
    let mut fixture = Fixture::new().await;
    let mut listener = raw(fixture.server.port());
    let mut inbox = listener.as_pubsub();
    inbox.subscribe(fixture.redis.inner.context.channel()).unwrap();
    assert!(!fixture.force_release("n").await.unwrap(), "the lock is free");
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    fixture.enqueue(&waiting).await;
    assert!(fixture.force_release("n").await.unwrap());
    let messages: Vec<String> =
        (0..2).map(|_| inbox.get_message().unwrap().get_payload().unwrap()).collect();
    assert_eq!(messages[0], format!("lost {}", owner_value(&holder, &fixture.redis)));
    assert_eq!(messages[1], format!("poll {}", owner_value(&waiting, &fixture.redis)));
    // The old holder can neither renew nor release, and the next holder keeps the lock.
    let lease = Renewal::new(holder.clone(), token);
    let renewed = fixture.redis.renew(vec![lease]).await.unwrap().remove(0).unwrap();
    assert_eq!(renewed, RenewReply::Lost);
    let reply = fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(reply, ReleaseReply::Lost);
    assert_eq!(fixture.get(&keys("n").lock), Some(owner_value(&waiting, &fixture.redis)));
    assert_eq!(fixture.record().unwrap().2, token.get());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn force_release_ends_a_foreign_lease_but_not_a_newer_layout() {
    let mut fixture = Fixture::new().await;
    fixture.set(keys("n").lock, b"\xff\x00 any bytes".to_vec());
    assert!(fixture.force_release("n").await.unwrap());
    assert!(fixture.all_keys().is_empty());
    fixture.set(keys("n").lock, "fl2:x");
    assert_eq!(fixture.force_release("n").await.unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(fixture.get(&keys("n").lock).as_deref(), Some("fl2:x"));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_a_token_never_ends_a_foreign_lease_that_follows_its_own() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.set(keys("n").lock, "theirs");
    assert!(!fixture.redis.force_release(&holder.name, Some(token)).await.unwrap());
    assert_eq!(fixture.get(&keys("n").lock).as_deref(), Some("theirs"));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn inspect_shows_a_token_for_each_of_many_readers() {
    let fixture = Fixture::new().await;
    let readers = Vec::from_iter((0..1_100).map(|_| limited("n", TTL * 10, u32::MAX)));
    for readers in readers.chunks(100) {
        futures_util::future::join_all(readers.iter().map(|reader| fixture.enqueue(reader))).await;
    }
    let holders = fixture.inspect("n").await.unwrap().holders;
    assert_eq!(holders.iter().filter_map(|holder| holder.token).count(), 1_100);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g6_force_release_never_ends_a_newer_lease_than_it_read() {
    let mut fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    let names = keys("n");
    let seen = owner_value(&holder, &fixture.redis);
    fixture.expire_lock();
    let (next, _) = fixture.hold(TTL).await;
    let router = &fixture.redis.inner.router;
    let reply = router.run(&router.force_release_call(&holder.name, seen.as_bytes())).await;
    assert_eq!(reply.unwrap(), redis::Value::Int(0));
    assert_eq!(fixture.get(&names.lock), Some(owner_value(&next, &fixture.redis)));
}
