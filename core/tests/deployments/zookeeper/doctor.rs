//! Tests the guarantees of a server with other session timeouts, by following their remedies.

use fencelock::{Client, Guarantee, Safety};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use tokio::task::block_in_place;

async fn sessions(server: &ZooKeeperServer) -> Guarantee {
    let guarantees = Client::connect(&server.url()).await.unwrap().guarantees().await.unwrap();
    guarantees.into_iter().find(|guarantee| guarantee.subject == "sessions").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_sessions_are_a_risk_and_each_remedy_gives_the_default_ttl() {
    for (line, expected) in
        [("maxSessionTimeout=4000", Safety::Risk), ("minSessionTimeout=40000", Safety::Safe)]
    {
        let mut server = block_in_place(|| ZooKeeperServer::start_with(&[line.to_owned()]));
        let found = sessions(&server).await;
        assert_eq!(found.safety, expected, "{found:?}");
        let remedy = found.remedy.unwrap();
        block_in_place(|| {
            server.restart_with(remedy.split(' ').find(|w| w.contains('=')).unwrap())
        });
        let found = sessions(&server).await;
        assert_eq!((found.safety, found.remedy), (Safety::Safe, None));
    }
}
