//! Tests for wake-ups: by events, and by reads where there are no events.

use fencelock_testkit::proxy::Proxy;
use tokio::time::timeout;

use super::*;
use crate::backend::mongodb::waiters::Position;
use crate::leases::events::Inbox;
use crate::protocol::messages::NO_LIMIT;
use crate::protocol::owner::ClientId;
use crate::protocol::waiter::Notification;

/// A time that never passes during a test.
const LONG_TTL: Duration = ms(600_000);

/// Returns the next notice that is more than a wake-up.
async fn next_notice(inbox: &Inbox) -> Notification {
    let notice = async {
        loop {
            match inbox.next().await {
                Notification::Woken => {}
                notice => return notice,
            }
        }
    };
    expect_soon("a notice", notice).await
}

async fn assert_no_notice(inbox: &Inbox, within: Duration) {
    let notice = timeout(within, next_notice(inbox)).await;
    assert!(notice.is_err(), "{notice:?}");
}

/// Returns the cursor ids of the change streams of the fixture's client.
async fn streams(fixture: &Fixture) -> Vec<i64> {
    streams_of(fixture, fixture.mongo.inner.client).await
}

async fn streams_of(fixture: &Fixture, client: ClientId) -> Vec<i64> {
    let client = client.to_string();
    let admin = fixture.mongo.inner.store.database().client().database("admin");
    let command = doc! {
        "aggregate": 1,
        "pipeline": [
            { "$currentOp": { "idleCursors": true, "localOps": true } },
            { "$match": { "cursor.cursorId": { "$exists": true } } },
        ],
        "cursor": {},
    };
    let reply = admin.run_command(command).await.unwrap();
    let rows = reply.get_document("cursor").unwrap().get_array("firstBatch").unwrap().clone();
    let of_client = |row: &&Bson| {
        let text = row.to_string();
        text.contains("$changeStream") && text.contains(&client)
    };
    let id = |row: &Bson| row.as_document()?.get_document("cursor").ok()?.get_i64("cursorId").ok();
    rows.iter().filter(of_client).filter_map(id).collect()
}

