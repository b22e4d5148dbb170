//! Keys that an operator deletes, or that the server evicts.

use std::rc::Rc;
use std::time::Duration;

use fencelock::LockOptions;

use super::*;
use crate::executor::pick;
use crate::network;
use crate::outages::GRACE_PERIOD;
use crate::tracking::Hints;

/// A deleted lock is free at once, even if its holder asks the server before a rival does. After a
/// flush, only a block restores its key.
pub(super) async fn deletion(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (primary, name) = (world.servers().primary, NAMES[0]);
    let options = LockOptions::new().renew(chance(0.5));
    let lease = holder.run(async move |client| acquire(&client, &[name], options).await).await;
    if chance(0.5) {
        // The run that has confirmed the lease last counts, and not the run that has granted it.
        servers::stop(world, primary);
        restart(world, primary_data(world), up_to(SECOND), Duration::ZERO).await;
        sleep(notice(world) + GRACE_PERIOD).await;
    }
    let (mut data, is_flush, is_in_block) = (primary_data(world), chance(0.5), chance(0.5));
    holder.process.enter(|| lease.set_in_block(is_in_block));
    let has_evicted = world.servers().nodes[primary].redis.evicted_keys > 0;
    if !is_flush {
        data.remove(&*format!("fencelock:{name}"));
    } else {
        data.clear();
        world.servers().nodes[primary].redis.flush_count += 1;
    }
    set_primary_data(world, data);
    if world.plan.hints == Hints::Exact && chance(0.5) {
        world.servers().nodes[primary].report_changes(Hints::Exact);
    } else {
        network::with_link(holder.process, primary, |link| {
            link.connections().iter().for_each(|it| it.lose_all_and_close_at(now()));
        });
    }
    sleep(notice(world)).await;
    assert!(holder.process.enter(|| lease.is_lost()), "late loss: the holder didn't ask again");
    if is_flush && is_in_block {
        let is_free = rival.run(async |client| is_free(&client, name).await).await;
        assert!(!is_free, "second holder: a rival entered after the holder had seen a flush");
        return holder.drop_lease(lease).await;
    }
    if has_evicted && !is_flush {
        // A deletion looks like an eviction, so the lock may stay until its deadline.
        holder.drop_lease(lease).await;
        let has_entered = rival.enters_within(TTL + SECOND, LockOptions::new()).await;
        return assert!(has_entered, "leftovers: a deleted lock outlasts its deadline");
    }
    let (began, is_free) = (now(), rival.run(async |client| is_free(&client, name).await).await);
    assert!(is_free, "leftovers: a deleted lock has come back");
    assert!(now() - began <= world.plan.prompt(), "liveness: a deleted lock wasn't free at once");
    holder.drop_lease(lease).await;
}

/// `force_release` frees a lock for good, although its holder never releases the lease.
pub(super) async fn forced_release(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (name, prompt) = (NAMES[0], world.plan.prompt());
    let options = pick(&[LockOptions::new(), LockOptions::new().limit(2)]);
    let lease = holder.acquire(name, options).await;
    let force = async || {
        let result = rival.run(async move |client| client.force_release(name).await).await;
        assert!(matches!(result, Ok(true)), "failed call: force_release returned {result:?}");
    };
    if chance(0.5) {
        restart_with(world, Data::new()).await;
        sleep(notice(world) + up_to(SECOND * 3)).await;
    }
    if chance(0.5) {
        force().await;
        // At worst, the holder finds out at its next renewal.
        sleep(TTL / 3 + prompt).await;
        restart_with(world, Data::new()).await;
    } else {
        // The holder first asks a new run, so only the tombstone tells it from a forgotten lease.
        let pause = SECOND + notice(world) + prompt * 2;
        holder.process.pause_until(now() + pause);
        force().await;
        restart_with(world, primary_data(world)).await;
        sleep(pause).await;
    }
    sleep(notice(world) + GRACE_PERIOD).await;
    assert!(holder.process.enter(|| lease.is_lost()), "late loss: a broken lease is held");
    let has_entered = rival.enters_within(GRACE_PERIOD + prompt, LockOptions::new()).await;
    assert!(has_entered, "leftovers: a lock has come back after force_release");
    holder.drop_lease(lease).await;
}

/// No rival enters while the holders work, whichever keys with an expiry the server evicts.
pub(super) async fn eviction(world: &Rc<World>, holder: &Program, rival: &Program) {
    let plain = LockOptions::new;
    let (count, options, rivals_options) = pick(&[
        (1, plain(), plain()),
        (1, plain().shared(), plain()),
        (2, plain().limit(2), plain().limit(2)),
    ]);
    let mut leases = Vec::new();
    for _ in 0..count {
        leases.push(holder.acquire(NAMES[0], options.clone()).await);
    }
    for _ in 0..pick(&[1, 3]) {
        let (work, is_waiting) = (up_to(pick(&[SECOND, TTL * 3 / 2])), chance(0.5));
        let early = is_waiting.then(|| rival.enters_within(SECOND + work, rivals_options.clone()));
        sleep(up_to(SECOND)).await;
        servers::evict(world, pick(&[0.5, 1.0]));
        if chance(0.2) {
            // The next run has the deadlines, but has never evicted a key.
            restart_with(world, primary_data(world)).await;
        }
        let entry = early.unwrap_or_else(|| rival.enters_within(work, rivals_options.clone()));
        assert!(!entry.await, "second holder: a rival entered after an eviction");
    }
    holder.run(async |_| drop(leases)).await;
    let has_entered = rival.enters_within(TTL + SECOND + world.plan.prompt(), plain()).await;
    assert!(has_entered, "leftovers: an evicted lock outlasts its deadline");
}
