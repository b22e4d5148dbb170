//! Tests for connecting and closing.

use super::*;

fn with_connect_timeout(timeout: Duration) -> Settings {
    ClientOptions::new().connect_timeout(timeout).into_settings(BackendKind::MongoDb).unwrap()
}

#[tokio::test]
async fn g10_nothing_is_sent_before_the_settings_are_checked() {
    let unreachable = "mongodb://127.0.0.1:1/";
    let error = try_connect(unreachable, &settings("locks")).await.err().unwrap();
    assert_eq!(error.kind().code(), "INVALID_ARGUMENT", "{error}");
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_server_that_is_not_there_is_reported_within_the_connect_timeout_slow() {
    let start = Instant::now();
    let error =
        try_connect("mongodb://127.0.0.1:1/", &with_connect_timeout(ms(600))).await.err().unwrap();
    assert_eq!(error.kind().code(), "UNAVAILABLE");
    assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
    assert!(start.elapsed() < ms(10_000), "{:?}", start.elapsed());
    assert!(!error.to_string().contains('\n'));
    for state in ["Topology", "labels", "Kind: ", "Type: "] {
        assert!(!format!("{error} {error:?}").contains(state), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g4_a_direct_connection_to_a_secondary_is_rejected_slow() {
    let fixture = Fixture::new().await;
    let hello =
        fixture.mongo.inner.store.database().run_command(doc! { "hello": 1 }).await.unwrap();
    let primary = hello.get_str("primary").unwrap().to_owned();
    let hosts = hello.get_array("hosts").unwrap();
    let secondary = hosts.iter().filter_map(Bson::as_str).find(|h| *h != primary).unwrap();
    let url = format!("mongodb://{secondary}/?directConnection=true");
    let error = try_connect(&url, &with_connect_timeout(HANG_TIMEOUT)).await.err().unwrap();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    assert!(error.to_string().contains("secondary"), "{error}");
    assert!(!error.is_transient());
    let url = format!("mongodb://{primary}/?directConnection=true");
    assert!(try_connect(&url, &with_connect_timeout(HANG_TIMEOUT)).await.is_ok());
}

#[tokio::test]
#[ignore = "slow: make test-core"]
async fn g7_a_closed_client_says_so_and_closing_takes_no_time_slow() {
    let fixture = Fixture::new().await;
    let start = Instant::now();
    fixture.mongo.close().await.unwrap();
    assert!(start.elapsed() < ms(5_000), "{:?}", start.elapsed());
    wait_until("the end of the driver", || async {
        let error = fixture.mongo.acquire(&waiter("n", TTL), AcquireMode::Try).await;
        error.is_err_and(|error| error.kind() == crate::ErrorKind::Closed)
    })
    .await;
}
