//! Scenarios for turns. Random calls rarely fill one, or meet its limits exactly.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use fencelock::{ErrorKind, Lease, Lock, LockOptions};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::executor::{Process, Time, chance, now, pick, sleep, up_to};
use crate::plan::Topology;
use crate::scenarios::start;
use crate::world::{World, trace};
use crate::{faults, network, outages, workload};

/// The longest time from a grant to its last handover, on a clock that drifts.
pub(crate) const MAX_TIME: Duration = Duration::from_millis(101);
/// The most callers of one turn, each of which takes the next token.
pub(crate) const MAX_CALLERS: u64 = 16;

struct Holder {
    owner: String,
    token: u64,
    began: Time,
    is_over: bool,
}

type Holders = Rc<RefCell<Vec<Holder>>>;

/// Runs all scenarios on healthy servers.
pub(crate) async fn run(world: &Rc<World>) {
    hot_name(world).await;
    silent_successor(world).await;
    loss_in_a_turn(world).await;
    late_confirmation(world).await;
    if world.plan.topology != Topology::Quorum {
        undone_grant(world).await;
    }
    successor_in_an_outage(world).await;
}

fn options(world: &World) -> LockOptions {
    LockOptions::new().ttl(world.plan.longest_ttl())
}

/// A crowd uses few grants, and a lone caller waits for two of them at most.
async fn hot_name(world: &Rc<World>) {
    trace!(world, "SCENARIO a hot name");
    let (holders, prompt) = (Holders::default(), world.plan.prompt());
    let (shared, all) = (world.clone(), holders.clone());
    let work = Duration::from_millis(pick(&[0, 5, 50]));
    let crowd = start(world, options(world), async move |lock| {
        hold(&lock, &all, work).await;
        if chance(0.5) {
            // Now only the blocks keep the tokens of two grants apart.
            faults::step_clocks(&shared, None, -60_000_000);
        }
        join_all((0..100).map(|_| hold(&lock, &all, work))).await;
    });
    let (all, has_order) = (holders.clone(), world.plan.topology != Topology::Quorum);
    let round_trip = world.plan.round_trip;
    let lone = start(world, options(world).fair(chance(0.5)), async move |lock| {
        // The first wait also opens the subscription.
        sleep(up_to(prompt)).await;
        hold(&lock, &all, work).await;
        for _ in 0..3 {
            let queued = now() + round_trip * 4;
            let token = hold(&lock, &all, work).await;
            let all = all.borrow();
            let ahead = all.iter().filter(|it| queued < it.began && it.token < token);
            let grants = Vec::from_iter(ahead).chunk_by(|a, b| a.owner == b.owner).count();
            assert!(grants <= 2 || !has_order, "order: a lone caller waited for {grants} grants");
        }
    });
    crowd.await;
    lone.await;
    let holders = holders.borrow();
    let turns = Vec::from_iter(holders.chunk_by(|a, b| a.owner == b.owner));
    assert!(turns.len() < holders.len() / 2, "turn: the crowd needed {} grants", turns.len());
    for turn in turns {
        let (size, time) = (turn.len(), turn[turn.len() - 1].began - turn[0].began);
        assert!(size as u64 <= MAX_CALLERS && time <= MAX_TIME, "turn: {size} callers in {time:?}");
    }
}

/// Holds the lock for up to `work`, and returns the token.
async fn hold(lock: &Lock, holders: &Holders, work: Duration) -> u64 {
    let lease = lock.acquire().await.expect("all servers are up");
    let (token, index) = (lease.token().get(), holders.borrow().len());
    if let Some(last) = holders.borrow().last() {
        assert!(last.is_over, "exclusion: {token} began during {}", last.token);
        assert!(last.token < token, "tokens: {token} after {}", last.token);
    }
    holders.borrow_mut().push(Holder { owner: lease.owner(), token, began: now(), is_over: false });
    sleep(up_to(work)).await;
    holders.borrow_mut()[index].is_over = true;
    lease.release().await.expect("false loss");
    token
}

/// A successor whose program never polls it keeps the lock only until the turn's end.
async fn silent_successor(world: &Rc<World>) {
    trace!(world, "SCENARIO a silent successor");
    let shared = world.clone();
    let holder = start(world, options(world), async move |lock| {
        let first = lock.acquire().await.expect("the lock is free");
        let mut silent = pin!(lock.acquire());
        assert!(silent.as_mut().now_or_never().is_none());
        drop(first);
        sleep(MAX_TIME + shared.plan.prompt()).await;
        let rival = start(&shared, options(&shared), async |lock| {
            let lease = workload::try_acquire(&lock).await.expect("all servers are up");
            assert!(lease.is_some(), "leftovers: an unclaimed grant blocks the lock");
        });
        rival.await;
    });
    holder.await;
}

