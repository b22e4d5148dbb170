//! An exit only waits for its releases while the sentinels are replacing the primary.

use std::time::{Duration, Instant};

use fencelock::{Client, Lease};
use fencelock_testkit::redis::{RedisSentinel, wait_for_replicas};

use super::failovers::{LONG_TTL, has_lock, promote, sentinels};
use crate::common::{lock, ms, wait_until};

async fn holder(service: &RedisSentinel) -> (Client, Lease) {
    let client = Client::connect(&service.url()).await.unwrap();
    let lease = lock(&client, "a", LONG_TTL).acquire().await.unwrap();
    wait_for_replicas(&mut service.servers[0].blocking_connection(), "in sync", 1);
    (client, lease)
}

/// Starts a failover once a usual exit would be over.
async fn promote_late(service: &RedisSentinel) {
    tokio::time::sleep(ms(1_000)).await;
    promote(service).await;
}

async fn time_of_exit(client: &Client) -> Duration {
    let began = Instant::now();
    client.close_at_exit().await;
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_exit_in_a_failover_releases_its_lock_on_the_new_primary() {
    for case in ["killed", "silent", "planned", "a thread's exit"] {
        let mut service = sentinels(1);
        let (client, lease) = holder(&service).await;
        match case {
            "silent" => service.servers[0].freeze(),
            "planned" => {}
            _ => service.servers[0].kill(),
        }
        let exit = async {
            match case {
                "a thread's exit" => {
                    let thread = std::thread::spawn(|| drop(lease));
                    tokio::task::spawn_blocking(|| thread.join()).await.unwrap().unwrap();
                }
                _ => client.close_at_exit().await,
            }
            assert!(
                service.servers[1].query::<String>(&["INFO"]).contains("role:master"),
                "{case}"
            );
            assert!(!has_lock(&service.servers[1], "a"), "{case}");
        };
        if case == "planned" {
            promote(&service).await;
            exit.await;
        } else {
            tokio::join!(exit, promote_late(&service));
        }
    }
}

/// The grant never counts, because it lacks a second replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_exit_in_a_failover_also_undoes_a_grant_that_its_waiter_has_not_seen() {
    let mut service = sentinels(1);
    let client = Client::connect(&format!("{}?fl.replicas=2", service.url())).await.unwrap();
    let lock = lock(&client, "a", LONG_TTL);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    wait_until("the grant", || async { has_lock(&service.servers[1], "a") }).await;
    service.servers[0].kill();
    tokio::join!(client.close_at_exit(), promote_late(&service));
    waiting.await.unwrap().unwrap_err();
    assert!(!has_lock(&service.servers[1], "a"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_exit_gives_a_failover_eight_seconds() {
    let mut service = sentinels(1);
    let (client, _lease) = holder(&service).await;
    service.servers[0].kill();
    let time = time_of_exit(&client).await;
    assert!((ms(8_000)..ms(12_000)).contains(&time), "{time:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_an_exit_does_not_wait_without_sentinels_or_without_a_release() {
    for has_lease in [true, false] {
        let mut service = sentinels(1);
        let (client, lease) = holder(&service).await;
        match has_lease {
            true => service.freeze_sentinels(),
            false => lease.release().await.unwrap(),
        }
        service.servers[0].kill();
        let time = time_of_exit(&client).await;
        assert!(time < ms(4_000), "{has_lease}: {time:?}");
    }
}
