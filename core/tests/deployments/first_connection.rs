//! A client's first connection meets a failover. The simulator has the cases of Redis.

use fencelock::{Client, ClientOptions};
use fencelock_testkit::Port;
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use mongodb::bson::doc;
use tokio::task::block_in_place;

use crate::common::{HANG_TIMEOUT, ms};

/// Connects while `end_failover` waits for a second, and takes a lock.
async fn assert_connects(url: &str, end_failover: impl FnOnce()) {
    let options = ClientOptions::new().connect_timeout(HANG_TIMEOUT);
    let (client, ()) = tokio::join!(Client::connect_with(url, options), async {
        tokio::time::sleep(ms(1_000)).await;
        block_in_place(end_failover);
    });
    client.unwrap().lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_connection_outlasts_a_mongodb_primary_that_stops() {
    let server = block_in_place(MongoServer::start);
    let url = format!("mongodb://{}/?appName=new", server.host());
    // The driver opens its connections with `isMaster`, and so finds the server healthy.
    let stopping = doc! { "failCommands": ["hello"], "appName": "new", "errorCode": 91 };
    block_in_place(|| server.fail_commands(i32::MAX, stopping.clone()));
    let error = Client::connect(&url).await.unwrap_err();
    // The driver's monitor may meet the error first, and then clears the pool.
    let causes = ["is changing its primary", "ShutdownInProgress"];
    assert!(causes.iter().any(|cause| error.to_string().contains(cause)), "{error}");
    assert_connects(&url, || server.fail_commands(0, stopping)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_connection_outlasts_an_election_in_zookeeper() {
    let (server, dead) = (block_in_place(ZooKeeperServer::start), Port::reserve());
    // Like this proxy, a server without a leader closes each connection.
    let proxy = Proxy::to(dead.number());
    let url = format!("zookeeper://{},{}/", dead.host(), proxy.host());
    assert_connects(&url, || proxy.redirect(server.port())).await;
}
