//! The options `username` and `password` log in without percent-encoding, on each kind of server.

use fencelock::{Client, ClientOptions};
use fencelock_testkit::mongodb::MongoServer;
use fencelock_testkit::redis::{RedisCluster, RedisSentinel, RedisServer};
use fencelock_testkit::zookeeper::ZooKeeperServer;
use mongodb::bson::doc;
use tokio::task::block_in_place;

const PASSWORD: &str = "p@ss/w%40rd%:?#&+";

async fn lock_once(url: &str, options: ClientOptions) -> fencelock::Result<()> {
    Client::connect_with(url, options).await?.lock("a")?.acquire().await?.release().await
}

async fn assert_only_the_right_password_works(url: &str) {
    let login = |password| ClientOptions::new().username("app").password(password);
    lock_once(url, login(PASSWORD)).await.unwrap();
    let wrong = login("hunter2@/%");
    let error = lock_once(url, wrong.clone()).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{url}: {error}");
    assert!(!format!("{error} {error:?} {wrong:?}").contains("hunter2"), "{error:?} {wrong:?}");
}

/// Makes `app` the only user that may run scripts.
fn create_user(server: &RedisServer) {
    let password = format!(">{PASSWORD}");
    server.query::<()>(&["ACL", "SETUSER", "app", "on", &password, "~*", "&*", "+@all"]);
    server.query::<()>(&["ACL", "SETUSER", "default", "-@scripting"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn special_characters_log_in_on_each_redis_topology() {
    let (cluster, sentinel) = (RedisCluster::start(), RedisSentinel::start(0));
    let (single, quorum) = (RedisServer::start(), [(); 3].map(|()| RedisServer::start()));
    quorum
        .iter()
        .chain([&single])
        .chain(&cluster.nodes)
        .chain(&sentinel.servers)
        .for_each(create_user);
    let quorum_url =
        format!("redis-quorum://{}", quorum.each_ref().map(RedisServer::host).join(","));
    for url in [single.url(), single.unix_url(), cluster.url(), sentinel.url(), quorum_url] {
        assert_only_the_right_password_works(&url).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unix_url_of_redis_py_has_a_password_and_a_database() {
    let server = RedisServer::start_with(&["--requirepass", "p@ss"]);
    let url = server.unix_url().replace("redis+unix://", "unix://:p%40ss@") + "?db=3";
    let client = Client::connect(&url).await.unwrap();
    let lease = client.lock("a").unwrap().acquire().await.unwrap();
    let tcp_url = format!("redis://{}/3", server.host());
    assert_eq!(Client::connect(&tcp_url).await.unwrap_err().kind().code(), "AUTH_FAILED");
    let other =
        Client::connect_with(&tcp_url, ClientOptions::new().password("p@ss")).await.unwrap();
    assert_eq!(other.inspect("a").await.unwrap().owner, Some(lease.owner()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn special_characters_log_in_on_mongodb() {
    let server = block_in_place(MongoServer::start_with_auth);
    let role = doc! { "role": "readWrite", "db": "fencelock" };
    block_in_place(|| server.create_user("app", PASSWORD, role));
    assert_only_the_right_password_works(&format!("mongodb://{}/", server.host())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn special_characters_log_in_on_zookeeper() {
    let server = block_in_place(|| ZooKeeperServer::start_with_sasl("app", PASSWORD, true));
    assert_only_the_right_password_works(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_passing_error_of_a_login_on_mongodb_is_no_wrong_password() {
    let server = block_in_place(MongoServer::start_with_auth);
    let role = doc! { "role": "readWrite", "db": "fencelock" };
    block_in_place(|| server.create_user("app", "secret", role));
    let overload =
        doc! { "failCommands": ["saslContinue"], "errorCode": 462, "appName": "fencelock" };
    block_in_place(|| server.fail_commands(100, overload));
    let error = Client::connect(&server.url_as("app", "secret")).await.unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    assert!(error.to_string().contains("overloaded"), "{error}");
}

/// This password is right, although its space looks like a mistake.
const SPACED_PASSWORD: &str = "secret ";

async fn assert_login_is_not_blamed(url: &str, options: ClientOptions, code: &str) -> String {
    let error = lock_once(url, options).await.unwrap_err();
    let text = error.to_string();
    assert!(error.kind().code() == code && !text.contains("user name or password"), "{text}");
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_after_a_login_on_mongodb_does_not_blame_the_password() {
    let server = block_in_place(MongoServer::start_with_auth);
    let role = doc! { "role": "read", "db": "fencelock" };
    block_in_place(|| server.create_user("app", SPACED_PASSWORD, role));
    let url = format!("mongodb://{}/", server.host());
    let login = |user, password| ClientOptions::new().username(user).password(password);
    assert_login_is_not_blamed(&url, login("app", SPACED_PASSWORD), "AUTH_FAILED").await;

    let fail_like_atlas = |commands: &[&str]| {
        let data = doc! { "failCommands": commands, "errorCode": 8000, "appName": "fencelock" };
        block_in_place(|| server.fail_commands(100, data));
    };
    fail_like_atlas(&["findAndModify", "update"]);
    assert_login_is_not_blamed(&server.url(), ClientOptions::new(), "UNAVAILABLE").await;
    fail_like_atlas(&["saslContinue"]);
    let error = Client::connect(&server.url()).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
    assert!(error.to_string().contains("user name or password"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_permission_on_redis_does_not_blame_the_password() {
    let service = block_in_place(|| RedisSentinel::start(0));
    let password = format!(">{SPACED_PASSWORD}");
    let user = ["ACL", "SETUSER", "app", "on", &password, "+@connection"];
    service.servers[0].query::<()>(&user);
    let login = ClientOptions::new().username("app").password(SPACED_PASSWORD);
    assert_login_is_not_blamed(&service.servers[0].url(), login, "AUTH_FAILED").await;
    service.query_sentinels(&user);
    let login = ClientOptions::new().sentinel_user("app").sentinel_password(SPACED_PASSWORD);
    let text = assert_login_is_not_blamed(&service.url(), login, "AUTH_FAILED").await;
    assert!(text.contains("allow that command"), "{text}");
}
