//! Lists the locks among the keys of a service.

use fencelock::Client;
use fencelock_testkit::redis::RedisServer;

#[tokio::test]
async fn a_listing_scans_about_2000_keys_at_a_time() {
    let server = RedisServer::start();
    server.query::<()>(&["EVAL", "for i = 1, 39000 do redis.call('SET', i, 1) end", "0"]);
    let client = Client::connect(&server.url()).await.unwrap();
    let _lease = client.lock("a").unwrap().acquire().await.unwrap();
    assert_eq!(client.list().await.unwrap().len(), 1);
    let stats: String = server.query(&["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_scan:calls=20,"), "{stats}");
}
