//! Restarts that lose the permits, the readers or the cooldown of a lock.

use std::rc::Rc;

use fencelock::LockOptions;

use super::*;
use crate::executor::{pick, sleep_until};
use crate::outages::GRACE_PERIOD;

/// Each permit and each reader keeps rivals out, whatever the snapshot has in their place.
pub(super) async fn group(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (plain, are_readers) = (LockOptions::new, chance(0.5));
    let options = if are_readers { plain().shared() } else { plain().limit(2) };
    let rivals_options = if are_readers { plain() } else { options.clone() };
    let acquire = || holder.acquire(NAMES[0], options.clone());
    let (mut leases, mut snapshots) = (Vec::new(), vec![primary_data(world)]);
    for _ in 0..pick(&[2, 3, 4]) {
        if leases.len() == 2 {
            holder.drop_lease(leases.remove(pick(&[0, 1]))).await;
        }
        leases.push(acquire().await);
        snapshots.push(primary_data(world));
    }
    sleep(pick(&[up_to(SECOND), TTL + SECOND])).await;
    restart_with(world, pick(&snapshots)).await;

    // By then, the earlier holders of the snapshot have expired.
    let has_entered = rival.enters_within(TTL + SECOND * 3, rivals_options.clone()).await;
    assert!(!has_entered, "second holder: a rival joined two holders after an old snapshot");
    holder.drop_lease(leases.remove(pick(&[0, 1]))).await;
    let has_entered = rival.enters_within(SECOND + world.plan.prompt(), rivals_options).await;
    assert!(!has_entered || !are_readers, "second holder: a writer joined a restored reader");
    assert!(has_entered || are_readers, "liveness: a released permit stays taken");
    holder.run(async |_| drop(leases)).await;
}

/// A job with a `min_hold` doesn't run twice, as long as its process lives.
pub(super) async fn cooldown(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (min_hold, prompt) = (SECOND + up_to(TTL - SECOND), world.plan.prompt());
    let before_grant = primary_data(world);
    let lease = holder.acquire(NAMES[0], LockOptions::new().min_hold(min_hold)).await;
    let (end, while_held) = (now() + min_hold, primary_data(world));
    let entry = rival.run(async |client| {
        let _lease = acquire(&client, &NAMES[..1], LockOptions::new()).await;
        now()
    });
    // The release comes before, during or after the restart.
    let release = holder.run(async move |_| {
        sleep(up_to(min_hold / 2)).await;
        drop(lease.release().await);
    });
    // A restart after the cooldown could bring the snapshot's lease back for its ttl.
    sleep(up_to((min_hold - SECOND).saturating_sub(notice(world)))).await;
    let may_revive = min_hold > SECOND * 5 && chance(0.5);
    restart_with(world, if may_revive { while_held } else { before_grant }).await;
    let due = end.max(now() + notice(world) + GRACE_PERIOD) + TTL * may_revive.into();
    release.await;
    let entered = entry.await;
    let early = end.saturating_sub(entered);
    assert!(early <= min_hold / 50, "min_hold: a rival entered {early:?} early after a restart");
    let late = entered.saturating_sub(due);
    assert!(late <= SECOND + prompt, "liveness: a cooldown lasted {late:?} too long");
    sleep_until(due).await;
}
