//! Restarts and failovers of Redis that lose data, one at a time, and the promises about them:
//!
//! - No second holder enters before the first was told.
//! - No rival enters before that holder has released, or its old deadline has passed.
//! - Neither promise keeps a lock that its holder has released, or that an operator has deleted.
//!
//! All clients have connected before the event, and none is paused or cut off from the new primary.
//! The guarantees promise nothing for the others, so only the storms have them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use fencelock::{Client, ErrorKind, Lease, LockOptions};
use futures_util::future::{join, join_all};
use tokio::sync::oneshot;

use crate::executor::{Process, cancel_after, chance, now, pick, sleep, sleep_until, up_to};
use crate::outages::{GRACE_PERIOD, RECONNECT_ROUND_TRIPS};
use crate::plan::Topology;
use crate::redis::Data;
use crate::tracking::Hints;
use crate::workload::{self, FOREVER};
use crate::world::{World, trace};
use crate::{network, servers};

const SECOND: Duration = Duration::from_secs(1);
/// The default of the option `ttl`. No lease expires during an event.
const TTL: Duration = Duration::from_secs(30);
/// The time by which a key outlasts the deadline of its lease, for the drift of clocks.
const DRIFT_MARGIN: Duration = Duration::from_millis(302);
/// The time after a server's return within which a client asks it, without the round trips.
const NOTICE: Duration = Duration::from_millis(500);
/// The time for which no grant counts after a primary has lost a replica.
const DOUBT: Duration = Duration::from_secs(3);
/// The time for which grants may pause after the only replica has died.
const DEAD_REPLICA_PAUSE: Duration = Duration::from_secs(5);
/// The time between two tries of a rival.
const TRY_INTERVAL: Duration = Duration::from_millis(100);
const NAMES: [&str; 6] = ["r0", "r1", "r2", "r3", "r4", "r5"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    EmptyRestart,
    /// The snapshot has all, some or none of the holder's names.
    OlderSnapshot,
    /// The server stays away for seconds, and then replies for a while that it is loading.
    SlowRestart,
    /// The primary dies just after a grant, and Sentinel promotes a replica that lags.
    LaggingReplica,
    /// `SENTINEL FAILOVER`, during which the old primary accepts writes.
    PlannedFailover,
    DeadReplica,
    /// The primary can reach the client, but neither its replica nor most sentinels.
    CutOffPrimary,
    /// `DEL` or `FLUSHALL` within one run.
    Deletion,
}

impl Event {
    /// Returns the events for which the guarantees cover the clients of this history.
    pub(crate) fn all(world: &World) -> Vec<Event> {
        use Event::*;
        let mut events = vec![EmptyRestart, OlderSnapshot, SlowRestart, Deletion];
        if world.plan.topology == Topology::Sentinel {
            events.push(LaggingReplica);
        }
        if world.plan.has_auto_replicas {
            events.extend([PlannedFailover, DeadReplica, CutOffPrimary]);
        }
        events
    }
}

/// Lets each event happen once to healthy servers.
pub(crate) async fn run(world: &Rc<World>) {
    for event in Event::all(world) {
        trace!(world, "EVENT {event:?}");
        let (holder, rival) = (Program::connect(world).await, Program::connect(world).await);
        match event {
            Event::PlannedFailover => planned_failover(world, &holder, &rival).await,
            Event::DeadReplica => dead_replica(world, &holder).await,
            Event::CutOffPrimary => cut_off_primary(world, &holder).await,
            Event::Deletion => deletion(world, &holder, &rival).await,
            _ => lost_lease(world, event, &holder, &rival).await,
        }
        sleep(DOUBT + world.plan.prompt()).await;
        let left = Vec::from_iter(NAMES.into_iter().filter(|name| is_stored(world, name)));
        assert!(left.is_empty(), "leftovers: {left:?} stay locked after {event:?}");
        for program in [holder, rival] {
            program.run(async |client| client.close().await).await;
        }
    }
}

/// A process with one client.
struct Program {
    process: Process,
    client: Client,
}

impl Program {
    /// Connects, and sometimes uses a lock, which opens more connections and loads the scripts.
    async fn connect(world: &Rc<World>) -> Self {
        let (process, shared) = (Process::new(1.0), world.clone());
        let connect = async move {
            let client = workload::connect(&shared, false).await.expect("all servers are up");
            if chance(0.5) {
                drop(acquire(&client, &NAMES[..1], LockOptions::new()).await);
                sleep(shared.plan.prompt()).await;
            }
            client
        };
        Program { process, client: spawn(process, connect).await }
    }

