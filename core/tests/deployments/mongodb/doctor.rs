//! Tests the guarantees of a single server and of a replica set.

use fencelock_testkit::mongodb::MongoServer;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_distinguish_a_single_server_from_a_replica_set() {
    let single = tokio::task::block_in_place(MongoServer::start);
    let set = crate::common::shared_url("MONGODB");
    for (url, expected) in [(single.url(), "standalone server"), (set, "1 of 3 members")] {
        let guarantees = Client::connect(&url).await.unwrap().guarantees().await.unwrap();
        let outage = guarantees.iter().find(|guarantee| guarantee.subject == "outage").unwrap();
        assert!(outage.text.contains(expected), "{outage:?}");
        assert!(guarantees.iter().all(|guarantee| guarantee.safety == fencelock::Safety::Safe));
    }
}
