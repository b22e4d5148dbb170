//! Handovers without a claim, and their messages that are lost, late or repeated.

use fencelock::Lease;
use futures_util::future::join_all;

use super::*;

const MILLISECOND: Duration = Duration::from_millis(1);
const ROUND_TRIP: Duration = Duration::from_millis(2);

async fn acquire(client: &Client) -> Lease {
    client.lock_with("a", LockOptions::new().fair(true)).unwrap().acquire().await.unwrap()
}

/// Runs `test` on a quick link, once the second client has subscribed.
fn run_subscribed(test: impl AsyncFnOnce(&World, Client, Client) + 'static) {
    run(async |world, holder, waiter| {
        network::with_link(Process::current(), 0, |link| link.set_delay(ROUND_TRIP / 2));
        hand_over(world, &holder, &waiter, SECOND, || ()).await.0.release().await.unwrap();
        test(world, holder, waiter).await;
    });
}

/// Lets `waiter` wait during `work`, and calls `fault` just before the release. Returns the waiter's
/// lease, and the number of scripts and the time from the release until that lease.
async fn hand_over(
    world: &World,
    holder: &Client,
    waiter: &Client,
    work: Duration,
    fault: impl FnOnce(),
) -> (Lease, u64, Duration) {
    let first = acquire(holder).await;
    let release = async {
        sleep(work).await;
        fault();
        let start = (world.servers().script_count, now());
        first.release().await.unwrap();
        start
    };
    let ((lease, entered), (scripts, released)) =
        join(acquire(waiter).map(|lease| (lease, now())), release).await;
    let servers = world.servers();
    let node = &servers.nodes[0];
    let expiry = node.time_of(node.redis.data["fencelock:a"].expiry.unwrap() * 1000);
    assert!(now() + lease.remaining() < expiry && lease.remaining() > SECOND * 29);
    (lease, servers.script_count - scripts, entered - released)
}

fn last_push(world: &World) -> (String, String) {
    world.servers().nodes[0].pushed_grants.last().expect("a pushed grant").clone()
}

#[test]
fn a_waiter_that_has_just_asked_enters_one_round_trip_after_the_release() {
    run_subscribed(async |world, holder, waiter| {
        for (work, requests) in [(5, 1), (240, 1), (260, 2)] {
            let (lease, scripts, gap) =
                hand_over(world, &holder, &waiter, MILLISECOND * work, || ()).await;
            assert_eq!(scripts, requests, "after {work} ms");
            assert!(gap <= ROUND_TRIP * requests as u32, "{gap:?} after {work} ms");
            lease.release().await.unwrap();
        }
    });
}

#[test]
fn each_waiter_of_a_long_queue_asks_in_time_for_its_push() {
    run(async |world, _, _| {
        network::with_link(Process::current(), 0, |link| link.set_delay(ROUND_TRIP / 2));
        let turns = async |_| {
            let client = workload::connect(world, false).await.unwrap();
            for _ in 0..5 {
                let lease = acquire(&client).await;
                sleep(MILLISECOND * 50).await;
                lease.release().await.unwrap();
            }
        };
        join_all((0..16).map(turns)).await;
        assert_eq!(world.servers().nodes[0].pushed_grants.len(), 16 * 5 - 1);
    });
}

#[test]
fn g4_a_waiter_whose_push_is_lost_claims_the_same_grant_at_its_next_poll() {
    run_subscribed(async |world, holder, waiter| {
        let lose = || world.servers().nodes[0].loses_grants = true;
        let (lease, scripts, gap) = hand_over(world, &holder, &waiter, SECOND / 10, lose).await;
        assert!(scripts == 2 && gap < SECOND * 2, "{scripts} scripts in {gap:?}");
        assert!(last_push(world).1.starts_with(&format!("grant {} ", lease.token())));
    });
}

#[test]
fn g1_a_late_push_grants_nothing_after_its_lease_has_ended() {
    run_subscribed(async |world, holder, waiter| {
        let first = acquire(&holder).await;
        let rival = async {
            sleep(SECOND / 10).await;
            world.servers().nodes[0].loses_grants = true;
            first.release().await.unwrap();
            world.servers().nodes[0].redis.data.remove("fencelock:a");
            let second = acquire(&holder).await;
            sleep(SECOND / 5).await;
            let (channel, message) = last_push(world);
            world.servers().nodes[0].deliver(&channel, &message);
            sleep(SECOND * 5).await;
            let ended = now();
            second.release().await.unwrap();
            ended
        };
        let (entered, ended) = join(acquire(&waiter).map(|_| now()), rival).await;
        assert!(ended < entered);
    });
}

#[test]
fn g1_a_repeated_push_grants_nothing_to_a_later_wait() {
    run_subscribed(async |world, holder, waiter| {
        let (lease, ..) = hand_over(world, &holder, &waiter, SECOND / 10, || ()).await;
        lease.release().await.unwrap();
        let (_held, (channel, message)) = (acquire(&holder).await, last_push(world));
        let repeat =
            sleep(SECOND / 10).map(|()| world.servers().nodes[0].deliver(&channel, &message));
        let (lease, ()) = join(cancel_after(SECOND * 5, acquire(&waiter)), repeat).await;
        assert!(lease.is_none());
    });
}

#[test]
fn g7_a_waiter_that_leaves_during_its_push_frees_the_lock() {
    run_subscribed(async |world, holder, waiter| {
        for step in 0..40 {
            let first = acquire(&holder).await;
            let patience = MILLISECOND * 18 + ROUND_TRIP * step / 10;
            let release = sleep(MILLISECOND * 20).then(|()| first.release());
            let (lease, released) = join(cancel_after(patience, acquire(&waiter)), release).await;
            released.unwrap();
            drop(lease);
            sleep(MILLISECOND * 20).await;
            assert_eq!(holder.inspect("a").await.unwrap().state, LockState::Free, "{patience:?}");
        }
        assert!(world.servers().nodes[0].pushed_grants.len() > 10);
    });
}
