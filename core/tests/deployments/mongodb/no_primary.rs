//! The client has no primary, because of an election or because its connections stay with the old one.

use fencelock::{ClientOptions, ErrorKind};
use fencelock_testkit::mongodb::MongoReplicaSet;
use fencelock_testkit::proxy::Proxy;
use futures_util::future::join_all;

use super::*;

/// Each call would take this long if it waited for a reply, so a slow machine can't blur the result.
const REQUEST_TIMEOUT: Duration = ms(600_000);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn g4_without_a_primary_a_call_ends_at_its_timeout_but_a_job_waits() {
    let set = block_in_place(|| MongoReplicaSet::start_stable(1));
    let direct = format!("mongodb://{}/?directConnection=true", set.members[0].host());
    let options = ClientOptions::new().request_timeout(REQUEST_TIMEOUT);
    let connect = |url| Client::connect_with(url, options.clone());
    let url = set.url();
    let clients = [connect(&url).await.unwrap(), connect(&direct).await.unwrap()];
    block_in_place(|| set.members[0].admin(doc! { "replSetStepDown": 600, "force": true }));
    let job = clients[0].lock_with("job", LockOptions::new().min_hold(REQUEST_TIMEOUT)).unwrap();
    let job = tokio::spawn(async move { job.try_acquire().await });
    for client in &clients {
        let lock = client.lock_with("a", LockOptions::new().timeout(ms(2_000))).unwrap();
        let began = Instant::now();
        // Two of these calls wait in the client.
        for result in expect_soon("the calls", join_all([0; 3].map(|_| lock.acquire()))).await {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            let text = error.to_string();
            assert!(text.contains("no reachable primary") && !text.contains("raise"), "{text}");
        }
        assert!(began.elapsed() >= ms(2_000));
        let error = expect_soon("the attempt", lock.try_acquire()).await.unwrap_err();
        assert!(error.to_string().contains("no reachable primary"), "{error}");
    }
    assert!(!job.is_finished());
    block_in_place(|| set.members[0].admin(doc! { "replSetFreeze": 0 }));
    assert!(expect_soon("the job", job).await.unwrap().unwrap().is_held());
}

/// The proxy stands for a load balancer, which only sends new connections to the new primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn g2_g4_a_holder_and_a_waiter_follow_an_address_that_moves_with_the_primary() {
    let set = block_in_place(MongoReplicaSet::start);
    let proxy = Proxy::to(set.members[block_in_place(|| set.primary())].port());
    let url = format!("mongodb://{}/?directConnection=true", proxy.host());
    let (client, other) =
        (Client::connect(&url).await.unwrap(), Client::connect(&url).await.unwrap());
    let lease = lock(&client, "a", ms(600_000)).acquire().await.unwrap();
    let waiter = spawn_waiter(&other, &lock(&other, "a", ms(600_000))).await;
    proxy.redirect(set.members[block_in_place(|| set.step_down())].port());
    wait_until("a renewal", || async { lease.renew().await.is_ok() }).await;
    lease.release().await.unwrap();
    assert!(expect_soon("the handover", waiter).await.unwrap().token() > lease.token());
}
