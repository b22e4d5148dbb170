//! The option `replicas`: a grant that too few replicas acknowledged is no lease.

use std::time::{Duration, Instant};

use fencelock::{Client, ClientOptions, LockState};

use crate::redis_pair::{RedisPair, ask};
use crate::site::{lock, ms, queue_up, soon, until};

const LONG: Duration = Duration::from_secs(30);

async fn client(pair: &RedisPair, replicas: u32) -> Client {
    Client::connect(&format!("{}?fl.replicas={replicas}", pair.url())).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_grant_that_no_replica_has_is_undone_and_reported() {
    let pair = RedisPair::start().await;
    let client = client(&pair, 1).await;
    let lock = lock(&client, "a", LONG);
    lock.acquire().await.unwrap().release().await.unwrap();
    pair.cut();
    for timeout in [None, Some(ms(0)), Some(LONG)] {
        let start = Instant::now();
        let error = lock.acquire_unless(timeout.into(), std::future::pending()).await.unwrap_err();
        assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
        assert!(error.to_string().contains("1 replica did not acknowledge"), "{error}");
        assert!(start.elapsed() < ms(3_900), "{:?}", start.elapsed());
        until("a free lock", || async {
            client.inspect("a").await.unwrap().state == LockState::Free
        })
        .await;
    }
    pair.connect();
    lock.acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g2_a_renewal_that_no_replica_has_does_not_extend_the_lease() {
    let pair = RedisPair::start().await;
    let client = client(&pair, 1).await;
    let lease = lock(&client, "a", ms(3_000)).acquire().await.unwrap();
    let long = lock(&client, "b", LONG).acquire().await.unwrap();
    tokio::time::sleep(ms(3_500)).await;
    assert!(lease.is_held());
    pair.cut();
    assert_eq!(long.renew().await.unwrap_err().kind().code(), "UNAVAILABLE");
    soon("lost", lease.lost()).await;
    assert!(long.is_held());
    // The replica is back in time, so the lease continues.
    pair.connect();
    long.renew().await.unwrap();
    long.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_a_handover_counts_only_after_a_look_that_the_replicas_acknowledged() {
    let pair = RedisPair::start().await;
    let client = client(&pair, 1).await;
    let lock = lock(&client, "a", LONG);
    let mut holder = lock.acquire().await.unwrap();
    let mut delays = Vec::new();
    for _ in 0..5 {
        let waiting = queue_up(&client, &lock).await;
        let start = Instant::now();
        holder.release().await.unwrap();
        holder = soon("the handover", waiting).await.unwrap();
        delays.push(start.elapsed());
        // The lease has a full ttl at once. So it comes from a look and not from the message.
        assert!(holder.remaining() > ms(20_000), "{:?}", holder.remaining());
    }
    delays.sort();
    assert!(delays[2] < ms(1_000), "{delays:?}");
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire().await }
    });
    until("the waiter", || async { !client.inspect("a").await.unwrap().queue.is_empty() }).await;
    pair.cut();
    holder.release().await.unwrap();
    let error = soon("the end of the wait", waiting).await.unwrap().unwrap_err();
    assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}");
    until("a free lock", || async { client.inspect("a").await.unwrap().state == LockState::Free })
        .await;
}

/// One waiter waits for replicas that don't answer. Renewals and releases of other locks must
/// continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g7_a_release_does_not_wait_behind_the_grants_of_others() {
    let pair = RedisPair::start().await;
    let client = client(&pair, 1).await;
    let holder = lock(&client, "a", LONG).acquire().await.unwrap();
    pair.cut();
    let others: Vec<_> = (0..8)
        .map(|n| {
            let lock = lock(&client, &format!("other {n}"), LONG);
            tokio::spawn(async move { lock.acquire().await.map(drop) })
        })
        .collect();
    tokio::time::sleep(ms(100)).await;
    let start = Instant::now();
    holder.release().await.unwrap();
    assert!(start.elapsed() < ms(1_900), "{:?}", start.elapsed());
    for other in others {
        assert!(soon("an error", other).await.unwrap().is_err());
    }
}

/// The scenario `failover-loses-grant` of `tests/chaos` does the same fifty times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g1_g3_a_failover_that_loses_the_grant_repeats_no_token() {
    for replicas in [0, 1] {
        let mut pair = RedisPair::start().await;
        let (holding, other) = (client(&pair, replicas).await, client(&pair, replicas).await);
        let mut last = None;
        for round in 0..4 {
            pair.cut();
            let lost = lock(&holding, "a", LONG).try_acquire().await;
            // If the replica must acknowledge the grant, the acquire fails here. Then no grant can
            // get lost.
            assert_eq!(lost.is_err(), replicas > 0, "{lost:?}");
            let lost = lost.ok().flatten();
            pair.fail_over();
            pair.connect();
            let next = soon("a grant by the new primary", async {
                loop {
                    match lock(&other, "a", LONG).acquire().await {
                        Ok(lease) => break lease,
                        Err(error) => assert_eq!(error.kind().code(), "UNAVAILABLE", "{error}"),
                    }
                }
            })
            .await;
            for token in [lost.as_ref().map(fencelock::Lease::token), Some(next.token())] {
                assert!(token.is_none() || token > last, "{round}: a token came again");
                last = token.or(last);
            }
            if let Some(lost) = &lost {
                until("lost", || async { lost.renew().await.is_err() && lost.is_lost() }).await;
            }
            next.release().await.unwrap();
        }
    }
}

/// Only new connections lead to the new primary, as with a managed Redis or a load balancer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_a_client_leaves_a_primary_that_became_a_replica() {
    let mut pair = RedisPair::start().await;
    let client = client(&pair, 0).await;
    let lease = lock(&client, "held", LONG).acquire().await.unwrap();
    // Now the replica has the lease too.
    pair.connect();
    pair.switch_over();
    lease.renew().await.unwrap();
    lock(&client, "free", LONG).acquire().await.unwrap().release().await.unwrap();
    pair.switch_over();
    lock(&client, "free", LONG).try_acquire().await.unwrap().unwrap().release().await.unwrap();
    pair.switch_over();
    lease.release().await.unwrap();
}

/// The user lacks the permission for WAIT. The client notices that when it connects, even without
/// any replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g10_the_right_to_wait_is_asked_for_when_the_client_connects() {
    let pair = RedisPair::start().await;
    let user = ["ACL", "SETUSER", "u", "on", ">p", "~*", "&*", "+@all", "-wait"];
    ask::<()>(&pair.primary, &user);
    let url = pair.url().replace("redis://", "redis://u:p@");
    Client::connect(&url).await.unwrap();
    let options = ClientOptions::new().replicas(1);
    let error = Client::connect_with(&url, options).await.unwrap_err();
    assert_eq!(error.kind().code(), "AUTH_FAILED", "{error}");
}
