//! Situations that random calls rarely reach. The seed still decides all delays and orders.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use fencelock::{Lock, LockOptions};
use futures_util::future::join_all;

use crate::executor::{Process, cancel_after, chance, now, pick, sleep, sleep_until, up_to};
use crate::faults::{self, Fault};
use crate::plan::Topology;
use crate::world::{World, trace};
use crate::{network, outages, workload};

/// The longest time for which a release reserves the lock for a waiter.
const CLAIM_WINDOW: Duration = Duration::from_secs(1);

/// Runs one scenario on healthy servers.
pub(crate) async fn run(world: &Rc<World>) {
    match (pick(&[0, 1, 2]), world.plan.topology) {
        (0, Topology::Quorum) if chance(0.5) => missed_releases(world).await,
        (0, _) => short_timeout(world).await,
        (1, _) => dead_waiter(world).await,
        (_, Topology::Quorum) => forgetful_majority(world).await,
        _ => slow_waiter(world).await,
    }
}

/// A lease survives an outage that begins just before its renewal. The client makes no other
/// request that could reveal a dead connection.
pub(crate) async fn quiet_holder(world: &Rc<World>) {
    trace!(world, "SCENARIO a quiet holder");
    let (shared, ttl) = (world.clone(), world.plan.ttl);
    let holder = start(world, LockOptions::new().ttl(ttl), async move |lock| {
        shared.clients.replace(vec![Process::current()]);
        let lease = lock.acquire().await.expect("the lock is free");
        sleep(lease.remaining() - ttl.mul_f64(0.7)).await;
        let outage = outages::inject(&shared).await;
        assert!(
            lease.is_held() || outage.may_end_lease(ttl),
            "lost lease: a quiet holder's ttl of {ttl:?} ended in {outage:?}"
        );
    });
    holder.await;
}

/// A free lock is granted even if the timeout is shorter than a round trip.
async fn short_timeout(world: &Rc<World>) {
    trace!(world, "SCENARIO a short timeout");
    let options = LockOptions::new().ttl(world.plan.ttl).timeout(up_to(world.plan.round_trip));
    let caller = start(world, options, async |lock| {
        if let Err(error) = lock.acquire().await {
            panic!("short timeout: a free lock wasn't granted: {error}");
        }
    });
    caller.await;
}

/// A process that dies while it waits delays the next one by one claim window.
async fn dead_waiter(world: &Rc<World>) {
    trace!(world, "SCENARIO a dead waiter");
    let (options, prompt) = (LockOptions::new().ttl(world.plan.ttl), world.plan.prompt());
    let crash = now() + prompt * 4 + up_to(CLAIM_WINDOW * 3);
    let release = crash + prompt + up_to(pick(&[prompt, CLAIM_WINDOW * 6]));
    let holder = start(world, options.clone(), async move |lock| {
        let _lease = lock.acquire().await.expect("the lock is free");
        sleep_until(release).await;
    });
    sleep(prompt * 2).await;
    let has_readers = world.plan.topology != Topology::Quorum && chance(0.3);
    let victims_options = if has_readers { options.clone().shared() } else { options.clone() };
    drop(start(world, victims_options, async move |lock| {
        let mut waiters = join_all((0..pick(&[1, 2, 12])).map(|_| lock.acquire()));
        cancel_after(crash - now(), &mut waiters).await;
        Process::current().crash();
        std::future::pending().await
    }));
    sleep(up_to(release - now())).await;
    let survivor = start(world, options, async move |lock| {
        let free_since = release.max(now());
        let _lease = lock.acquire().await.expect("all servers are up");
        let delay = now() - free_since;
        assert!(delay <= CLAIM_WINDOW + prompt, "dead waiter: the lock was free for {delay:?}");
    });
    holder.await;
    survivor.await;
}

/// A waiter gets a busy lock even if its round trip is longer than the claim window.
async fn slow_waiter(world: &Rc<World>) {
    trace!(world, "SCENARIO a slow waiter");
    // Two turns in the queue take up to six slow round trips.
    let (patience, primary) = (Duration::from_secs(15), world.servers().primary);
    let is_done = Rc::new(Cell::new(false));
    let should_stop = is_done.clone();
    let take_turns = async move |lock: Lock| {
        while !should_stop.get() {
            let _lease = lock.acquire().await.expect("all servers are up");
            // Short turns let a reservation expire before a regular poll finds it by chance.
            sleep(CLAIM_WINDOW / 16).await;
        }
    };
    let rivals = [(); 2].map(|()| start(world, LockOptions::new(), take_turns.clone()));
    let waiter = start(world, LockOptions::new(), async move |lock| {
        // This lease opens the connections and loads the scripts while the link is still fast.
        drop(lock.acquire().await);
        sleep(CLAIM_WINDOW).await;
        let delay = CLAIM_WINDOW.mul_f64(0.9);
        network::with_link(Process::current(), primary, |link| link.set_delay(delay));
        let result = cancel_after(patience, lock.acquire()).await;
        assert!(matches!(result, Some(Ok(_))), "slow waiter: got {result:?} within {patience:?}");
    });
    waiter.await;
    is_done.set(true);
    join_all(rivals).await;
}

/// A majority forgets a lease with the longest ttl, and grants no other lease before its end.
async fn forgetful_majority(world: &Rc<World>) {
    trace!(world, "SCENARIO a majority restarts");
    let options = LockOptions::new().ttl(world.plan.longest_ttl()).renew(false);
    let shared = world.clone();
    let holder = start(world, options.clone(), async move |lock| {
        let lease = lock.acquire().await.expect("the lock is free");
        let deadline = now() + lease.remaining();
        let fault = pick(&[Fault::RestartEmpty, Fault::RestartFromSnapshot, Fault::Replace]);
        for server in 0..=shared.plan.servers / 2 {
            faults::restart(&shared, server, fault, Duration::ZERO).await;
        }
        let timeout = shared.plan.longest_ttl() * 3;
        let rival = start(&shared, options.timeout(timeout), async move |lock| {
            let _lease = lock.acquire().await.expect("the servers return to service");
            assert!(deadline <= now(), "exclusion: a forgotten lease lasts until {deadline:?}");
        });
        rival.await;
    });
    holder.await;
}

/// Each server of a quorum misses one release in turn. The leftover votes don't block the lock.
async fn missed_releases(world: &Rc<World>) {
    trace!(world, "SCENARIO missed releases");
    let (servers, prompt) = (world.plan.servers, world.plan.prompt());
    let caller =
        start(world, LockOptions::new().ttl(world.plan.longest_ttl()), async move |lock| {
            for server in 0..servers {
                let lease = workload::try_acquire(&lock).await.expect("all servers are up");
                let lease = lease.expect("leftovers: old votes block a free lock");
                sleep(prompt).await;
                network::with_link(Process::current(), server, |link| {
                    link.connections().iter().for_each(network::Connection::reset_at_next_request);
                });
                drop(lease);
                sleep(prompt * 3).await;
            }
        });
    caller.await;
}

/// Starts a process that runs `work` with a lock of its own client. The future awaits its end.
pub(crate) fn start<F: AsyncFnOnce(Lock) + 'static>(
    world: &Rc<World>,
    options: LockOptions,
    work: F,
) -> impl Future<Output = ()> + use<F> {
    let world = world.clone();
    Process::new(1.0).spawn(async move {
        let client = workload::connect(&world, false).await.expect("all servers are up");
        let lock = client.lock_with("scenario", options).expect("the options are valid");
        work(lock).await;
        client.close().await;
    })
}
