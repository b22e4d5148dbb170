//! Replicas and clients that leave in order under Sentinel, as the pods of a deployment do.

use std::rc::Rc;
use std::time::Duration;

use fencelock::LockOptions;

use super::*;
use crate::executor::pick;
use crate::outages::GRACE_PERIOD;
use crate::sentinels::LAST;

/// The longest time for which a request waits for one sentinel.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest time for which an exit waits for a failover.
const EXIT_LIMIT: Duration = Duration::from_secs(8);

/// The replica restarts without a failover. That pauses no grant if the clients hear all sentinels,
/// and otherwise each client once. If a sentinel sees the replica return before the primary does, that
/// is a new lack, which can pause such a client again.
pub(super) async fn replica_restart(world: &Rc<World>, programs: [&Program; 2]) {
    // A doubt only ends with the reply of the slowest sentinel.
    let is_heard = world.plan.sentinels.is_heard_in_full();
    let prompt = world.plan.prompt() + world.plan.sentinels.lag(LAST).min(CONFIRMATION_TIMEOUT);
    let (start, downtime) = (now() + SECOND, pick(&[SECOND, SECOND * 4, SECOND * 12]));
    let work = programs.into_iter().zip(NAMES).map(|(program, name)| {
        program.run(async move |client| {
            let (mut pauses, rest) = (Vec::new(), pick(&[TRY_INTERVAL * 5, SECOND * 8]));
            let longest = if is_heard { prompt } else { DOUBT + MAX_BACKOFF + prompt };
            while now() < start + downtime + DOUBT {
                let began = now();
                let lease = acquire(&client, &[name], LockOptions::new()).await;
                let meets_return = began.abs_diff(start + downtime) <= prompt;
                let limit = if meets_return { longest } else { prompt };
                pauses.extend(Some(now() - began).filter(|took| *took > limit));
                lease.release().await.unwrap_or_else(|error| panic!("false loss: {error}"));
                sleep(up_to(rest)).await;
            }
            let is_allowed = match *pauses {
                [pause] => pause <= longest,
                _ => pauses.is_empty(),
            };
            assert!(is_allowed, "pause: a replica's restart has stopped grants for {pauses:?}");
        })
    });
    let work = join_all(work);
    sleep(SECOND).await;
    trace!(world, "the replica leaves for {downtime:?}");
    world.servers().detach_replica();
    sleep(downtime).await;
    world.servers().attach_replica();
    work.await;
}

/// A holder exits after its primary has died. It releases its lock on the next primary.
pub(super) async fn exit_in_failover(world: &Rc<World>, rival: &Program) {
    let (old, prompt) = (world.servers().primary, world.plan.prompt());
    let holder = Program::connect(world, &rival.settings).await;
    let lease = holder.acquire(NAMES[0], LockOptions::new()).await;
    sleep(prompt + up_to(SECOND)).await;
    servers::stop(world, old);
    if chance(0.5) {
        servers::listen_in_silence(old);
    }
    let exit = holder.run(async move |client| {
        sleep(up_to(SECOND)).await;
        // The program either has just left its block, or is still in it.
        let _lease = chance(0.5).then_some(lease);
        client.close_at_exit().await;
        Process::current().crash();
    });
    // The client may first have to give up a request and a handshake.
    sleep(up_to(EXIT_LIMIT / 2)).await;
    trace!(world, "s{} is promoted", 1 - old);
    world.servers().switch_primary();
    servers::start(world, old);
    exit.await;
    let has_entered = rival.enters_within(notice(world) + GRACE_PERIOD + DOUBT, LockOptions::new());
    assert!(has_entered.await, "lost release: an exit during a failover has left its lock");
}

/// A first replica changes the primary's replication id, which costs neither a pause nor a lease.
pub(super) async fn first_replica(world: &Rc<World>, holder: &Program, rival: &Program) {
    let lease = holder.acquire(NAMES[1], LockOptions::new()).await;
    rival.enters_within(TTL, LockOptions::new()).await;
    sleep(DOUBT + up_to(SECOND)).await;
    let primary = world.servers().primary;
    world.servers().nodes[primary].redis.replication_id += 1 << 24;
    let has_entered = rival.enters_within(world.plan.prompt(), LockOptions::new()).await;
    assert!(has_entered, "pause: a first replica has stopped the grants");
    sleep(notice(world)).await;
    let release = holder.run(async move |_| lease.release().await).await;
    release.unwrap_or_else(|error| panic!("false loss: after a first replica: {error}"));
}
