//! Failovers in which both servers accept writes, or in which a replica is missing.

use std::rc::Rc;
use std::time::Duration;

use fencelock::LockOptions;
use futures_util::future::{join, join_all};

use super::*;
use crate::executor::{pick, sleep_until};
use crate::network;
use crate::outages::GRACE_PERIOD;
use crate::workload::FOREVER;

/// The time for which grants may pause after the only replica has died.
const DEAD_REPLICA_PAUSE: Duration = Duration::from_secs(5);

/// Locks are granted and released while the old primary still accepts writes. The new primary has
/// each grant, and each release.
pub(super) async fn planned_failover(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (old, prompt) = (world.servers().primary, world.plan.prompt());
    world.servers().second_replica_of = chance(0.5).then_some(old);
    let (granted, released) = NAMES.split_at(NAMES.len() / 2);
    let (start, window) = (now() + SECOND * 3, SECOND * 3);
    let releases = Vec::from_iter(released.iter().map(|name| {
        holder.run(async move |client| {
            let lease = acquire(&client, &[name], LockOptions::new()).await;
            sleep_until(start + up_to(window)).await;
            lease.release().await.unwrap_or_else(|error| panic!("false loss: {error}"));
        })
    }));
    let grants = Vec::from_iter(granted.iter().map(|name| {
        holder.run(async move |client| {
            sleep_until(start + up_to(window)).await;
            (name, acquire(&client, &[name], LockOptions::new()).await)
        })
    }));

    sleep_until(start + up_to(SECOND / 2)).await;
    world.servers().nodes[2].sentinel.is_promoting = true;
    sleep(up_to(SECOND / 5)).await;
    trace!(world, "s{} is promoted", 1 - old);
    let was_free = Vec::from_iter(released.iter().filter(|name| !is_stored(world, name)));
    world.servers().promote_replica();
    // A release doesn't wait for the replica, so no rule covers one from just before the promotion.
    let undone = Vec::from_iter(was_free.into_iter().filter(|name| is_stored(world, name)));
    // The leader sees the promotion in its next INFO, and the others get its next hello message.
    sleep(up_to(SECOND)).await;
    announce_primary(world, SECOND).await;
    let announced = now();

    let (leases, _) = join(join_all(grants), join_all(releases)).await;
    // No connection breaks, so the client only finds the new run with its next request.
    let due = (start + window).max(announced + notice(world)) + GRACE_PERIOD + prompt;
    assert!(now() <= due, "liveness: a planned failover delayed a call by {:?}", now() - due);
    sleep_until(start + window + DOUBT + prompt * 2).await;
    let mut data = primary_data(world);
    undone.iter().for_each(|name| remove_name(&mut data, name));
    set_primary_data(world, data);
    for name in granted {
        let is_free = rival.run(async |client| is_free(&client, name).await).await;
        assert!(!is_free, "second holder: a rival got a lock from a planned failover");
    }
    for name in released {
        let is_free = rival.run(async |client| is_free(&client, name).await).await;
        assert!(is_free, "lost release: {name} stays locked after a planned failover");
    }

    // Sentinel demotes the old primary, and closes its connections.
    servers::stop(world, old);
    world.servers().second_replica_of = None;
    world.servers().attach_replica();
    servers::start(world, old);
    let release = holder.run(async |_| {
        for (name, lease) in leases {
            lease.release().await.unwrap_or_else(|error| panic!("lost lease: {name}: {error}"));
        }
    });
    release.await;
}

/// The host of the only replica dies, so the primary keeps listing it. Grants pause only once.
pub(super) async fn dead_replica(world: &Rc<World>, holder: &Program) {
    let prompt = world.plan.prompt();
    stall_replica(world, FOREVER);
    let work = holder.run(async move |client| {
        for limit in [DEAD_REPLICA_PAUSE, prompt, prompt] {
            sleep(up_to(SECOND * 5)).await;
            let lease =
                cancel_after(limit, acquire(&client, &NAMES[..1], LockOptions::new())).await;
            assert!(lease.is_some(), "liveness: a dead replica stops a grant for over {limit:?}");
        }
    });
    work.await;
    sleep(prompt).await;
    world.servers().attach_replica();
}

/// A primary that the sentinels may be replacing grants nothing, even once it has dropped its replica.
pub(super) async fn cut_off_primary(world: &Rc<World>, holder: &Program) {
    let (primary, duration) = (world.servers().primary, SECOND * 15);
    stall_replica(world, FOREVER);
    // Without `SENTINEL MASTER`, a client can't tell that a sentinel has lost touch.
    let reachable = pick(&[0, 1, if world.plan.has_sentinel_state { 3 } else { 1 }]);
    trace!(world, "the client reaches {reachable} sentinels");
    if reachable == 3 {
        world.servers().nodes[primary].unreachable_since = Some(now());
    }
    for sentinel in 2 + reachable..world.plan.servers {
        network::with_link(holder.process, sentinel, |link| link.cut_until(now() + duration));
    }
    let end = now() + duration;
    let attempt = holder.run(async move |client| {
        sleep(up_to(SECOND * 2)).await;
        let lease =
            cancel_after(end - now(), acquire(&client, &NAMES[..1], LockOptions::new())).await;
        assert!(lease.is_none(), "replication: a primary that is cut off has granted a lock");
    });
    sleep(SECOND * 3 + up_to(duration - SECOND * 3)).await;
    world.servers().replication = None;
    attempt.await;
    world.servers().nodes[primary].unreachable_since = None;
    world.servers().attach_replica();
    sleep(network::TCP_TIMEOUT).await;
}

/// An old primary stays writable for a client whose address has moved, and grants it a lock. Once
/// that primary is gone, the restore of the stale lease leaves the new primary's holder alone.
pub(super) async fn stale_lease(world: &Rc<World>, stale: &Program) {
    let (old, name) = (world.servers().primary, NAMES[0]);
    world.servers().promote_replica();
    announce_primary(world, Duration::ZERO).await;
    address::point_at(1 - old);
    let rightful = Program::connect(world, &stale.settings).await;
    let third = Program::connect(world, &stale.settings).await;
    // Either lease may have the higher token.
    let acquire_later = async |program: &Program| {
        sleep(up_to(SECOND * 3)).await;
        program.acquire(name, LockOptions::new()).await
    };
    let (lease, stale_lease) = join(acquire_later(&rightful), acquire_later(stale)).await;
    servers::stop(world, old);
    sleep(notice(world) + up_to(SECOND)).await;
    assert!(stale.process.enter(|| stale_lease.is_lost()), "late loss: a stale lease is held");
    stale.drop_lease(stale_lease).await;
    let has_entered = third.enters_within(SECOND * 3, LockOptions::new()).await;
    assert!(!has_entered, "second holder: a stale lease has freed the lock of a new primary");
    let release = rightful.run(async move |_| lease.release().await).await;
    release.unwrap_or_else(|error| panic!("lost lease: a stale lease has ended it: {error}"));
    world.servers().attach_replica();
    servers::start(world, old);
    sleep(SECOND).await;
    rightful.close().await;
    third.close().await;
}
