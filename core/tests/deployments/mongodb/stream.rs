//! The change stream only reports a client's own names, and ends with that client's last lock.

use fencelock::ClientOptions;
use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::proxy::Proxy;
use futures_util::TryStreamExt;
use mongodb::Collection;
use mongodb::bson::{Bson, Document, doc};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::*;

/// No renewal finds a loss during a test.
const TTL: Duration = ms(600_000);
const CURSORS: &str = "cursor.open.total";
/// Counts both events and the documents that reads return.
const RETURNED: &str = "document.returned";

/// A replica set of one member, whose counters only show one test.
struct Server {
    set: MongoReplicaSet,
    locks: Collection<Document>,
}

impl Server {
    async fn start() -> Self {
        let set = block_in_place(|| MongoReplicaSet::start_stable(1));
        let driver = mongodb::Client::with_uri_str(set.url()).await.unwrap();
        let database = driver.database("fencelock");
        let reads = doc! { "command.aggregate": "locks", "command.readConcern.level": "majority" };
        database.run_command(doc! { "profile": 1, "filter": reads }).await.unwrap();
        Server { set, locks: database.collection("locks") }
    }

    async fn admin(&self, command: Document) -> Document {
        self.locks.client().database("admin").run_command(command).await.unwrap()
    }

    async fn metric(&self, path: &str) -> i64 {
        let status = Bson::from(self.admin(doc! { "serverStatus": 1 }).await);
        let path = ["metrics"].into_iter().chain(path.split('.'));
        path.fold(&status, |it, key| it.as_document().unwrap().get(key).unwrap()).as_i64().unwrap()
    }

    async fn wait_for_cursors(&self, what: &str, count: i64) {
        wait_until(what, || async { self.metric(CURSORS).await == count }).await;
    }

    /// Returns how many leases all reads have asked for, according to the profiler.
    async fn leases_read(&self) -> usize {
        let profile = self.locks.client().database("fencelock").collection("system.profile");
        let reads: Vec<Document> =
            profile.find(doc! {}).await.unwrap().try_collect().await.unwrap();
        // The projection has one such field for each lease.
        reads.iter().map(|read| read.to_string().matches("\"h.o").count()).sum()
    }

    /// Acquires a lock, and waits until its client has read the watched lease.
    async fn hold(&self, client: &Client, name: &str) -> Lease {
        let before = self.leases_read().await;
        let lease = lock(client, name, TTL).acquire().await.unwrap();
        wait_until("the first read", || async { self.leases_read().await > before }).await;
        lease
    }

    async fn delete(&self, lease: &Lease) {
        let deleted = self.locks.delete_one(doc! { "_id": lease.name() }).await.unwrap();
        assert_eq!(deleted.deleted_count, 1);
    }

    /// Deletes 500 unused names and then the lease, and returns how many events its client got.
    async fn purge(&self, lease: Lease) -> i64 {
        let unused = (0..500).map(|n| doc! { "_id": format!("unused/{n}") });
        self.locks.insert_many(unused).await.unwrap();
        let before = self.metric(RETURNED).await;
        self.locks.delete_many(doc! { "_id": { "$regex": "^unused/" } }).await.unwrap();
        self.delete(&lease).await;
        expect_soon("the notice", lease.lost()).await;
        self.metric(RETURNED).await - before
    }
}

