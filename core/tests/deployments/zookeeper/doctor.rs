//! Tests the guarantees of servers with other session timeouts, and of ensembles with observers.

use fencelock::{Client, Guarantee, Safety};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::zookeeper::{ZooKeeperEnsemble, ZooKeeperServer};
use tokio::task::block_in_place;

use crate::common::{long_timeouts, shared_url};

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

async fn outage(url: &str) -> Guarantee {
    let client = Client::connect_with(url, long_timeouts()).await.unwrap();
    client.guarantees().await.unwrap().into_iter().find(|it| it.subject == "outage").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_replaces_no_voter() {
    let roles = ["participant", "participant", "observer"];
    let times = ["initLimit=100", "syncLimit=50"];
    let ensemble = block_in_place(|| ZooKeeperEnsemble::start_with_roles(&roles, &times));
    let found = outage(&ensemble.url()).await;
    assert!(found.text.contains("can stop all locks") && found.remedy.is_some(), "{found:?}");
    let found = outage(&shared_url("ZOOKEEPER")).await;
    assert!(found.text.contains("while 1 of 3") && found.remedy.is_none(), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_addresses_of_a_standalone_server_are_no_ensemble() {
    let server = block_in_place(ZooKeeperServer::start);
    let proxies = [(); 3].map(|()| Proxy::to(server.port()));
    let url = format!("zookeeper://{}/", proxies.each_ref().map(Proxy::host).join(","));
    assert_eq!(outage(&url).await.safety, Safety::Unknown);
    assert_eq!(outage(&server.url()).await.safety, Safety::Safe);
}
