//! Two rare reasons for which the checks allow a second holder. No fixed seed keeps meeting them,
//! because each change of the protocol changes all histories.

use std::rc::Weak;

use super::*;
use crate::executor::Time;
use crate::faults::{Fault, restart};
use crate::losses::Cause;
use crate::redis::Data;
use crate::sentinels::SENTINELS;
use crate::workload::{Call, CallKind, Outcome};

/// Returns the record of an acquire of `a` that begins now.
fn call() -> Call {
    let ttl = SECOND * 30;
    Call {
        id: 0,
        process: Process::current(),
        names: vec!["a"],
        kind: CallKind::Acquire,
        limit: 1,
        is_fair: false,
        tag: "holder".to_owned(),
        ttl,
        longest_ttl: ttl,
        min_hold: Duration::ZERO,
        max_hold: None,
        has_watchdog: true,
        timeout: None,
        began: now(),
        turn_began: now(),
        outcome: Outcome::Pending,
        returned: Time::MAX,
        ended: Time::MAX,
        tokens: Vec::new(),
        lease: Weak::new(),
        granted_for: ttl,
        deadline: now() + ttl,
        was_lost: false,
        was_binding: true,
        requests: 0,
    }
}

/// Runs `test` with Sentinel, and without any client.
fn run(test: impl AsyncFnOnce(Rc<World>) + 'static) {
    let story = |world: Rc<World>| async move {
        (0..world.plan.servers).for_each(|index| servers::start(&world, index));
        Process::new(1.0).spawn(async move { test(world).await }).await;
    };
    let adjust = |plan: &mut Plan| plan.sentinels = Layout::PLAIN;
    assert_eq!(run_in_world(6, Mode::Quiet, adjust, story).err(), None);
}

#[test]
fn a_holder_that_is_cut_off_in_a_restart_has_that_excuse_after_an_eviction_too() {
    run(async |world| {
        let (call, mut losses) = (call(), world.losses.borrow_mut());
        losses.add_obstacle(Excuse::CutOffHolder, Some(call.process), now() + SECOND);
        losses.add(Cause::NewRun(Data::default()));
        assert_eq!(losses.excuse(&call, "a"), None, "the lost data didn't have the lease");
        losses.add(Cause::Eviction);
        assert_eq!(losses.excuse(&call, "a"), Some(Excuse::CutOffHolder));
    });
}

#[test]
fn a_holder_without_any_sentinel_in_a_restart_counts_as_cut_off() {
    run(async |world| {
        let call = call();
        world.losses.borrow_mut().add(Cause::Eviction);
        for sentinel in SENTINELS {
            assert_eq!(world.losses.borrow().excuse(&call, "a"), None, "s{sentinel} still runs");
            let stopped = world.clone();
            let downtime =
                async move { restart(&stopped, sentinel, Fault::Restart, SECOND * 10).await };
            drop(Process::current().spawn(downtime));
            sleep(SECOND).await;
            world.losses.borrow_mut().add(Cause::NewRun(Data::default()));
        }
        assert_eq!(world.losses.borrow().excuse(&call, "a"), Some(Excuse::CutOffHolder));
    });
}
