//! Tests of the wake-up channel of a client.

use tokio::time::timeout;

use super::proxy::Proxy;
use super::*;
use crate::leases::registry::Inbox;
use crate::protocol::waiter::Notification;

/// Returns the number of clients that listen on this client's channel.
fn listeners(scene: &mut Scene) -> u64 {
    let channel = scene.redis.shared.prefix.channel(scene.redis.shared.client);
    let (_, count): (String, u64) = scene.command(&["PUBSUB", "NUMSUB", &channel]);
    count
}

/// Returns the next message that is not a bare wake-up.
async fn next_mail(inbox: &Inbox) -> Notification {
    let mail = async {
        loop {
            match inbox.next().await {
                Notification::Woken => {}
                mail => return mail,
            }
        }
    };
    expect_soon("mail", mail).await
}

#[tokio::test]
async fn g4_the_first_queued_answer_subscribes_and_then_everybody_looks() {
    let mut scene = Scene::new().await;
    let (place_held, token) = scene.hold(TTL).await;
    scene.attempt(&waiter("n", TTL)).await;
    tokio::time::sleep(ms(50)).await;
    assert_eq!(listeners(&mut scene), 0, "not before it is needed");
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let [first_mail, second_mail] =
        [&first, &second].map(|waiter| scene.registry.add_waiter(waiter.owner));
    queued(scene.intro(&first).await);
    assert_eq!(next_mail(&first_mail).await, Notification::Changed);
    assert_eq!(next_mail(&second_mail).await, Notification::Changed);
    queued(scene.intro(&second).await);
    assert_eq!(listeners(&mut scene), 1, "one per client");
    scene.redis.release(&place_held, Some(token), false).await.unwrap();
    let Notification::Granted(token) = next_mail(&first_mail).await else { panic!("no grant") };
    assert_eq!(scene.record().unwrap().0, token);
    let no_more = timeout(ms(50), next_mail(&second_mail)).await;
    assert!(no_more.is_err(), "{no_more:?}");
}

#[tokio::test]
async fn g4_a_broken_subscription_is_made_again_and_then_everybody_looks() {
    let mut scene = Scene::new().await;
    scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    scene.intro(&waiting).await;
    for _ in 0..3 {
        assert_eq!(next_mail(&inbox).await, Notification::Changed);
        assert_eq!(listeners(&mut scene), 1);
        let () = scene.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    }
    scene.server.restart();
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
}

#[tokio::test]
async fn g4_a_subscription_that_died_without_a_word_is_found_by_the_first_lost_message_slow() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port()).await;
    let (redis, registry) = connect(&proxy.url()).await;
    let scene = Scene::on(server).await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = registry.add_waiter(waiting.owner);
    queued(redis.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    proxy.black_hole();
    scene.redis.release(&holder, Some(token), false).await.unwrap();
    // The first look finds that its own connection is dead. The next look finds the grant.
    assert!(timeout(ms(300), redis.acquire(&waiting, AcquireMode::Poll)).await.is_err());
    let look = expect_soon("an answer", redis.acquire(&waiting, AcquireMode::Poll)).await;
    granted(look.unwrap());
    assert_eq!(next_mail(&inbox).await, Notification::Changed, "subscribed again");
}

#[tokio::test]
async fn g4_malformed_messages_are_ignored() {
    let mut scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    scene.intro(&waiting).await;
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    let channel = scene.redis.shared.prefix.channel(scene.redis.shared.client);
    let member = owner_value(&waiting, &scene.redis);
    for message in ["", "x", " 1", &member, &format!("{member} x"), &format!("lost {member}")] {
        let () = scene.command(&["PUBLISH", &channel, message]);
    }
    scene.redis.release(&holder, Some(token), false).await.unwrap();
    let Notification::Granted(token) = next_mail(&inbox).await else { panic!("no grant") };
    assert_eq!(scene.record().unwrap().0, token);
}
