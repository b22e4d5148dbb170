//! Tests for wake-ups: by events, and by reads where there are no events.

use tokio::time::timeout;

use super::*;
use crate::leases::registry::Inbox;
use crate::protocol::owner::ClientId;
use crate::protocol::waiter::Notification;
use crate::runtime::clock;

/// A time that never passes during a test.
const LONG: Duration = ms(600_000);

/// Returns the next notice that is more than a wake-up.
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

/// Returns the token of the next grant that an event reports. Skips earlier requests to look.
async fn next_grant(inbox: &Inbox) -> u64 {
    loop {
        if let Notification::Granted(token) = next_mail(inbox).await {
            return token;
        }
    }
}

async fn no_mail(inbox: &Inbox, within: Duration) {
    let mail = timeout(within, next_mail(inbox)).await;
    assert!(mail.is_err(), "{mail:?}");
}

/// Returns the cursor ids of the change streams of the scene's client.
async fn streams(scene: &Scene) -> Vec<i64> {
    streams_of(scene, scene.mongo.shared.client).await
}

async fn streams_of(scene: &Scene, client: ClientId) -> Vec<i64> {
    let client = client.to_string();
    let admin = scene.mongo.shared.driver.database("admin");
    let command = doc! {
        "aggregate": 1,
        "pipeline": [
            { "$currentOp": { "idleCursors": true, "localOps": true } },
            { "$match": { "cursor.cursorId": { "$exists": true } } },
        ],
        "cursor": {},
    };
    let answer = admin.run_command(command).await.unwrap();
    let rows = answer.get_document("cursor").unwrap().get_array("firstBatch").unwrap().clone();
    let of_client = |row: &&Bson| {
        let text = row.to_string();
        text.contains("$changeStream") && text.contains(&client)
    };
    let id = |row: &Bson| row.as_document()?.get_document("cursor").ok()?.get_i64("cursorId").ok();
    rows.iter().filter(of_client).filter_map(id).collect()
}

/// Waits for the client's only change stream. Between two requests for events, the server may not
/// show it for a moment.
async fn listening(scene: &Scene) -> i64 {
    let found = async {
        loop {
            match streams(scene).await[..] {
                [stream] => return stream,
                [] => tokio::time::sleep(ms(2)).await,
                _ => panic!("more than one for a client"),
            }
        }
    };
    expect_soon("a change stream", found).await
}

#[tokio::test]
async fn g5_a_release_wakes_the_one_that_it_hands_the_lock_to_and_nobody_else_slow() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    scene.attempt(&waiter("n", TTL)).await;
    assert!(streams(&scene).await.is_empty(), "not before it is needed");
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let [first_mail, second_mail] =
        [&first, &second].map(|waiter| scene.registry.add_waiter(waiter.owner));
    let min_token = queued(scene.intro(&first).await).min_token;
    scene.intro(&second).await;
    listening(&scene).await;
    scene.release(&holder, token).await;
    let token = next_grant(&first_mail).await;
    assert_eq!(token, number(&scene.document().await, "t"));
    assert!(token >= min_token);
    no_mail(&second_mail, ms(100)).await;
    listening(&scene).await;
}

