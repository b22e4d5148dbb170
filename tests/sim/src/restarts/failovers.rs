//! Failovers in which both servers accept writes, or in which a replica is missing.

use std::rc::Rc;
use std::time::Duration;

use fencelock::LockOptions;
use futures_util::future::{join, join_all};

use super::*;
use crate::executor::{pick, sleep_until};
use crate::network;
use crate::outages::GRACE_PERIOD;
use crate::sentinels::{Listing, Permissions};
use crate::workload::FOREVER;

/// The time for which grants may pause after the only replica has died.
const DEAD_REPLICA_PAUSE: Duration = Duration::from_secs(5);

/// Locks are granted and released while the old primary still accepts writes. The new primary has
/// each grant, and each release. Any sentinel may lead, also one that the clients don't hear.
pub(super) async fn planned_failover(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (old, prompt) = (world.servers().primary, world.plan.prompt());
    let layout = world.plan.sentinels;
    let (leader, has_second_replica) = (pick(&Vec::from_iter(layout.members())), chance(0.5));
    world.servers().second_replica_of = has_second_replica.then_some(old);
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
        // Without `SENTINEL MASTER`, a new client can't tell that a replica is missing.
        let is_new = layout.permissions > Permissions::Address && chance(0.4);
        let (process, settings) =
            (if is_new { Process::new(1.0) } else { holder.process }, holder.settings.clone());
        let connected = (!is_new).then(|| holder.client.clone());
        spawn(process, async move {
            sleep_until(start + up_to(window)).await;
            let client = match connected {
                Some(client) => client,
                None => connect_when_possible(&settings).await,
            };
            (name, process, acquire(&client, &[name], LockOptions::new()).await)
        })
    }));

    sleep_until(start + up_to(SECOND / 2)).await;
    world.servers().nodes[leader].sentinel.is_promoting = true;
    sleep(up_to(SECOND / 5)).await;
    trace!(world, "s{} is promoted", 1 - old);
    let was_free = Vec::from_iter(released.iter().filter(|name| !is_stored(world, name)));
    world.servers().promote_replica();
    // A release doesn't wait for the replica, so no rule covers one from just before the promotion.
    let undone = Vec::from_iter(was_free.into_iter().filter(|name| is_stored(world, name)));
    // The leader sees the promotion in its next INFO, and the others get its next hello message.
    sleep(up_to(SECOND)).await;
    trace!(world, "the leader s{leader} names the new primary");
    world.servers().announce_primary(leader);
    let reconfiguration = up_to(SECOND * 6) * has_second_replica.into();
    world.servers().nodes[leader].sentinel.reconfigures_until = now() + reconfiguration;
    let follow = async |sentinel| {
        sleep(up_to(SECOND)).await;
        trace!(world, "s{sentinel} names the new primary");
        world.servers().announce_primary(sentinel);
    };
    join_all(layout.members().filter(|sentinel| *sentinel != leader).map(follow)).await;
    let announced = now();

    let (leases, _) = join(join_all(grants), join_all(releases)).await;
    // No connection breaks, so the client only finds the new run with its next request.
    let found = (start + window).max(announced + notice(world));
    // The sentinels count the old primary as a replica at once, so a client that can only count
    // misses a replica of the new primary.
    let is_in_doubt = layout.permissions == Permissions::State && !layout.is_heard_in_full();
    let due = found + if is_in_doubt { DOUBT + MAX_BACKOFF } else { GRACE_PERIOD } + prompt;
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
    for (name, process, lease) in leases {
        let release = spawn(process, async move { lease.release().await }).await;
        release.unwrap_or_else(|error| panic!("lost lease: {name}: {error}"));
    }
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
    // A client only meets the sentinels that its URL lacks in its next queries.
    for _ in 0..if world.plan.sentinels.listing == Listing::All { 0 } else { 3 } {
        holder.run(async |client| client.inspect(NAMES[0]).await.map(drop)).await.unwrap();
        sleep(SECOND).await;
    }
    stall_replica(world, FOREVER);
    // Without `SENTINEL MASTER`, a client can't tell that a sentinel has lost touch.
    let layout = world.plan.sentinels;
    let all = (layout.permissions > Permissions::Address).then_some(3);
    // One sentinel is only a minority for a client that has a connection to the others.
    let minority = (layout.listing == Listing::All || layout.is_heard_in_full()).then_some(1);
    let reachable = pick(&[Some(0), minority, all.or(minority)]).unwrap_or(0);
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
    announce_primary(world);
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
