//! The primary may forget a lease, while a rival wants the lock.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use fencelock::{Client, ErrorKind, LockOptions};
use futures_util::future::join;
use tokio::sync::oneshot;

use super::*;
use crate::executor::{pick, sleep_until};
use crate::network;
use crate::outages::GRACE_PERIOD;
use crate::workload::FOREVER;

/// The additional time in which a holder gives up waiting for a reply or a connection.
const SILENCE: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holding {
    Plain,
    NoWatchdog,
    SeveralNames,
    Reader,
    Permit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rivalry {
    /// The rival is queued before the event.
    Waits,
    Tries,
    /// The rival is idle until some time after the event.
    ComesLater,
    /// The rival is a new process, which starts at any moment of the event.
    Starts,
}

/// The holder's reaction to a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    Releases,
    Drops,
    /// The holder works far beyond its old deadline, and then releases the lease.
    WorksOn,
    /// As in `if (held) unlock()`, the holder sees that the lease is lost, and never releases it.
    Abandons,
}

pub(super) async fn run(world: &Rc<World>, event: Event, holder: &Program, rival: &Program) {
    use {Holding::*, Reaction::*, Rivalry::*};
    let holding = pick(&[Plain, NoWatchdog, SeveralNames, Reader, Permit]);
    let rivalry = pick(&[Waits, Tries, ComesLater, Starts]);
    let reaction = pick(&[Releases, Drops, WorksOn, Abandons]);
    let names = &NAMES[..if holding == SeveralNames { 2 } else { 1 }];
    let (wanted, prompt) = (pick(names), world.plan.prompt());
    trace!(world, "holder: {holding:?}, {reaction:?}; rival for {wanted}: {rivalry:?}");
    let options = match holding {
        Reader => LockOptions::new().shared(),
        Permit => LockOptions::new().limit(2),
        _ => LockOptions::new().renew(holding != NoWatchdog),
    };

    let before_grant = primary_data(world);
    let lag = pick(&[SECOND / 2, SECOND * 2, SECOND * 8]);
    let is_failover = matches!(
        event,
        Event::LaggingReplica
            | Event::EarlyAddress
            | Event::FailoverBehindProxy
            | Event::DemotedPrimary
    );
    if is_failover {
        stall_replica(world, lag);
    }
    let lease = Rc::new(holder.run(async |client| acquire(&client, names, options).await).await);
    lease.set_in_block(reaction != Abandons);
    let deadline = || now() + holder.process.enter(|| lease.remaining());
    let (first_deadline, mut after_grant) = (deadline(), primary_data(world));
    if chance(0.5) {
        // The snapshot is from between the grants of the two names.
        remove_name(&mut after_grant, NAMES[1]);
    }

    // The time until which the holder may work.
    let busy_until = Rc::new(Cell::new(FOREVER));
    let (is_back, back) = oneshot::channel();
    let (process, watched, busy) = (holder.process, Rc::downgrade(&lease), busy_until.clone());
    let stop_at = now() + up_to(if is_failover { prompt } else { SECOND * 12 });
    let settings = rival.settings.clone();
    let enter = async move |connected: Option<Client>| {
        let client = match connected {
            Some(client) => client,
            None => {
                sleep_until(stop_at + up_to(pick(&[SECOND, SECOND * 4]))).await;
                connect_when_possible(&settings).await
            }
        };
        if rivalry == ComesLater {
            back.await.expect("the server returns");
            sleep(up_to(pick(&[prompt, SECOND * 6]))).await;
        }
        let (began, lock) = (now(), client.lock(wanted).expect("the name is valid"));
        let _lease = loop {
            if matches!(rivalry, Waits | ComesLater) {
                break acquire(&client, &[wanted], LockOptions::new()).await;
            } else if let Ok(lease) = lock.try_acquire().await {
                break lease;
            }
            sleep(TRY_INTERVAL).await;
        };
        let is_held = watched.upgrade().is_some_and(|lease| process.enter(|| lease.is_held()));
        assert!(!is_held, "second holder: a rival entered in {event:?} before the holder was told");
        assert!(busy.get() <= now(), "second holder: a rival entered in {event:?} during the work");
        (began, now())
    };
    let entry = match rivalry {
        Starts => spawn(Process::new(1.0), enter(None)),
        _ => spawn(rival.process, enter(Some(rival.client.clone()))),
    };

    let old = world.servers().primary;
    sleep_until(stop_at).await;
    (0..pick(&[0, 0, 2])).for_each(|_| start_bystander(rival.settings.clone()));
    if event == Event::SilentRestart {
        network::with_link(holder.process, old, |link| link.silence());
    }
    if event != Event::DemotedPrimary {
        servers::stop(world, old);
    }
    // The reply to a renewal may still be on its way.
    sleep(world.plan.round_trip).await;
    let old_deadline = deadline();
    lose_data(world, event, holder.process, [before_grant, after_grant]).await;
    let (returned, is_kept) = (now(), names.iter().all(|name| is_stored(world, name)));
    let _ = is_back.send(());
    if event == Event::LaggingReplica {
        let plan = &world.plan;
        let is_awaited = plan.waits_for_replica || plan.has_auto_replicas && lag < DOUBT;
        assert!(is_kept || !is_awaited, "replication: a replica that lags by {lag:?} lost a grant");
    }
    if is_failover && event != Event::DemotedPrimary {
        world.servers().attach_replica();
        servers::start(world, old);
    }
    let runs_out = holding == NoWatchdog || reaction == Abandons && !is_kept;
    if runs_out {
        busy_until.set(old_deadline);
    }

    let is_silent = matches!(event, Event::SilentRestart | Event::HangingConnect);
    let notice = notice(world) + SILENCE * is_silent.into();
    sleep(notice).await;
    let is_lost = holder.process.enter(|| lease.is_lost());
    assert!(is_lost || is_kept, "late loss: the holder wasn't told in time after {event:?}");
    assert!(!is_lost || !is_kept, "false loss: the lease has survived {event:?}");
    let has_moved = is_kept && deadline().abs_diff(first_deadline) > Duration::from_micros(5);
    assert!(holding != NoWatchdog || !has_moved, "deadline: {event:?} moved it without a renewal");

    if event == Event::DemotedPrimary {
        // The old primary has kept its data so far, so no hint has reached the holder.
        world.servers().attach_replica();
    }

    let told = now();
    if reaction == Abandons {
        assert_eq!(holder.process.enter(|| lease.report_held()), is_kept);
    }
    let is_left = runs_out && matches!(reaction, WorksOn | Abandons);
    if is_left {
        sleep_until(old_deadline).await;
    } else {
        sleep(if reaction == WorksOn { TTL + up_to(TTL) } else { up_to(SECOND * 3) }).await;
        busy_until.update(|until| until.min(now()));
    }
    let mut free_at = busy_until.get();
    let stop = holder.run(async move |_| match reaction {
        // The lease is only dropped once the rival must have entered.
        _ if is_left => sleep(TTL * 2).await,
        Releases | WorksOn => {
            let outcome = lease.release().await.map_err(|error| error.kind());
            let expected = if is_kept { Ok(()) } else { Err(ErrorKind::Lost) };
            assert!(outcome == expected, "hidden loss: the release returned {outcome:?}");
        }
        _ => drop(lease),
    });
    if is_left && holding != NoWatchdog {
        // The restore has renewed the lease.
        free_at = told + TTL + DRIFT_MARGIN;
    } else if free_at == old_deadline {
        free_at += DRIFT_MARGIN;
    }
    let ((), (began, entered)) = join(stop, entry).await;
    let due = free_at.max(began).max(returned + notice + GRACE_PERIOD);
    // If no connection ends, an idle rival only finds the new run with its next request.
    let is_hidden = matches!(
        event,
        Event::RestartBehindProxy | Event::FailoverBehindProxy | Event::DemotedPrimary
    );
    let due = due + GRACE_PERIOD * is_hidden.into();
    let limit = due + TRY_INTERVAL + prompt;
    assert!(
        entered <= limit,
        "liveness: the rival entered {:?} late after {event:?}",
        entered - due
    );
}

