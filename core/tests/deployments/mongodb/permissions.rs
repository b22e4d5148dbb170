//! The permissions of users.
//!
//! - The minimum role has `find`, `insert` and `update` on the collection.
//! - With `createIndex`, the server deletes documents that weren't used for a day.

use fencelock::Safety;
use fencelock_testkit::mongodb::{MongoReplicaSet, MongoServer};
use futures_util::future::try_join_all;
use mongodb::bson::{Document, doc};

use super::*;

const ACTIONS: [&str; 4] = ["find", "insert", "update", "createIndex"];

/// Returns the commands that the documentation shows, so that the tests cover them.
fn documented_commands() -> [Document; 2] {
    let page = include_str!("../../../docs/backends/mongodb.md");
    let mut blocks = page.split("```json\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    [(); 2].map(|()| serde_json::from_str(blocks.next().unwrap()).unwrap())
}

/// Creates a user with the commands of the page, but with these actions. The role has the same
/// name.
fn user_with(set: &MongoReplicaSet, name: &str, actions: &[&str]) -> String {
    let [mut role, mut user] = documented_commands();
    let privilege = role.get_array_mut("privileges").unwrap()[0].as_document_mut().unwrap();
    let documented = privilege.insert("actions", actions.to_vec()).unwrap();
    assert_eq!(documented, ACTIONS.to_vec().into(), "the page lists other actions");
    role.insert("createRole", name);
    role.insert("writeConcern", doc! { "w": 3 });
    user.insert("createUser", name);
    user.get_array_mut("roles").unwrap()[0].as_document_mut().unwrap().insert("role", name);
    tokio::task::block_in_place(|| {
        let primary = &set.members[set.primary()];
        primary.admin(role);
        primary.admin(user);
    });
    format!("{}&authSource=admin", set.url_as(name, "secret"))
}

/// Uses all functions of a lock. Returns the time that a handover took.
async fn use_all_operations(url: &str) -> Duration {
    let client = Client::connect(url).await.unwrap();
    let lock = fair_lock(&client, "a");
    let lease = lock.acquire().await.unwrap();
    lease.renew().await.unwrap();
    let waiting = spawn_waiter(&client, &lock).await;
    // By now, the waiter has read its place.
    tokio::time::sleep(ms(500)).await;
    let start = Instant::now();
    lease.release().await.unwrap();
    let next = expect_soon("the handover", waiting).await.unwrap();
    let handed_over = start.elapsed();
    assert_eq!(client.list().await.unwrap().len(), 1);
    assert!(client.force_release("a").await.unwrap());
    drop(next);
    handed_over
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_minimum_role_is_enough_and_each_missing_permission_is_reported_at_acquire() {
    let set = tokio::task::block_in_place(MongoReplicaSet::start_with_auth);
    use_all_operations(&user_with(&set, "all", &ACTIONS)).await;
    let handed_over = use_all_operations(&user_with(&set, "reader", &ACTIONS[..3])).await;
    assert!(handed_over < ms(2_000), "{handed_over:?}");
    for missing in &ACTIONS[..3] {
        let actions: Vec<_> = ACTIONS.into_iter().filter(|action| action != missing).collect();
        let url = user_with(&set, &format!("without-{missing}"), &actions);
        let client = Client::connect(&url).await.unwrap();
        for error in [
            client.lock("b").unwrap().acquire().await.unwrap_err(),
            client.lock("b").unwrap().try_acquire().await.unwrap_err(),
        ] {
            assert_eq!(error.kind().code(), "AUTH_FAILED", "{missing}: {error}");
            assert!(ACTIONS.iter().all(|action| error.to_string().contains(action)), "{error}");
        }
        let outage = client.guarantees().await.unwrap().remove(1);
        assert!(outage.safety == Safety::Risk && outage.text.contains("grant"), "{outage:?}");
    }
    // The password is rejected when the client connects. No message shows the password.
    let url = set.url_as("all", "hunter2");
    let error = Client::connect(&format!("{url}&authSource=admin")).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
    assert!(!format!("{error} {error:?}").contains("hunter2"));
    // Without a user, a client can connect but not lock.
    let url = set.url_as("all", "secret").replace("all:secret@", "");
    let client = Client::connect(&url).await.unwrap();
    let error = client.lock("b").unwrap().acquire().await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
}

/// After a rejected batch, the releases would succeed too, but each with its own `findAndModify`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_minimum_role_is_enough_for_a_batch_of_releases() {
    let set = tokio::task::block_in_place(MongoReplicaSet::start_with_auth);
    let url = format!("{}&maxPoolSize=10", user_with(&set, "reader", &ACTIONS[..3]));
    let client = Client::connect(&url).await.unwrap();
    let locks: Vec<_> = (0..200).map(|n| lock(&client, &format!("job/{n}"), ms(600_000))).collect();
    let leases = try_join_all(locks.iter().map(Lock::acquire)).await.unwrap();
    let count_updates = || -> i64 {
        let count = |member: &MongoServer| {
            let status = tokio::task::block_in_place(|| member.admin(doc! { "serverStatus": 1 }));
            let path = ["metrics", "commands", "findAndModify"].into_iter();
            path.fold(&status, |it, key| it.get_document(key).unwrap()).get_i64("total").unwrap()
        };
        set.members.iter().map(count).sum()
    };
    let before = count_updates();
    try_join_all(leases.iter().map(Lease::release)).await.unwrap();
    assert!(count_updates() - before < leases.len() as i64);
    assert!(client.list().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_role_gets_the_index_that_deletes_unused_locks() {
    let server = tokio::task::block_in_place(|| {
        let server = MongoServer::start_with_auth();
        documented_commands().into_iter().for_each(|command| drop(server.admin(command)));
        server
    });
    let url = format!("mongodb://fencelock:secret@{}/?authSource=admin", server.host());
    let client = Client::connect(&url).await.unwrap();
    client.lock("a").unwrap().acquire().await.unwrap().release().await.unwrap();
    let root = mongodb::Client::with_uri_str(server.url()).await.unwrap();
    let locks = root.database("fencelock").collection::<Document>("locks");
    wait_until("the TTL index", || async {
        locks.list_index_names().await.unwrap().iter().any(|name| name == "fencelock_purge")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_that_has_only_its_own_database_gets_an_error_with_the_cure() {
    let server = tokio::task::block_in_place(|| {
        let server = MongoServer::start_with_auth();
        server.create_user("app", "secret", doc! { "role": "readWrite", "db": "shop" });
        server
    });
    let url = |path| format!("mongodb://app:secret@{}/{path}?authSource=admin", server.host());
    use_all_operations(&format!("{}&fl.collection=shop.fencelock_locks", url("shop"))).await;
    let client = Client::connect(&url("shop")).await.unwrap();
    let error = client.lock("a").unwrap().acquire().await.unwrap_err().to_string();
    assert!(error.contains("fl.collection") && !error.contains("findAndModify"), "{error}");
    // This server lacks MONGODB-AWS, so its rejection shows that the driver has tried to log in.
    let aws = url("").replace("admin", "%24external&authMechanism=MONGODB-AWS");
    let expected = if cfg!(feature = "mongodb-aws") { "AUTH_FAILED" } else { "UNSUPPORTED" };
    let error = Client::connect(&aws).await.unwrap_err();
    assert_eq!(error.kind().code(), expected, "{error}");
}