    /// Starts `work` in this process. The future awaits its result.
    fn run<T: 'static, F: AsyncFnOnce(Client) -> T + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let client = self.client.clone();
        spawn(self.process, async move { work(client).await })
    }
}

fn spawn<F: Future + 'static>(
    process: Process,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    let (result, outcome) = oneshot::channel();
    drop(process.spawn(async move { drop(result.send(work.await)) }));
    async { outcome.await.expect("the process doesn't crash") }
}

async fn acquire(client: &Client, names: &[&str], options: LockOptions) -> Lease {
    let lock = client.lock_all_with(names, options).expect("the options are valid");
    lock.acquire().await.unwrap_or_else(|error| panic!("failed call: {error}"))
}

/// Makes one try, and returns true if it got the lock.
async fn is_free(client: &Client, name: &str) -> bool {
    let lock = client.lock(name).expect("the name is valid");
    workload::try_acquire(&lock).await.unwrap_or_else(|e| panic!("failed call: {e}")).is_some()
}

fn primary_data(world: &World) -> Data {
    let servers = &mut *world.servers();
    let node = &mut servers.nodes[servers.primary];
    node.remove_expired_keys();
    node.redis.data.clone()
}

fn set_primary_data(world: &World, data: Data) {
    let servers = &mut *world.servers();
    servers.nodes[servers.primary].redis.data = data;
    servers.replicate(servers.primary, world.plan.round_trip);
}

fn is_stored(world: &World, name: &str) -> bool {
    primary_data(world).contains_key(&*format!("fencelock:{name}"))
}

fn stall_replica(world: &World, time: Duration) {
    world.servers().replication.as_mut().expect("there is a replica").stalled_until = now() + time;
}

/// Returns the time after a server's return within which a holder knows the state of its lease.
fn notice(world: &World) -> Duration {
    NOTICE + world.plan.round_trip * RECONNECT_ROUND_TRIPS
}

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

