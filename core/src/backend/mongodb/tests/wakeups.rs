//! Tests for wake-ups: by reads, and by the client's own releases.

use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use tokio::time::timeout;

use super::*;
use crate::backend::mongodb::waiters::{Poll, Position, WaiterTable};
use crate::leases::events::Inbox;
use crate::protocol::messages::{NO_LIMIT, Queued};
use crate::protocol::waiter::Notification;
use crate::runtime::clock;

/// A time that never passes during a test.
const LONG_TTL: Duration = ms(600_000);

/// Waits until the waiter is woken for more than an early claim.
async fn woken(mongo: &MongoDb, waiter: &LockRequest, inbox: &Inbox) {
    let notice =
        async { while inbox.next().await != Notification::Changed || is_asleep(mongo, waiter) {} };
    expect_soon("a wake-up", notice).await;
}

pub(super) fn is_asleep(mongo: &MongoDb, waiter: &LockRequest) -> bool {
    mongo.inner.monitor.waiters().begin_poll(waiter, Default::default()) != Poll::Claim
}

async fn assert_no_notice(inbox: &Inbox, within: Duration) {
    let notice = async { while inbox.next().await != Notification::Changed {} };
    assert!(timeout(within, notice).await.is_err());
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g5_a_release_wakes_only_the_next_holder_slow() {
    let fixture = Fixture::new().await;
    let (holder, token) = fixture.hold(TTL).await;
    let [first, second] = [waiter("n", TTL), waiter("n", TTL)];
    let [first_inbox, second_inbox] =
        [&first, &second].map(|waiter| fixture.registry.add_waiter(waiter.owner));
    expect_queued(fixture.enqueue(&first).await);
    fixture.enqueue(&second).await;
    fixture.release(&holder, token).await;
    woken(&fixture.mongo, &first, &first_inbox).await;
    assert!(timeout(ms(100), woken(&fixture.mongo, &second, &second_inbox)).await.is_err());
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_an_early_claim_writes_nothing_until_the_lock_is_reserved() {
    let fixture = Fixture::new().await;
    let (other, registry) = connect(&fixture.url, &fixture.collection).await;
    let (holder, token) = fixture.hold(LONG_TTL).await;
    let waiting = waiter("n", LONG_TTL);
    let inbox = registry.add_waiter(waiting.owner);
    expect_queued(other.acquire(&waiting, AcquireMode::Enqueue).await.unwrap());
    // On the table's clock, the wait has just begun, however slow the machine is.
    let claim_early = async || {
        let mut table = WaiterTable::default();
        let (now, position) =
            (clock::Instant::now(), Position { ahead: 0, expires_in_ms: 600_000 });
        table.insert(&waiting, true, position, now);
        assert_eq!(table.take_due(now.plus(ms(5)), true).claims, [waiting.owner]);
        *other.inner.monitor.waiters() = table;
        other.inner.acquire(&waiting, AcquireMode::Poll).await.unwrap()
    };
    let before = fixture.document().await;
    let queued = expect_queued(claim_early().await);
    assert!(queued.first && queued.remaining.is_some_and(|left| left <= ms(10_000)), "{queued:?}");
    assert_eq!(fixture.document().await, before);
    fixture.release(&holder, token).await;
    woken(&other, &waiting, &inbox).await;
    assert!(expect_granted(claim_early().await) > token);
    assert_eq!(other.inner.monitor.waiters().next_due_at(), None);
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g5_a_release_wakes_a_waiter_of_its_own_client_without_a_read() {
    let fixture = Fixture::standalone().await;
    let (holder, token) = fixture.hold(TTL).await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    expect_queued(fixture.enqueue(&waiting).await);
    fixture.mongo.inner.monitor.waiters().remove(&waiting.name, waiting.owner);
    fixture.release(&holder, token).await;
    woken(&fixture.mongo, &waiting, &inbox).await;
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g4_a_grant_from_before_the_first_read_is_found() {
    let fixture = Fixture::new().await;
    let (holder, _) = fixture.hold(TTL).await;
    // Simulates a handover that happened before the waiter got its reply "queued".
    let inbox = fixture.registry.add_waiter(holder.owner);
    let queued = Queued { remaining: None, first: false, foreign: false };
    fixture.mongo.inner.monitor.watch(
        &holder,
        queued,
        Position { ahead: 1, expires_in_ms: 600_000 },
    );
    woken(&fixture.mongo, &holder, &inbox).await;
}

/// Simulates a connection that died silently.
#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_read_that_falls_silent_does_not_end_the_watch_of_a_lease_slow() {
    let server = MongoServer::start();
    let fixture = Fixture::at(&server.url()).await;
    let (target, _) = BackendUrl::parse(&server.url()).unwrap();
    let mut settings = settings(&fixture.collection);
    settings.request_timeout = ms(2_000);
    let other = MongoDb::connect(&target, &settings, fixture.registry.clone()).await.unwrap();
    let holder = waiter("n", LONG_TTL);
    let reply = retry_request(|| other.acquire_one(&holder, AcquireMode::Try)).await;
    let silence =
        doc! { "failCommands": ["aggregate"], "blockConnection": true, "blockTimeMS": 600_000 };
    server.fail_commands(1, silence);
    let _watch = other.watch(Renewal::new(holder, expect_granted(reply.unwrap())));
    let before = count_reads(&fixture).await;
    wait_until("another read", || async { count_reads(&fixture).await > before + 1 }).await;
}

async fn count_reads(fixture: &Fixture) -> u64 {
    let stats = doc! { "serverStatus": 1 };
    let status = fixture.mongo.inner.store.database().run_command(stats).await.unwrap();
    let path = ["metrics", "commands", "aggregate"].into_iter();
    number(path.fold(&status, |it, key| it.get_document(key).unwrap()), "total")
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
    tokio::time::sleep(ms(1_200)).await;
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
    fixture.raw.drop().await.unwrap();
    woken(&fixture.mongo, &waiting, &inbox).await;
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
    woken(&fixture.mongo, &waiting, &inbox).await;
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
    fixture.release(&holder, token).await;
    woken(&fixture.mongo, &waiting, &inbox).await;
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
    woken(&fixture.mongo, &waiting, &inbox).await;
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
    assert!(timeout(ms(150), woken(&fixture.mongo, &waiting, &inbox)).await.is_err());
    fixture.client().await.release(&holder, Some(token), false).await.unwrap();
    woken(&fixture.mongo, &waiting, &inbox).await;
    assert!(expect_granted(fixture.poll(&waiting).await) > token);
    let info = fixture.mongo.inspect(&waiting.name).await.unwrap();
    assert_eq!(info.owner, Some(waiting.owner.to_string()));
}

#[tokio::test]
#[ignore = "needs a server: make test-core"]
async fn g1_malformed_references_wake_no_waiter() {
    let fixture = Fixture::new().await;
    let waiting = waiter("n", TTL);
    let inbox = fixture.registry.add_waiter(waiting.owner);
    let (client, owner) = (fixture.mongo.inner.client, waiting.owner);
    let announce = |reference: String| {
        let update = doc! { "w": format!(" {client}:{reference}") };
        fixture.mongo.inner.monitor.wake_announced(&waiting.name, &update);
    };
    for reference in [String::new(), "x:5".into(), format!("{owner}:"), format!("{owner}:x")] {
        announce(reference);
    }
    assert_no_notice(&inbox, ms(1)).await;
    announce(owner.to_string());
    woken(&fixture.mongo, &waiting, &inbox).await;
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
    // Now no read can wake the first waiter, only the field `w`, as in earlier builds.
    fixture.mongo.inner.monitor.unwatch(&first.name, first.owner);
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
    for (reader, token) in readers.iter().zip(tokens) {
        retry_request(|| {
            other
                .0
                .release(Release { cooldown: LONG_TTL, ..Release::new(reader, Some(token), false) })
        })
        .await
        .unwrap();
        assert_eq!(field().await, expected(&first, reader));
        fixture.mongo.inner.monitor.wake_announced(&first.name, &fixture.document().await);
        woken(&fixture.mongo, &first, &inbox).await;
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
        inboxes.push((fixture.registry.add_waiter(waiting.owner), waiting.clone()));
        retry_request(|| other.acquire_one(&waiting, AcquireMode::Enqueue)).await.unwrap();
    }
    proxy.cut();
    for (inbox, waiting) in &inboxes {
        woken(&other, waiting, inbox).await;
    }
    assert_eq!(other.inner.monitor.waiters().next_due_at(), None);
}
