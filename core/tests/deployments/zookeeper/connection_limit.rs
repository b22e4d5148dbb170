//! A host has as many connections as the server accepts.

use fencelock::Client;
use fencelock_testkit::zookeeper::ZooKeeperServer;
use tokio::task::block_in_place;

use crate::common::{lock, long_timeouts, ms};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_client_and_a_new_ttl_get_an_error_that_names_the_limit() {
    let server = block_in_place(|| ZooKeeperServer::start_with(&["maxClientCnxns=1".to_owned()]));
    let options = long_timeouts().request_timeout(ms(10_000));
    let client = Client::connect_with(&server.url(), options).await.unwrap();
    // The lease keeps its session open.
    let _lease = client.lock("a").unwrap().acquire().await.unwrap();
    let other_ttl = lock(&client, "b", ms(20_000));
    let url = server.url();
    let (connected, acquired) =
        tokio::join!(Client::connect(&url), other_ttl.acquire_timeout(ms(1_000)));
    for error in [connected.unwrap_err(), acquired.unwrap_err()] {
        assert!(error.to_string().contains("maxClientCnxns"), "{error}");
    }
}