/// The servers forget a grant in the middle of a turn. Each caller that releases it later finds out.
async fn loss_in_a_turn(world: &Rc<World>) {
    trace!(world, "SCENARIO a loss in a turn");
    let shared = world.clone();
    let crowd = start(world, options(world), async move |lock| {
        let (victim, lost_owner) = (pick(&[0, 1, 5, 15]), RefCell::new(None));
        let caller = async |number| {
            let lease = lock.acquire().await.expect("all servers are up");
            if number == victim {
                if shared.plan.topology == Topology::Quorum {
                    // The last votes may still be on their way.
                    sleep(shared.plan.round_trip * 3).await;
                }
                for node in &mut shared.servers().nodes {
                    node.redis
                        .data
                        .retain(|key, _| key.strip_prefix("fencelock:") != Some("scenario"));
                }
                lost_owner.replace(Some(lease.owner()));
            }
            sleep(up_to(shared.plan.round_trip / 2)).await;
            let is_lost = || *lost_owner.borrow() == Some(lease.owner());
            let was_lost = is_lost();
            match lease.release().await {
                Ok(()) => assert!(!was_lost, "hidden loss: caller {number} released a lost grant"),
                Err(error) => {
                    assert!(error.kind() == ErrorKind::Lost && is_lost(), "false loss: {error}");
                }
            }
        };
        join_all((0..20).map(caller)).await;
    });
    crowd.await;
}

/// The primary goes back to its data from before a grant, as in a failover, and a rival takes the
/// lock. The first holder's release reports the loss.
async fn undone_grant(world: &Rc<World>) {
    trace!(world, "SCENARIO an undone grant");
    let (shared, primary) = (world.clone(), world.servers().primary);
    let holder = start(world, options(world).fair(chance(0.5)), async move |lock| {
        hold(&lock, &Holders::default(), Duration::ZERO).await;
        let older_data = shared.servers().nodes[primary].redis.data.clone();
        let lease = lock.acquire().await.expect("the lock is free");
        shared.servers().nodes[primary].redis.data = older_data;
        let _rival = workload::try_acquire(&lock)
            .await
            .expect("all servers are up")
            .expect("the lock is free");
        assert!(lease.release().await.is_err(), "hidden loss: a rival had the lock");
    });
    holder.await;
}

/// The ways in which the grant of a turn can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Release,
    Unclaimed,
    MaxHold,
    Detach,
    ForcedClose,
}

/// The grant ends while a confirmation is stuck on its way. That causes no false loss.
async fn late_confirmation(world: &Rc<World>) {
    use Ending::*;
    let (world, ending) =
        (world.clone(), pick(&[Release, Unclaimed, MaxHold, Detach, ForcedClose]));
    trace!(world, "SCENARIO a late confirmation, and {ending:?}");
    let ttl = world.plan.longest_ttl();
    let program = Process::new(1.0).spawn(async move {
        let client = workload::connect(&world, false).await.expect("all servers are up");
        let options = options(&world).max_hold((ending == MaxHold).then_some(MAX_TIME));
        let lock = client.lock_with("scenario", options).expect("the options are valid");
        let first = lock.acquire().await.expect("the lock is free");
        let mut next = Box::pin(lock.acquire());
        assert!(next.as_mut().now_or_never().is_none());
        let (end, is_cut) = (
            now() + up_to(pick(&[world.plan.round_trip, ttl.min(outages::RETRY_LIMIT) / 4])),
            chance(0.5),
        );
        for server in 0..world.plan.servers {
            network::with_link(Process::current(), server, |link| match is_cut {
                true => link.cut_until(end),
                false => link.connections().iter().for_each(|it| it.requests.stall_until(end)),
            });
        }
        let end_grant = async {
            sleep(up_to(world.plan.round_trip)).await;
            if ending == Unclaimed {
                return drop(next);
            }
            let lease = next.await.expect("the outage is short");
            match ending {
                MaxHold => lease.lost().await,
                ForcedClose => client.force_close().await,
                Detach if world.plan.topology != Topology::Quorum => {
                    let text = lease.detach().await.expect("the outage is short");
                    drop(client.resume(&text).await.expect("the outage is short"));
                }
                _ => lease.release().await.expect("false loss: the outage is short"),
            }
        };
        if let (Err(error), ()) = tokio::join!(biased; first.release(), end_grant) {
            let is_cut_off = ending == ForcedClose && error.kind() != ErrorKind::Lost;
            assert!(is_cut_off, "false loss: {ending:?} overtook a confirmation: {error}");
        }
        client.close().await;
    });
    program.await;
    sleep(ttl * 2).await;
}

/// A late successor has its own ttl, and survives an outage just before the grant's renewal.
async fn successor_in_an_outage(world: &Rc<World>) {
    trace!(world, "SCENARIO a successor in an outage");
    let (shared, ttl) = (world.clone(), world.plan.ttl);
    let holder = start(world, LockOptions::new().ttl(ttl), async move |lock| {
        shared.clients.replace(vec![Process::current()]);
        let first = lock.acquire().await.expect("the lock is free");
        first.renew_for(ttl * 2).await.expect("all servers are up");
        let second = succeed(&lock, first, Duration::ZERO).await;
        assert!(second.remaining() <= ttl, "turn: a successor got a longer ttl");
        let lease = succeed(&lock, second, up_to(MAX_TIME)).await;
        let left = lease.remaining();
        assert!(left >= ttl.mul_f64(0.88), "short lease: a successor has {left:?} of {ttl:?}");
        sleep(left - ttl.mul_f64(0.7)).await;
        let outage = outages::inject(&shared).await;
        assert!(lease.is_held() || outage.may_end_lease(ttl), "lost lease: ended in {outage:?}");
    });
    holder.await;
}

/// Waits for the lock while `holder` works.
async fn succeed(lock: &Lock, holder: Lease, work: Duration) -> Lease {
    let release = async move {
        sleep(work).await;
        drop(holder);
    };
    tokio::join!(biased; lock.acquire(), release).0.expect("all servers are up")
}
