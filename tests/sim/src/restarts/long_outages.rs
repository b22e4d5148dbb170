//! Outages that outlast the holder's deadline, as Sentinel's default failover does.

use std::rc::Rc;
use std::time::Duration;

use fencelock::LockOptions;

use super::*;
use crate::executor::{pick, sleep_until};
use crate::outages::GRACE_PERIOD;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Works,
    /// The holder is outside a block, sees the loss, and never releases the lease.
    Abandons,
    ReachesMaxHold,
    /// The holder only returns after the grace period.
    ComesLate,
    /// The holder was paused until the outage, and a rival has held the lock meanwhile.
    HasSuccessor,
}

/// The key of a lost lease only returns for a holder that works, and that is there in time.
pub(super) async fn run(world: &Rc<World>, holder: &Program, rival: &Program) {
    use Holder::*;
    let kind = pick(&[Works, Works, Abandons, ReachesMaxHold, ComesLate, HasSuccessor]);
    let (plain, prompt) = (LockOptions::new, world.plan.prompt());
    let (names, options) = match kind {
        ReachesMaxHold => (&NAMES[..1], plain().max_hold(TTL + SECOND * 11)),
        HasSuccessor => (&NAMES[..1], plain()),
        _ => {
            pick(&[(&NAMES[..1], plain()), (&NAMES[..2], plain()), (&NAMES[..1], plain().shared())])
        }
    };
    trace!(world, "holder: {kind:?}, {names:?}");
    let lease = holder.run(async move |client| acquire(&client, names, options).await).await;
    holder.process.enter(|| lease.set_in_block(kind != Abandons));
    sleep(prompt + up_to(SECOND * 12)).await;
    if kind == HasSuccessor {
        holder.process.pause_until(now() + TTL * 2);
        assert!(rival.enters_within(TTL * 3 / 2, plain()).await, "liveness: a paused holder stays");
        sleep(prompt).await;
    }

    let (old, end) = (world.servers().primary, now() + TTL * 3 / 2 + up_to(TTL * 2));
    let keeps_data = kind == HasSuccessor || chance(0.5);
    servers::stop(world, old);
    let end = if kind == HasSuccessor { end + TTL } else { end };
    sleep_until(end - SECOND).await;
    assert!(!holder.process.enter(|| lease.report_held()), "late loss: held after its deadline");
    sleep_until(end).await;
    if kind == ComesLate {
        holder.process.pause_until(now() + SECOND * 10);
    }
    if world.plan.topology == Topology::Sentinel && chance(0.5) {
        world.servers().switch_primary();
        servers::start(world, old);
    } else {
        let data = if keeps_data { primary_data(world) } else { Data::new() };
        restart(world, data, Duration::ZERO, Duration::ZERO).await;
    }

    let patience = notice(world) + GRACE_PERIOD + DOUBT + prompt;
    if kind == Works {
        let has_entered = rival.enters_within(patience + up_to(TTL * 2), plain()).await;
        assert!(!has_entered, "second holder: a rival entered the work after a long outage");
        assert!(holder.process.enter(|| lease.is_lost()), "hidden loss: a lease is held again");
        holder.drop_lease(lease).await;
        return assert!(
            rival.enters_within(patience, plain()).await,
            "leftovers: a released key stays"
        );
    }
    for _ in 0..2 {
        assert!(
            rival.enters_within(patience, plain()).await,
            "leftovers: {kind:?}, and the key is back"
        );
        sleep(SECOND * 10).await;
    }
    holder.drop_lease(lease).await;
}