#[tokio::test]
async fn g5_events_reach_waiters_of_other_clients() {
    let scene = Scene::new().await;
    let (other, registry) = connect(&scene.url, &scene.collection).await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = registry.add_waiter(waiting.owner);
    queued(other.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    scene.release(&holder, token).await;
    assert!(matches!(next_mail(&inbox).await, Notification::Granted(_) | Notification::Changed));
}

/// The server would keep the stream for minutes, with megabytes of memory.
#[tokio::test]
async fn g7_a_client_that_ends_leaves_no_stream_on_the_server_slow() {
    let scene = Scene::new().await;
    scene.hold(TTL).await;
    for closes in [true, false] {
        let other = scene.client().await;
        let client = other.shared.client;
        queued(other.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
        wait_until("a change stream", || async { !streams_of(&scene, client).await.is_empty() })
            .await;
        if closes {
            other.close().await.unwrap();
        }
        drop(other);
        wait_until("its end", || async { streams_of(&scene, client).await.is_empty() }).await;
    }
}

#[tokio::test]
async fn g4_a_grant_while_no_stream_was_open_is_found_when_it_opens_again_slow() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    scene.intro(&waiting).await;
    let cursor = listening(&scene).await;
    let kill = doc! {
        "killCursors": scene.mongo.shared.store.collection.as_str(), "cursors": [cursor],
    };
    scene.mongo.shared.store.database.run_command(kill).await.unwrap();
    scene.release(&holder, token).await;
    // Either an event or a read reports the grant.
    let mail = next_mail(&inbox).await;
    assert!(matches!(mail, Notification::Granted(_) | Notification::Changed), "{mail:?}");
    wait_until("another stream", || async {
        streams(&scene).await.iter().any(|stream| *stream != cursor)
    })
    .await;
}

#[tokio::test]
async fn g4_a_grant_from_before_the_first_stream_is_found_when_it_opens() {
    let scene = Scene::new().await;
    let (holder, _) = scene.hold(TTL).await;
    // Simulates a handover that happened before the waiter got its answer "queued".
    let inbox = scene.registry.add_waiter(holder.owner);
    let shared = &scene.mongo.shared;
    shared.waiting.enter(holder.owner, &holder.name, 0, false, LONG, clock::Instant::now());
    shared.watch.start();
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
}

/// Simulates a connection that died silently.
#[tokio::test]
async fn g4_a_stream_that_falls_silent_is_replaced_slow() {
    let scene = Scene::at(&format!("{}&appName=silent", url("FENCELOCK_TEST_MONGODB_URL"))).await;
    scene.hold(LONG).await;
    let silence = doc! {
        "configureFailPoint": "failCommand",
        "mode": { "times": 1 },
        "data": {
            "appName": "silent",
            "failCommands": ["getMore"],
            "blockConnection": true,
            "blockTimeMS": 10_000,
        },
    };
    scene.mongo.shared.driver.database("admin").run_command(silence).await.unwrap();
    let waiting = waiter("n", TTL);
    let _mailbox = scene.registry.add_waiter(waiting.owner);
    queued(scene.intro(&waiting).await);
    let cursor = listening(&scene).await;
    wait_until("another stream", || async {
        streams(&scene).await.iter().any(|stream| *stream != cursor)
    })
    .await;
}

#[tokio::test]
async fn g4_a_listener_cancelled_before_its_first_step_starts_again_slow() {
    let scene = Scene::new().await;
    let other = tokio::runtime::Builder::new_current_thread().build().unwrap();
    {
        let _inside = other.enter();
        scene.mongo.shared.watch.start();
    }
    other.shutdown_background();
    scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let _mailbox = scene.registry.add_waiter(waiting.owner);
    queued(scene.intro(&waiting).await);
    listening(&scene).await;
}

#[tokio::test]
async fn g4_one_connection_in_the_url_is_not_all_that_locks_get_slow() {
    let scene = Scene::at(&format!("{}&maxPoolSize=1", url("FENCELOCK_TEST_MONGODB_URL"))).await;
    scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let _mailbox = scene.registry.add_waiter(waiting.owner);
    queued(scene.intro(&waiting).await);
    listening(&scene).await;
    // The stream keeps its connection for 2.5 s at a time.
    let start = Instant::now();
    for _ in 0..10 {
        let other = waiter("m", TTL);
        let token = granted(scene.intro(&other).await);
        scene.release(&other, token).await;
    }
    assert!(start.elapsed() < ms(20_000), "{:?}", start.elapsed());
}

#[tokio::test]
async fn g4_a_dropped_collection_wakes_everybody_slow() {
    let scene = Scene::new().await;
    scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    scene.intro(&waiting).await;
    listening(&scene).await;
    scene.raw.drop().await.unwrap();
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    assert_eq!(scene.again(&waiting).await, AcquireReply::Gone);
}

#[tokio::test]
async fn g4_the_first_in_line_looks_when_the_holders_time_is_over_slow() {
    let scene = Scene::new().await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    let (_, token) = scene.hold(ms(6_000)).await;
    queued(scene.intro(&waiting).await);
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    assert!(granted(scene.again(&waiting).await) > token);
}

/// The new holder dies right after the handover, long before any waiter's next look.
#[tokio::test]
async fn g4_who_becomes_first_in_line_looks_when_the_next_holders_time_is_over_slow() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(LONG).await;
    let dead = waiter("n", TTL);
    let other = scene.client().await;
    queued(other.acquire(&dead, AcquireMode::Enqueue).await.unwrap());
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    assert!(!queued(scene.intro(&waiting).await).first);
    listening(&scene).await;
    scene.release(&holder, token).await;
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    granted(scene.again(&waiting).await);
}

#[tokio::test]
async fn g4_one_behind_a_dead_first_looks_a_second_later_slow() {
    let scene = Scene::new().await;
    scene.hold(ms(6_000)).await;
    let other = scene.client().await;
    queued(other.acquire(&waiter("n", ms(300)), AcquireMode::Enqueue).await.unwrap());
    other.close().await.unwrap();
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    assert!(!queued(scene.intro(&waiting).await).first);
    assert_eq!(next_mail(&inbox).await, Notification::Changed);
    granted(scene.again(&waiting).await);
}

#[tokio::test]
async fn g4_a_standalone_server_is_read_until_the_lock_is_there() {
    let scene = Scene::standalone().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    queued(scene.intro(&waiting).await);
    no_mail(&inbox, ms(150)).await;
    scene.release(&holder, token).await;
    assert_eq!(next_mail(&inbox).await, Notification::Changed, "a read is a hint, never a grant");
    assert!(granted(scene.again(&waiting).await) > token);
    let info = scene.mongo.inspect(&waiting.name).await.unwrap();
    assert_eq!(info.owner, Some(waiting.owner.to_string()));
}

#[tokio::test]
async fn g1_malformed_events_are_ignored_slow() {
    let scene = Scene::new().await;
    let (holder, token) = scene.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = scene.registry.add_waiter(waiting.owner);
    scene.intro(&waiting).await;
    listening(&scene).await;
    // Gives the client time to read all names once, which finds nothing.
    tokio::time::sleep(ms(50)).await;
    let client = scene.mongo.shared.client;
    let owner = waiting.owner;
    for word in [
        format!("{client}:"),
        format!("{client}:x:5"),
        format!("{client}:{owner}"),
        format!("{client}:{owner}:x"),
        format!("{client}:{owner}:-1"),
    ] {
        scene.set(doc! { "w": { "$literal": format!(" {word}") } }).await;
    }
    no_mail(&inbox, ms(200)).await;
    scene.release(&holder, token).await;
    let token = next_grant(&inbox).await;
    assert_eq!(token, number(&scene.document().await, "t"));
}
