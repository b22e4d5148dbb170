//! Attempts that fail while Redis is frozen. Redis still runs their requests when it continues.

use futures_util::future::join_all;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// Freezes Redis, and lets one attempt fail for each of `count` names.
async fn fail_in_freeze(
    world: &World,
    client: &Client,
    freeze: Duration,
    ttl: Duration,
    count: u32,
) {
    world.servers().nodes[0].process.pause_until(now() + freeze);
    let attempt = async |number| {
        let options = LockOptions::new().ttl(ttl).renew(false);
        let lock = client.lock_with(&format!("job/{number}"), options).unwrap();
        assert_eq!(lock.try_acquire().await.unwrap_err().kind(), ErrorKind::Unavailable);
    };
    join_all((0..count).map(attempt)).await;
}

fn task_count() -> usize {
    Process::current().task_ids().len()
}

#[test]
fn g7_a_failed_attempt_leaves_no_lock_after_a_freeze_of_any_length() {
    for (freeze, ttl) in [(45, 600), (500, 600), (45, 30), (3_600, 600)] {
        run(async move |world, client, rival| {
            let thaw = now() + SECOND * freeze;
            fail_in_freeze(world, &client, SECOND * freeze, SECOND * ttl, 20).await;
            sleep(thaw + SECOND * 5 - now()).await;
            let held = rival.list().await.unwrap().len();
            assert_eq!(held, 0, "a freeze of {freeze} s, a ttl of {ttl} s");
            let requests = world.servers().request_count;
            sleep(MINUTE).await;
            assert_eq!(world.servers().request_count, requests, "the retries have ended");
        });
    }
}

#[test]
fn g7_overdue_withdrawals_neither_delay_a_close_nor_outlive_their_client() {
    for closes in [true, false] {
        run(async move |world, client, rival| {
            fail_in_freeze(world, &client, MINUTE * 60, MINUTE * 600, 20).await;
            sleep(MINUTE).await;
            assert!(client.is_settled(), "an exit would wait");
            let began = now();
            if closes {
                client.close().await;
            } else {
                drop(client);
            }
            assert!(now() - began < SECOND / 10, "the close took {:?}", now() - began);
            rival.close().await;
            sleep(MINUTE).await;
            assert_eq!(task_count(), 0);
        });
    }
}

#[test]
#[ignore = "slow: make test-core"]
fn g7_overdue_withdrawals_are_limited_in_number_and_in_rate_slow() {
    run(async |world, client, _| {
        let (thaw, idle_tasks) = (now() + SECOND * 20, task_count());
        fail_in_freeze(world, &client, SECOND * 20, SECOND * 3, 4_200).await;
        sleep(thaw - SECOND - now()).await;
        let kept = task_count() - idle_tasks;
        assert!((4_080..4_120).contains(&kept), "{kept} tasks");
        delay_replies(SECOND / 2);
        sleep(SECOND * 10).await;
        let requests = world.servers().request_count;
        sleep(SECOND * 10).await;
        let sent = world.servers().request_count - requests;
        assert!((1..=8 * 21).contains(&sent), "{sent} requests in 20 round trips");
    });
}