async fn patient_client(url: &str) -> Client {
    Client::connect_with(url, ClientOptions::new().request_timeout(ms(60_000))).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_up_to_16_leases_only_receive_their_own_deletions_and_are_read_alone() {
    let server = Server::start().await;
    let client = patient_client(&server.set.url()).await;
    let mut leases = Vec::new();
    for number in 0..16 {
        leases.push(server.hold(&client, &format!("$job/{number}")).await);
    }
    assert!(server.leases_read().await <= 32, "a new watch reads other leases");
    assert!(server.purge(leases.remove(0)).await < 100);

    for number in 16..20 {
        leases.push(server.hold(&client, &format!("$job/{number}")).await);
    }
    assert!(server.purge(leases.remove(0)).await > 500, "19 names don't fit into the filter");

    for lease in leases.drain(..3) {
        lease.release().await.unwrap();
    }
    leases.push(server.hold(&client, "last").await);
    // That read may still have belonged to the cursor without a filter.
    wait_until("a cursor with the last name", || async {
        let stage = doc! { "$currentOp": { "idleCursors": true } };
        let command = doc! { "aggregate": 1, "pipeline": [stage], "cursor": {} };
        let operations = server.admin(command).await.to_string();
        operations.contains("documentKey._id\": { \"$in\"") && operations.contains("\"last\"")
    })
    .await;
    assert!(server.purge(leases.remove(0)).await < 100);
    assert!(leases.iter().all(Lease::is_held));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_reader_only_reads_its_own_lease() {
    let server = Server::start().await;
    let client = patient_client(&server.set.url()).await;
    let reader = client.lock_with("a", LockOptions::new().ttl(TTL).shared()).unwrap();
    let mut leases = Vec::new();
    for _ in 0..8 {
        let before = server.leases_read().await;
        leases.push(reader.acquire().await.unwrap());
        wait_until("the first read", || async { server.leases_read().await > before }).await;
    }
    assert!(server.leases_read().await <= 2 * leases.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_deletion_between_two_cursors_reaches_the_old_and_the_new_lease() {
    let server = Server::start().await;
    let client = patient_client(&server.set.url()).await;
    let old = server.hold(&client, "old").await;
    let data = doc! { "failCommands": ["aggregate"], "blockConnection": true, "blockTimeMS": 3000 };
    block_in_place(|| server.set.members[0].fail_commands(1, data));
    let new = lock(&client, "new", TTL).acquire().await.unwrap();
    server.wait_for_cursors("the end of the first cursor", 0).await;
    for lease in [&old, &new] {
        server.delete(lease).await;
    }
    for lease in [&old, &new] {
        expect_soon("the notice", lease.lost()).await;
    }
}

/// The cut link stands for a process that ends without any clean-up, as with `os._exit`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_no_cursor_remains_if_the_process_ends_right_after_its_release() {
    let server = Server::start().await;
    let rival = patient_client(&server.set.url()).await;
    for case in ["long", "cooldown", "batch", "contended"] {
        let proxy = Proxy::to(server.set.members[0].port());
        let url = format!("mongodb://{}/?directConnection=true", proxy.host());
        let client = patient_client(&url).await;
        let options = LockOptions::new().ttl(TTL);
        let lease = if case == "contended" {
            // The rival's lease is detached, so that the only cursor is the waiter's.
            lock(&rival, case, TTL).acquire().await.unwrap().detach().await.unwrap();
            server.wait_for_cursors("the end of the rival's cursor", 0).await;
            let waiter = spawn_waiter(&rival, &lock(&client, case, TTL)).await;
            server.wait_for_cursors("the waiter's cursor", 1).await;
            proxy.delay(ms(50));
            assert!(rival.force_release(case).await.unwrap());
            waiter.await.unwrap()
        } else {
            let count = if case == "batch" { 5 } else { 1 };
            let names = Vec::from_iter((0..count).map(|n| format!("{case}/{n}")));
            let options = if case == "cooldown" { options.min_hold(TTL) } else { options };
            let lease = client.lock_all_with(&names, options).unwrap().acquire().await.unwrap();
            server.wait_for_cursors("the holder's cursor", 1).await;
            proxy.delay(ms(50));
            lease
        };
        lease.release().await.unwrap();
        proxy.cut();
        server.wait_for_cursors(&format!("no cursor after the {case} lease"), 0).await;
    }
}

/// Only the reply names the new cursor, so the release must wait for that reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_release_also_kills_a_cursor_that_is_still_opening() {
    let server = Server::start().await;
    let client = patient_client(&server.set.url()).await;
    let data = doc! { "failCommands": ["aggregate"], "blockConnection": true, "blockTimeMS": 1000 };
    block_in_place(|| server.set.members[0].fail_commands(1, data));
    let lease = lock(&client, "a", TTL).acquire().await.unwrap();
    let opening =
        doc! { "waitForFailPoint": "failCommand", "timesEntered": 1, "maxTimeMS": 60_000 };
    server.admin(opening).await;
    lease.release().await.unwrap();
    assert_eq!(server.metric("commands.killCursors.total").await, 1);
    server.wait_for_cursors("the end of the cursor", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_opens_no_cursor_in_its_first_two_seconds() {
    let server = Server::start().await;
    let (client, began) = (patient_client(&server.set.url()).await, Instant::now());
    let _lease = lock(&client, "a", TTL).acquire().await.unwrap();
    server.wait_for_cursors("the holder's cursor", 1).await;
    assert!(began.elapsed() >= ms(2_000));
}

/// The holder's cursor continues where the waiter's has ended, which is at the handover's event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cursor_does_not_take_the_past_handover_for_a_loss() {
    let server = Server::start().await;
    let url = server.set.url();
    let (rival, client) = (patient_client(&url).await, patient_client(&url).await);
    let first = server.hold(&rival, "a").await;
    let waiter = spawn_waiter(&rival, &lock(&client, "a", TTL)).await;
    server.wait_for_cursors("the cursors of both clients", 2).await;
    first.release().await.unwrap();
    let lease = waiter.await.unwrap();
    let renewals = server.metric("commands.update.total").await;
    sleep(ms(3_000)).await;
    server.wait_for_cursors("the holder's cursor", 1).await;
    assert_eq!(server.metric("commands.update.total").await, renewals);
    assert!(rival.force_release("a").await.unwrap());
    expect_soon("the notice", lease.lost()).await;
}
