//! A late reply to a batch doesn't multiply the requests, and a dead connection doesn't stop one.

use fencelock_testkit::proxy::Proxy;
use futures_util::future::try_join_all;

use super::*;

const TTL: Duration = ms(600_000);
const SINGLE_WRITES: &str = "metrics.commands.findAndModify.total";

fn many_names(client: &Client) -> Lock {
    let names = Vec::from_iter((0..100).map(|number| format!("n/{number}")));
    client.lock_all_with(&names, LockOptions::new().ttl(TTL)).unwrap()
}

/// Delays the next such command until just after the client's first retry.
fn delay_once(server: &MongoServer, command: &str) {
    let data = doc! { "failCommands": [command], "blockConnection": true, "blockTimeMS": 2_500 };
    block_in_place(|| server.fail_commands(1, data));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_late_batch_of_acquires_is_awaited() {
    let server = block_in_place(MongoServer::start);
    let client = Client::connect(&server.url()).await.unwrap();
    // This read follows the batch's write.
    delay_once(&server, "find");
    assert!(many_names(&client).try_acquire().await.unwrap().is_held());
    assert_eq!(counter(&server, SINGLE_WRITES), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_late_batch_of_releases_is_awaited() {
    let server = block_in_place(MongoServer::start);
    let client = Client::connect(&server.url()).await.unwrap();
    let lease = many_names(&client).acquire().await.unwrap();
    let before = counter(&server, SINGLE_WRITES);
    delay_once(&server, "update");
    lease.release().await.unwrap();
    assert_eq!(counter(&server, SINGLE_WRITES), before);
    assert!(client.list().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_merged_releases_are_not_sent_again_while_their_reply_is_late() {
    let server = block_in_place(MongoServer::start);
    let client = Client::connect(&format!("{}?maxPoolSize=10", server.url())).await.unwrap();
    let options = LockOptions::new().ttl(TTL).min_hold(TTL);
    let job = |number| client.lock_with(&format!("n/{number}"), options.clone()).unwrap();
    let locks = Vec::from_iter((0..60).map(job));
    let leases = try_join_all(locks.iter().map(Lock::acquire)).await.unwrap();
    let writes = || counter(&server, "opcounters.update") + counter(&server, SINGLE_WRITES);
    let before = writes();
    delay_once(&server, "find");
    try_join_all(leases.iter().map(Lease::release)).await.unwrap();
    // On a slow machine, the nine releases that travel alone may be repeated.
    let sent = writes() - before;
    assert!((60..=69).contains(&sent), "{sent}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_batch_on_a_silent_connection_is_replaced_within_the_request_timeout() {
    let server = block_in_place(MongoServer::start);
    let proxy = Proxy::to(server.port());
    let client = Client::connect(&format!("mongodb://{}/", proxy.host())).await.unwrap();
    proxy.pause_connections();
    let lease = many_names(&client).try_acquire().await.unwrap();
    proxy.resume_connections();
    lease.release().await.unwrap();
    assert!(client.list().await.unwrap().is_empty());
}
