//! Tests the guarantees of a single server and of a replica set.

use fencelock::{Guarantee, Safety};
use fencelock_testkit::mongodb::{MongoReplicaSet, MongoServer};
use mongodb::bson::doc;
use tokio::task::block_in_place;

use super::*;
use crate::common::long_timeouts;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_distinguish_a_single_server_from_a_replica_set() {
    let single = block_in_place(MongoServer::start);
    let set = crate::common::shared_url("MONGODB");
    for (url, expected) in [(single.url(), "standalone server"), (set, "1 of 3 members")] {
        let guarantees = Client::connect(&url).await.unwrap().guarantees().await.unwrap();
        let outage = guarantees.iter().find(|guarantee| guarantee.subject == "outage").unwrap();
        assert!(outage.text.contains(expected), "{outage:?}");
        assert!(guarantees.iter().all(|guarantee| guarantee.safety == Safety::Safe));
    }
}

async fn outage(url: &str) -> Guarantee {
    let client = Client::connect_with(url, long_timeouts()).await.unwrap();
    client.guarantees().await.unwrap().into_iter().find(|it| it.subject == "outage").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hidden_member_counts_but_one_without_a_vote_does_not() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(3));
    let (primary, last) = block_in_place(|| (&set.members[set.primary()], set.secondaries()[1]));
    let direct = outage(&format!("{}?directConnection=true", primary.url())).await;
    for (change, expected) in [
        (doc! { "priority": 0, "votes": 0 }, "can stop all locks"),
        (doc! { "votes": 1, "hidden": true }, "while 1 of 3 members"),
    ] {
        block_in_place(|| {
            let mut reply = primary.admin(doc! { "replSetGetConfig": 1 });
            let config = reply.get_document_mut("config").unwrap();
            let members = config.get_array_mut("members").unwrap();
            members[last].as_document_mut().unwrap().extend(change);
            primary.admin(doc! { "replSetReconfig": config.clone(), "force": true });
        });
        let found = outage(&set.url()).await;
        assert!(found.safety == Safety::Safe && found.text.contains(expected), "{found:?}");
    }
    assert_eq!(direct.safety, Safety::Unknown, "{direct:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_is_unknown_until_the_user_may_read_the_configuration() {
    let set = block_in_place(MongoReplicaSet::start_with_auth);
    let admin = |command| block_in_place(|| set.members[set.primary()].admin(command));
    let roles = [doc! { "role": "readWrite", "db": "fencelock" }];
    admin(doc! { "createRole": "app", "privileges": [], "roles": roles.as_slice() });
    admin(doc! { "createUser": "app", "pwd": "secret", "roles": ["app"] });
    let url = set.url_as("app", "secret");
    let found = outage(&url).await;
    assert_eq!(found.safety, Safety::Unknown, "{found:?}");
    assert!(found.remedy.unwrap().contains("replSetGetConfig on the cluster"));
    let privilege = doc! { "resource": { "cluster": true }, "actions": ["replSetGetConfig"] };
    admin(doc! { "grantPrivilegesToRole": "app", "privileges": [privilege] });
    let found = outage(&url).await;
    assert!(found.safety == Safety::Safe && found.text.contains("1 of 3"), "{found:?}");
}
