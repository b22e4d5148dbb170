//! Tests of the wake-up channel of a client.

use fencelock_testkit::proxy::Proxy;
use tokio::time::timeout;

use super::*;
use crate::leases::events::Inbox;
use crate::protocol::waiter::Notification;

/// Returns the number of clients that listen on this client's channel.
fn listeners(fixture: &mut Fixture) -> u64 {
    let channel = fixture.redis.inner.context.channel();
    let (_, count): (String, u64) = fixture.command(&["PUBSUB", "NUMSUB", &channel]);
    count
}

/// Returns the next message that is not a bare wake-up.
async fn next_notification(inbox: &Inbox) -> Notification {
    let notification = async {
        loop {
            match inbox.next().await {
                Notification::Woken => {}
                notification => return notification,
            }
        }
    };
    expect_soon("a notification", notification).await
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_the_first_queued_reply_subscribes_and_then_all_waiters_poll() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.try_acquire(&waiter("n", TTL)).await;
    tokio::time::sleep(ms(50)).await;
    assert_eq!(listeners(&mut fixture), 0, "not before it is needed");
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let [first_inbox, second_inbox] =
        [&first, &second].map(|waiter| fixture.registry.add_waiter(waiter.owner));
    expect_queued(fixture.enqueue(&first).await);
    assert_eq!(next_notification(&first_inbox).await, Notification::Changed);
    assert_eq!(next_notification(&second_inbox).await, Notification::Changed);
    expect_queued(fixture.enqueue(&second).await);
    assert_eq!(listeners(&mut fixture), 1, "one per client");
    fixture.shift_last_grant(3_600);
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(next_notification(&first_inbox).await, Notification::Changed);
    let no_more = timeout(ms(50), next_notification(&second_inbox)).await;
    assert!(no_more.is_err(), "{no_more:?}");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_broken_subscription_is_restored_and_then_all_waiters_poll() {
    let mut fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    fixture.enqueue(&waiting).await;
    for _ in 0..3 {
        assert_eq!(next_notification(&inbox).await, Notification::Changed);
        assert_eq!(listeners(&mut fixture), 1);
        let () = fixture.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    }
    fixture.server.restart();
    assert_eq!(next_notification(&inbox).await, Notification::Changed);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_the_first_lost_message_reveals_a_dead_subscription_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    let (redis, registry) = connect(&proxy.redis_url()).await;
    let fixture = Fixture::on(server).await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = registry.add_waiter(waiting.owner);
    expect_queued(redis.acquire_one(&waiting, AcquireMode::Enqueue).await.unwrap());
    assert_eq!(next_notification(&inbox).await, Notification::Changed);
    proxy.pause_connections();
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    // The first poll finds that its own connection is dead. The next poll finds the grant.
    assert!(timeout(ms(300), redis.acquire_one(&waiting, AcquireMode::Poll)).await.is_err());
    let reply = expect_soon("a reply", redis.acquire_one(&waiting, AcquireMode::Poll)).await;
    expect_granted(reply.unwrap());
    assert_eq!(next_notification(&inbox).await, Notification::Changed, "subscribed again");
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_malformed_messages_are_ignored() {
    let mut fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    fixture.enqueue(&waiting).await;
    assert_eq!(next_notification(&inbox).await, Notification::Changed);
    let channel = fixture.redis.inner.context.channel();
    let member = owner_value(&waiting, &fixture.redis);
    for message in ["", "x", " 1", &member, &format!("{member} x"), &format!("lost {member}")] {
        let () = fixture.command(&["PUBLISH", &channel, message]);
    }
    assert!(timeout(ms(50), next_notification(&inbox)).await.is_err());
    fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
    assert_eq!(next_notification(&inbox).await, Notification::Changed);
}

/// A reader pauses after 64 KiB, and no new bytes arrive that would wake it again.
#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_long_replies_arrive_and_huge_ones_only_cost_the_connection() {
    let authority = fencelock_testkit::CertificateAuthority::new("trusted");
    let (cert, key) = authority.sign("server", "127.0.0.1", 2100);
    let [ca, cert, key] = [authority.ca_file(), cert, key].map(|path| path.display().to_string());
    for is_tls in [false, cfg!(feature = "aws-lc-rs")] {
        #[rustfmt::skip]
        let server = RedisServer::start_with(&[
            "--tls-port", fencelock_testkit::redis::SECOND_PORT,
            "--tls-cert-file", &cert,
            "--tls-key-file", &key,
            "--tls-auth-clients", "no",
            "--client-output-buffer-limit", "pubsub 0 0 0",
        ]);
        let mut fixture = Fixture::on(server).await;
        if is_tls {
            let url = target(&format!("rediss://127.0.0.1:{}", fixture.server.second_port()));
            let mut settings = settings(PREFIX);
            settings.tls.ca = Some((&ca).into());
            fixture.redis =
                Redis::connect(&url, &settings, fixture.registry.clone()).await.unwrap();
        }
        let (holder, token) = fixture.hold(TTL).await;
        let next = waiter("n", TTL);
        let inbox = fixture.registry.add_waiter(next.owner);
        expect_queued(fixture.enqueue(&next).await);
        assert_eq!(next_notification(&inbox).await, Notification::Changed);
        let channel = fixture.redis.inner.context.channel();
        let publish = "redis.call('PUBLISH', ARGV[1], redis.call('GET', KEYS[1]))";
        let name = Name::new("long").unwrap();

        let () = fixture.command(&["SETRANGE", &keys("long").lock, "70000000", "x"]);
        let error = fixture.redis.force_release(&name, None).await.unwrap_err();
        assert!(error.to_string().contains("too large"), "{error}");
        let () = fixture.command(&["EVAL", publish, "1", &keys("long").lock, &channel]);
        assert_eq!(next_notification(&inbox).await, Notification::Changed, "subscribed again");

        fixture.set(keys("long").lock, "x".repeat(1_000_000));
        let () = fixture.command(&["EVAL", publish, "1", &keys("long").lock, &channel]);
        let values =
            expect_soon("the long reply", fixture.redis.inner.router.holder_values(&name)).await;
        assert_eq!(values.unwrap()[0].len(), 1_000_000);
        // The waiter's heartbeat may have expired by now.
        fixture.poll(&next).await;
        fixture.redis.release(Release::new(&holder, Some(token), false)).await.unwrap();
        assert_eq!(next_notification(&inbox).await, Notification::Changed);
    }
}