/// Lets the primary fail, and returns once a primary accepts writes again. The `snapshots` are from
/// before and after the holder's grant.
async fn lose_data(world: &Rc<World>, event: Event, holder: Process, snapshots: [Data; 2]) {
    let (old, downtime) = (world.servers().primary, up_to(SECOND));
    match event {
        Event::OlderSnapshot => restart(world, pick(&snapshots), downtime, Duration::ZERO).await,
        Event::SlowRestart => {
            restart(world, snapshots[0].clone(), downtime * 7, up_to(SECOND * 4)).await;
        }
        Event::LaggingReplica => {
            // The updates that are still on their way die with the primary.
            world.servers().promote_replica();
            sleep(downtime * 3).await;
            announce_primary(world);
        }
        Event::EarlyAddress => {
            address::point_at(1 - old);
            sleep(downtime * 4).await;
            world.servers().promote_replica();
            announce_primary(world);
        }
        Event::FailoverBehindProxy => {
            sleep(downtime).await;
            world.servers().promote_replica();
            let scripts = world.servers().nodes[old].redis.scripts.clone();
            world.servers().nodes[1 - old].redis.scripts.extend(scripts);
            announce_primary(world);
        }
        Event::DemotedPrimary => {
            world.servers().promote_replica();
            world.servers().nodes[old].redis.is_replica = true;
            address::point_at(1 - old);
            announce_primary(world);
        }
        Event::RestartBehindProxy => {
            // Another client may already have loaded the scripts.
            let scripts = world.servers().nodes[old].redis.scripts.clone();
            restart(world, Data::new(), downtime, Duration::ZERO).await;
            world.servers().nodes[old]
                .redis
                .scripts
                .extend(scripts.into_iter().filter(|_| chance(0.7)));
        }
        Event::HangingConnect => {
            let downtime = downtime * 3;
            network::with_link(holder, old, |link| link.swallow_connects_until(now() + downtime));
            restart(world, Data::new(), downtime, Duration::ZERO).await;
        }
        _ => restart(world, Data::new(), downtime, Duration::ZERO).await,
    }
}

/// Starts a process at a random moment, which tries another lock, and ends at a random moment.
fn start_bystander(settings: Settings) {
    drop(Process::new(1.0).spawn(async move {
        sleep(up_to(SECOND * 3)).await;
        let mut client = None;
        let work = async {
            let client = client.insert(connect_when_possible(&settings).await);
            drop(client.lock("bystander").expect("the name is valid").try_acquire().await);
        };
        cancel_after(up_to(SECOND * 3), work).await;
        match client {
            Some(client) if chance(0.5) => client.close().await,
            _ => Process::current().crash(),
        }
    }));
}
