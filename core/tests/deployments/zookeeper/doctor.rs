//! Tests the guarantees of an ensemble with short sessions.

use fencelock::{Client, Safety};
use fencelock_testkit::zookeeper::ZooKeeperServer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_sessions_are_a_risk() {
    for (longest, expected) in [(4_000, Safety::Risk), (60_000, Safety::Safe)] {
        let lines = [format!("maxSessionTimeout={longest}")];
        let server = tokio::task::block_in_place(|| ZooKeeperServer::start_with(&lines));
        let guarantees = Client::connect(&server.url()).await.unwrap().guarantees().await.unwrap();
        let sessions = guarantees.iter().find(|guarantee| guarantee.subject == "sessions").unwrap();
        assert_eq!(sessions.safety, expected, "{sessions:?}");
    }
}