/// Waits for the client's only change stream. Between two requests for events, the server may not
/// show it for a moment.
async fn wait_for_stream(fixture: &Fixture) -> i64 {
    let found = async {
        loop {
            match streams(fixture).await[..] {
                [stream] => return stream,
                [] => tokio::time::sleep(ms(2)).await,
                _ => panic!("more than one for a client"),
            }
        }
    };
    expect_soon("a change stream", found).await
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g5_a_release_wakes_only_the_next_holder_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    fixture.try_acquire(&waiter("n", TTL)).await;
    assert!(streams(&fixture).await.is_empty(), "not before it is needed");
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let [first_inbox, second_inbox] =
        [&first, &second].map(|waiter| fixture.registry.add_waiter(waiter.owner));
    expect_queued(fixture.enqueue(&first).await);
    fixture.enqueue(&second).await;
    wait_for_stream(&fixture).await;
    fixture.release(&holder, token).await;
    assert_eq!(next_notice(&first_inbox).await, Notification::Changed);
    assert_no_notice(&second_inbox, ms(100)).await;
    wait_for_stream(&fixture).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_events_reach_waiters_of_other_clients() {
    let fixture = Fixture::new().await;
    let (other, registry) = connect(&fixture.url, &fixture.collection).await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = registry.add_waiter(waiting.owner);
    expect_queued(other.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    // The second waiter keeps the stream open, and no read can wake the first.
    expect_queued(other.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
    other.inner.monitor.waiters().remove(&waiting.name, waiting.owner);
    wait_until("a stream", || async { other.inner.monitor.waiters().has_stream }).await;
    fixture.release(&holder, token).await;
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_release_wakes_a_waiter_of_its_own_client_without_events_or_reads() {
    let fixture = Fixture::standalone().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    expect_queued(fixture.enqueue(&waiting).await);
    fixture.mongo.inner.monitor.waiters().remove(&waiting.name, waiting.owner);
    fixture.release(&holder, token).await;
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
}

/// The server would keep the stream for minutes, with megabytes of memory.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g7_a_closed_or_dropped_client_leaves_no_stream_on_the_server_slow() {
    let fixture = Fixture::new().await;
    fixture.hold(LONG_TTL).await;
    let hello =
        fixture.mongo.inner.store.database().run_command(doc! { "hello": 1 }).await.unwrap();
    let (_, port) = hello.get_str("me").unwrap().split_once(':').unwrap();
    let proxy = Proxy::to(port.parse().unwrap());
    let url = format!("mongodb://{}/?directConnection=true", proxy.host());
    // With a delay, the client closes before it has the id of the new cursor.
    for (closes, delay) in [(true, 0), (false, 0), (true, 200), (false, 200)] {
        proxy.delay(ms(delay));
        let (other, _) = connect(&url, &fixture.collection).await;
        let client = other.inner.client;
        expect_queued(other.acquire(&waiter("n", TTL), AcquireMode::Enqueue).await.unwrap());
        wait_until("a change stream", || async { !streams_of(&fixture, client).await.is_empty() })
            .await;
        if closes {
            other.close().await.unwrap();
        }
        drop(other);
        wait_until("its end", || async { streams_of(&fixture, client).await.is_empty() }).await;
    }
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_grant_while_no_stream_was_open_is_found_when_it_opens_again_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    fixture.enqueue(&waiting).await;
    let cursor = wait_for_stream(&fixture).await;
    let kill = doc! {
        "killCursors": fixture.mongo.inner.store.collection.as_str(), "cursors": [cursor],
    };
    fixture.mongo.inner.store.database().run_command(kill).await.unwrap();
    fixture.release(&holder, token).await;
    // Either an event or a read reports the grant.
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
    expect_queued(fixture.enqueue(&waiter("n", TTL)).await);
    wait_until("another stream", || async {
        streams(&fixture).await.iter().any(|stream| *stream != cursor)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_grant_from_before_the_first_stream_is_found_when_it_opens() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    // Simulates a handover that happened before the waiter got its reply "queued".
    let inbox = fixture.registry.add_waiter(holder.owner);
    fixture.mongo.inner.monitor.watch(&holder, Position { ahead: 1, expires_in_ms: 600_000 });
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
}

/// Simulates a connection that died silently.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_stream_that_falls_silent_is_replaced_slow() {
    let fixture =
        Fixture::at(&format!("{}&appName=silent", url("FENCELOCK_TEST_MONGODB_URL"))).await;
    fixture.hold(LONG_TTL).await;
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
    let waiting = waiter("n", TTL);
    let _inbox = fixture.registry.add_waiter(waiting.owner);
    expect_queued(fixture.enqueue(&waiting).await);
    let cursor = wait_for_stream(&fixture).await;
    let admin = fixture.mongo.inner.store.database().client().database("admin");
    admin.run_command(silence).await.unwrap();
    wait_until("another stream", || async {
        streams(&fixture).await.iter().any(|stream| *stream != cursor)
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_pool_size_of_one_in_the_url_does_not_stall_locks_slow() {
    let fixture =
        Fixture::at(&format!("{}&maxPoolSize=1", url("FENCELOCK_TEST_MONGODB_URL"))).await;
    fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let _inbox = fixture.registry.add_waiter(waiting.owner);
    expect_queued(fixture.enqueue(&waiting).await);
    wait_for_stream(&fixture).await;
    // The stream keeps its connection for a second at a time.
    let start = Instant::now();
    for _ in 0..10 {
        let other = waiter("m", TTL);
        let token = expect_granted(fixture.enqueue(&other).await);
        fixture.release(&other, token).await;
    }
    assert!(start.elapsed() < ms(20_000), "{:?}", start.elapsed());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g2_the_read_of_a_watched_lease_never_takes_the_connection_of_a_renewal() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(LONG_TTL).await;
    let reads = async || {
        let stages = [doc! { "$indexStats": {} }, doc! { "$match": { "name": "_id_" } }];
        let mut rows = fixture.raw.aggregate(stages).await.unwrap();
        assert!(rows.advance().await.unwrap());
        number(rows.deserialize_current().unwrap().get_document("accesses").unwrap(), "ops")
    };
    let inner = &fixture.mongo.inner;
    let acquires = inner.ordinary_requests.acquire_many(inner.pool_size / 2).await;
    let before = reads().await;
    let _watch = fixture.mongo.watch(Renewal::new(holder, token));
    wait_for_stream(&fixture).await;
    tokio::time::sleep(ms(200)).await;
    assert_eq!(reads().await, before);
    drop(acquires);
    wait_until("the read", || async { reads().await > before }).await;
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_dropped_collection_wakes_all_waiters_slow() {
    let fixture = Fixture::new().await;
    fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    fixture.enqueue(&waiting).await;
    wait_for_stream(&fixture).await;
    fixture.raw.drop().await.unwrap();
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
    assert_eq!(fixture.poll(&waiting).await, AcquireReply::Gone);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_the_first_waiter_is_woken_when_the_lease_expires_slow() {
    let fixture = Fixture::new().await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    let (_, token) = fixture.hold(ms(6_000)).await;
    expect_queued(fixture.enqueue(&waiting).await);
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
    assert!(expect_granted(fixture.poll(&waiting).await) > token);
}

/// The claim window ends long before any waiter's next poll.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_dead_process_with_two_waiters_costs_one_claim_window_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(LONG_TTL).await;
    let other = fixture.client().await;
    for dead in [0; 2].map(|_| first_time_waiter(TTL, 1)) {
        expect_queued(other.acquire(&dead, AcquireMode::Enqueue).await.unwrap());
    }
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    assert!(!expect_queued(fixture.enqueue(&waiting).await).first);
    wait_for_stream(&fixture).await;
    fixture.release(&holder, token).await;
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
    expect_granted(fixture.poll(&waiting).await);
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_waiter_behind_a_dead_one_is_woken_too_slow() {
    let fixture = Fixture::new().await;
    fixture.hold(ms(6_000)).await;
    let other = fixture.client().await;
    expect_queued(other.acquire(&waiter("n", ms(300)), AcquireMode::Enqueue).await.unwrap());
    other.close().await.unwrap();
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    assert!(!expect_queued(fixture.enqueue(&waiting).await).first);
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
    expect_granted(fixture.poll(&waiting).await);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_standalone_server_is_read_until_the_lock_is_granted() {
    let fixture = Fixture::standalone().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    expect_queued(fixture.enqueue(&waiting).await);
    assert_no_notice(&inbox, ms(150)).await;
    fixture.client().await.release(&holder, Some(token), false).await.unwrap();
    assert_eq!(next_notice(&inbox).await, Notification::Changed, "a read is a hint, never a grant");
    assert!(expect_granted(fixture.poll(&waiting).await) > token);
    let info = fixture.mongo.inspect(&waiting.name).await.unwrap();
    assert_eq!(info.owner, Some(waiting.owner.to_string()));
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g1_malformed_events_are_ignored_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    fixture.enqueue(&waiting).await;
    wait_for_stream(&fixture).await;
    // Gives the client time to read all names once, which finds nothing.
    tokio::time::sleep(ms(50)).await;
    let client = fixture.mongo.inner.client;
    let owner = waiting.owner;
    for waiter_ref in [
        format!("{client}:"),
        format!("{client}:x:5"),
        format!("{client}:{owner}:"),
        format!("{client}:{owner}:x"),
        format!("{client}:{owner}:-1"),
    ] {
        fixture.set(doc! { "w": { "$literal": format!(" {waiter_ref}") } }).await;
    }
    assert_no_notice(&inbox, ms(200)).await;
    fixture.release(&holder, token).await;
    assert_eq!(next_notice(&inbox).await, Notification::Changed);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_cooldown_wakes_the_first_waiter() {
    let fixture = Fixture::new().await;
    let other = fixture.client().await;
    let readers = [0; 2].map(|_| waiter_with_limit("n", LONG_TTL, "", NO_LIMIT));
    let mut tokens = Vec::new();
    for reader in &readers {
        tokens.push(expect_granted(fixture.enqueue(reader).await));
    }
    let [impatient, dead, first, second] = [0; 4].map(|_| waiter("n", TTL));
    let [inbox, _second_inbox] =
        [&first, &second].map(|waiter| fixture.registry.add_waiter(waiter.owner));
    for waiter in [&impatient, &dead, &first, &second] {
        expect_queued(fixture.enqueue(waiter).await);
    }
    // Now no read can wake the first waiter, only an event.
    fixture.mongo.inner.monitor.waiters().remove(&first.name, first.owner);
    for waiter in [&first, &second] {
        fixture.set_time(&queue_field(waiter, "s"), 3_600_000).await;
    }
    let field = async || fixture.document().await.get_str("w").unwrap().to_owned();
    let expected = |first: &LockRequest, caller: &LockRequest| {
        format!(" {}:{} {}", fixture.mongo.inner.client, first.owner, caller.owner)
    };
    fixture.withdraw(&impatient).await;
    assert_eq!(field().await, "", "there is no cooldown yet");
    fixture.set_time(&queue_field(&dead, "s"), -60_000).await;
    wait_for_stream(&fixture).await;
    for (reader, token) in readers.iter().zip(tokens) {
        retry_request(|| {
            other
                .0
                .release(Release { cooldown: LONG_TTL, ..Release::new(reader, Some(token), false) })
        })
        .await
        .unwrap();
        assert_eq!(field().await, expected(&first, reader));
        assert_eq!(next_notice(&inbox).await, Notification::Changed);
    }
    fixture.withdraw(&first).await;
    assert_eq!(field().await, expected(&second, &first));
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn a_failed_read_wakes_each_waiter_once_slow() {
    let fixture = Fixture::new().await;
    fixture.hold(LONG_TTL).await;
    let hello =
        fixture.mongo.inner.store.database().run_command(doc! { "hello": 1 }).await.unwrap();
    let (_, port) = hello.get_str("me").unwrap().split_once(':').unwrap();
    let proxy = Proxy::to(port.parse().unwrap());
    let url = format!("mongodb://{}/?directConnection=true", proxy.host());
    let (target, _) = BackendUrl::parse(&url).unwrap();
    let mut settings = settings(&fixture.collection);
    settings.request_timeout = ms(1_000);
    let other = MongoDb::connect(&target, &settings, fixture.registry.clone()).await.unwrap();
    let mut inboxes = Vec::new();
    for waiting in [0; 2].map(|_| waiter("n", TTL)) {
        inboxes.push(fixture.registry.add_waiter(waiting.owner));
        retry_request(|| other.acquire_one(&waiting, AcquireMode::Enqueue)).await.unwrap();
    }
    proxy.cut();
    for inbox in &inboxes {
        assert_eq!(next_notice(inbox).await, Notification::Changed);
    }
    assert_eq!(other.inner.monitor.waiters().next_read_at(), None);
}