/// The primary may forget a lease, while a rival wants the lock.
async fn lost_lease(world: &Rc<World>, event: Event, holder: &Program, rival: &Program) {
    use {Holding::*, Reaction::*, Rivalry::*};
    let holding = pick(&[Plain, NoWatchdog, SeveralNames, Reader, Permit]);
    let rivalry = pick(&[Waits, Tries, ComesLater]);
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
    if event == Event::LaggingReplica {
        stall_replica(world, lag);
    }
    let lease = Rc::new(holder.run(async |client| acquire(&client, names, options).await).await);
    let deadline = || now() + holder.process.enter(|| lease.remaining());
    let (first_deadline, mut after_grant) = (deadline(), primary_data(world));
    if chance(0.5) {
        after_grant.retain(|key, _| !key.ends_with(NAMES[1]));
    }

    // The time until which the holder may work.
    let busy_until = Rc::new(Cell::new(FOREVER));
    let (is_back, back) = oneshot::channel();
    let (process, watched, busy) = (holder.process, Rc::downgrade(&lease), busy_until.clone());
    let entry = rival.run(async move |client| {
        if rivalry == ComesLater {
            back.await.expect("the server returns");
            sleep(up_to(pick(&[prompt, SECOND * 6]))).await;
        }
        let (began, lock) = (now(), client.lock(wanted).expect("the name is valid"));
        let _lease = loop {
            if rivalry != Tries {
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
    });

    let old = world.servers().primary;
    sleep(up_to(if event == Event::LaggingReplica { prompt } else { SECOND * 12 })).await;
    servers::stop(world, old);
    // The reply to a renewal may still be on its way.
    sleep(world.plan.round_trip).await;
    let old_deadline = deadline();
    match event {
        Event::EmptyRestart => restart(world, Data::new(), up_to(SECOND), Duration::ZERO).await,
        Event::OlderSnapshot => {
            restart(world, pick(&[before_grant, after_grant]), up_to(SECOND), Duration::ZERO).await;
        }
        Event::SlowRestart => {
            restart(world, before_grant, up_to(SECOND * 7), up_to(SECOND * 4)).await;
        }
        _ => {
            // The updates that are still on their way die with the primary.
            world.servers().promote_replica();
            sleep(up_to(SECOND * 3)).await;
            announce_primary(world, Duration::ZERO).await;
        }
    }
    let (returned, is_kept) = (now(), names.iter().all(|name| is_stored(world, name)));
    let _ = is_back.send(());
    if event == Event::LaggingReplica {
        let plan = &world.plan;
        let is_awaited = plan.waits_for_replica || plan.has_auto_replicas && lag < DOUBT;
        assert!(is_kept || !is_awaited, "replication: a replica that lags by {lag:?} lost a grant");
        world.servers().attach_replica();
        servers::start(world, old);
    }
    let runs_out = holding == NoWatchdog || reaction == Abandons && !is_kept;
    if runs_out {
        busy_until.set(old_deadline);
    }

    sleep(notice(world)).await;
    let is_lost = holder.process.enter(|| lease.is_lost());
    assert!(is_lost || is_kept, "late loss: the holder wasn't told in time after {event:?}");
    assert!(!is_lost || !is_kept, "false loss: the lease has survived {event:?}");
    let has_moved = is_kept && deadline().abs_diff(first_deadline) > Duration::from_micros(5);
    assert!(holding != NoWatchdog || !has_moved, "deadline: {event:?} moved it without a renewal");

    let told = now();
    if reaction == Abandons || chance(0.5) {
        if reaction != Abandons {
            lease.enter_block();
        }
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
    let due = free_at.max(began).max(returned + notice(world) + GRACE_PERIOD);
    let limit = due + TRY_INTERVAL + prompt;
    assert!(
        entered <= limit,
        "liveness: the rival entered {:?} late after {event:?}",
        entered - due
    );
}

/// Starts the stopped primary again with `data`.
async fn restart(world: &Rc<World>, data: Data, downtime: Duration, loading_time: Duration) {
    let primary = world.servers().primary;
    sleep(downtime).await;
    set_primary_data(world, data);
    trace!(world, "s{primary} starts, and loads for {loading_time:?}");
    servers::start(world, primary);
    world.servers().nodes[primary].loading_until = now() + loading_time;
    sleep(loading_time).await;
}

/// Makes the leader of a failover name the new primary, and the other sentinels within `delay`.
async fn announce_primary(world: &World, delay: Duration) {
    world.servers().announce_primary(2);
    let follow = async |sentinel| {
        sleep(up_to(delay)).await;
        trace!(world, "s{sentinel} names the new primary");
        world.servers().announce_primary(sentinel);
    };
    join_all((3..world.plan.servers).map(follow)).await;
}

/// Locks are granted and released while the old primary still accepts writes. The new primary has
/// each grant, and each release.
async fn planned_failover(world: &Rc<World>, holder: &Program, rival: &Program) {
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
    undone.iter().for_each(|name| drop(data.remove(&*format!("fencelock:{name}"))));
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
async fn dead_replica(world: &Rc<World>, holder: &Program) {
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
async fn cut_off_primary(world: &Rc<World>, holder: &Program) {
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

/// A deleted lock is free at once, even if its holder asks the server before a rival does. After a
/// flush, the holder restores its key.
async fn deletion(world: &Rc<World>, holder: &Program, rival: &Program) {
    let (primary, name) = (world.servers().primary, NAMES[0]);
    let options = LockOptions::new().renew(chance(0.5));
    let lease = holder.run(async move |client| acquire(&client, &[name], options).await).await;
    if chance(0.5) {
        // The run that has confirmed the lease last counts, and not the run that has granted it.
        servers::stop(world, primary);
        restart(world, primary_data(world), up_to(SECOND), Duration::ZERO).await;
        sleep(notice(world) + GRACE_PERIOD).await;
    }
    let (mut data, is_flush) = (primary_data(world), chance(0.5));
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
    if is_flush {
        let is_free = rival.run(async |client| is_free(&client, name).await).await;
        assert!(!is_free, "second holder: a rival entered after the holder had seen a flush");
        return holder.run(async |_| drop(lease)).await;
    }
    let (began, is_free) = (now(), rival.run(async |client| is_free(&client, name).await).await);
    assert!(is_free, "leftovers: a deleted lock has come back");
    assert!(now() - began <= world.plan.prompt(), "liveness: a deleted lock wasn't free at once");
    holder.run(async |_| drop(lease)).await;
}
