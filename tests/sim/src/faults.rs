//! The faults of a storm. Each one ends by itself.

use std::rc::Rc;
use std::time::Duration;

use crate::executor::{Process, Time, chance, now, pick, random, sleep, sleep_until, up_to};
use crate::losses::{Cause, Excuse, LossGuard};
use crate::network::{self, Connection, TCP_TIMEOUT};
use crate::plan::Topology;
use crate::redis::Data;
use crate::sentinels::SENTINELS;
use crate::workload::{Program, Work};
use crate::world::{World, trace};
use crate::{safety, servers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Nothing passes between one client and one server.
    CutLink,
    /// Each client is cut off from a different part of the servers.
    Partition,
    /// One connection delivers its requests late, possibly after the client has replaced it.
    DelayRequests,
    /// One connection delivers its replies or pushes late.
    DelayReplies,
    /// One connection loses its data in flight, and both ends notice that at once.
    Reset,
    /// The client sees a reset, but its requests in flight still arrive, after those of its
    /// next connection.
    LoseReplies,
    /// One connection loses all data in silence, until TCP gives it up.
    BlackHole,
    /// One client's attempts to connect hang forever, while its open connections work.
    HangingConnect,
    PauseClient,
    CrashClient,
    /// Another program starts, also just after a restart.
    NewClient,
    FreezeServer,
    /// A server restarts with all its data.
    Restart,
    RestartEmpty,
    RestartFromSnapshot,
    /// A server's host dies, so that no connection ends, and the server returns without data.
    SilentRestart,
    /// A promoted replica, which has run for long and has older data, replaces a server.
    Replace,
    FlushAll,
    FlushScripts,
    OutOfMemory,
    /// A server with a `volatile-*` policy evicts some keys that have an expiry.
    Evict,
    DenyCommand,
    StepClockBack,
    StepClockForward,
    /// Sentinel promotes the replica, which may lag. The old primary is dead or still writable.
    Failover,
    /// Under Sentinel, the replica restarts without a failover.
    RestartReplica,
    /// One sentinel takes up to a second for each reply.
    SlowSentinel,
    /// A client calls `force_release`; see `workload.rs`.
    ForceRelease,
}

impl Fault {
    pub(crate) const ALL: [Fault; 26] = [
        Fault::CutLink,
        Fault::Partition,
        Fault::DelayRequests,
        Fault::DelayReplies,
        Fault::Reset,
        Fault::LoseReplies,
        Fault::BlackHole,
        Fault::PauseClient,
        Fault::CrashClient,
        Fault::FreezeServer,
        Fault::Restart,
        Fault::RestartEmpty,
        Fault::RestartFromSnapshot,
        Fault::Replace,
        Fault::FlushAll,
        Fault::FlushScripts,
        Fault::OutOfMemory,
        Fault::DenyCommand,
        Fault::StepClockBack,
        Fault::StepClockForward,
        Fault::Failover,
        Fault::ForceRelease,
        Fault::HangingConnect,
        Fault::NewClient,
        Fault::SilentRestart,
        Fault::Evict,
    ];

    /// The faults that only plans with Sentinel have, on top of [`ALL`](Self::ALL).
    pub(crate) const OF_SENTINEL: [Fault; 2] = [Fault::RestartReplica, Fault::SlowSentinel];

    /// The faults after which a quorum no longer counts the votes of a server.
    pub(crate) const RESTARTS: [Fault; 6] = [
        Fault::SilentRestart,
        Fault::Restart,
        Fault::RestartEmpty,
        Fault::RestartFromSnapshot,
        Fault::Replace,
        Fault::FlushAll,
    ];

    /// Returns the relative probability that a plan has this fault. A fault that is an excuse hides
    /// others, so it is rare.
    pub(crate) fn weight(self, topology: Topology) -> f64 {
        match (self, topology) {
            (Fault::Failover, Topology::Sentinel) => 2.0,
            (Fault::Failover, _) | (Fault::Evict, Topology::Quorum) => 0.0,
            (Fault::Evict, _) => 2.0,
            (Fault::ForceRelease | Fault::StepClockForward | Fault::StepClockBack, _) => 0.4,
            (Fault::Partition | Fault::LoseReplies, _) => 1.5,
            _ => 1.0,
        }
    }
}

/// Lets a fault happen to a random client and server, and returns when it is over.
pub(crate) async fn inject(world: Rc<World>, fault: Fault) {
    let plan = &world.plan;
    let client = pick(&world.clients.borrow());
    let server = random(|random| random.usize(..plan.servers));
    // Under Sentinel, the primary takes the place of its replica, whose faults are a lag.
    let is_data_node = plan.topology != Topology::Sentinel || server < 2;
    let storage = if plan.topology == Topology::Quorum { server } else { world.servers().primary };
    let server = if is_data_node { storage } else { server };
    let duration = up_to(pick(&[plan.round_trip * 8, plan.ttl, plan.ttl * 4]));
    let end = now() + duration;
    trace!(world, "FAULT {fault:?} for {duration:?}: {client:?}, s{server}");
    let on_connection = |harm: &dyn Fn(&Connection)| {
        let connections = network::with_link(client, server, |link| link.connections().to_vec());
        if !connections.is_empty() {
            harm(&pick(&connections));
        }
    };
    if let Some((excuse, client, end)) = obstacle(fault, client, end) {
        world.losses.borrow_mut().add_obstacle(excuse, client, end);
    }
    match fault {
        Fault::CutLink => network::with_link(client, server, |link| link.cut_until(end)),
        Fault::Partition => {
            for client in world.clients.borrow().iter() {
                for server in (0..plan.servers).filter(|_| chance(0.35)) {
                    trace!(world, "FAULT cuts {client:?} from s{server}");
                    network::with_link(*client, server, |link| link.cut_until(end));
                    let losses = &mut world.losses.borrow_mut();
                    losses.add_obstacle(Excuse::CutOffHolder, Some(*client), end);
                }
            }
        }
        Fault::DelayRequests => on_connection(&|c| c.requests.stall_until(end)),
        Fault::DelayReplies => on_connection(&|c| c.replies.stall_until(end)),
        Fault::Reset => on_connection(&|c| c.lose_all_and_close_at(now())),
        Fault::LoseReplies => on_connection(&|c| {
            c.requests.stall_until(end);
            c.replies.lose_all_and_close_at(now() + up_to(plan.round_trip));
        }),
        Fault::BlackHole => on_connection(&|c| c.lose_all_and_close_at(now() + TCP_TIMEOUT)),
        Fault::HangingConnect => {
            network::with_link(client, server, |link| link.swallow_connects_until(end));
        }
        Fault::NewClient => run_new_program(&world).await,
        Fault::PauseClient => client.pause_until(end),
        Fault::CrashClient => client.crash(),
        Fault::FreezeServer => world.servers().nodes[server].process.pause_until(end),
        Fault::Restart | Fault::RestartEmpty | Fault::RestartFromSnapshot | Fault::Replace => {
            restart(&world, server, fault, duration).await;
            if plan.faults.contains(&Fault::NewClient) && !world.is_calm.get() && chance(0.3) {
                run_new_program(&world).await;
            }
        }
        Fault::SilentRestart => {
            for client in world.clients.borrow().iter() {
                network::with_link(*client, server, |link| link.silence());
            }
            restart(&world, server, Fault::RestartEmpty, duration).await;
        }
        Fault::Evict if plan.may_evict => {
            world.safety.borrow_mut().has_lost_data = true;
            world.losses.borrow_mut().add(Cause::Eviction);
            servers::evict(&world, pick(&[0.3, 1.0]));
        }
        Fault::FlushAll => {
            world.servers().nodes[storage].redis.flush_count += 1;
            replace_data(&world, storage, Data::new(), |_| Cause::Excused(Excuse::Flush));
            world.servers().nodes[storage].report_changes(plan.hints);
        }
        Fault::FlushScripts => world.servers().nodes[storage].redis.scripts.clear(),
        Fault::OutOfMemory => {
            world.servers().nodes[storage].redis.is_out_of_memory = true;
            sleep(duration).await;
            world.servers().nodes[storage].redis.is_out_of_memory = false;
        }
        Fault::DenyCommand => {
            // A mistake in the permissions often reaches all servers.
            let targets = if chance(0.5) { storage..storage + 1 } else { 0..plan.servers };
            let deny = |command| {
                trace!(world, "FAULT denies {command:?} on servers {targets:?}");
                let nodes = &mut world.servers().nodes[targets.clone()];
                nodes.iter_mut().for_each(|node| node.redis.denied_command = command);
            };
            let in_scripts =
                pick(&["PUBLISH", "TIME", "INFO", "SET", "DEL", "PEXPIRE", "ZADD", "ZREM"]);
            deny(Some(pick(&["EVAL", "SUBSCRIBE", in_scripts, in_scripts])));
            sleep(duration).await;
            deny(None);
        }
        Fault::StepClockBack | Fault::StepClockForward => {
            let micros = duration.as_micros() as i64;
            let is_forward = fault == Fault::StepClockForward;
            let one = (plan.topology == Topology::Quorum).then_some(server);
            step_clocks(&world, one, if is_forward { micros } else { -micros });
        }
        Fault::Failover => fail_over(&world, duration).await,
        Fault::RestartReplica => restart_replica(&world, duration).await,
        Fault::SlowSentinel => {
            let (sentinel, clients) =
                (pick(&Vec::from_iter(SENTINELS)), world.clients.borrow().clone());
            let set_lag = |lag| {
                for client in &clients {
                    network::with_link(*client, sentinel, |link| link.set_lag(lag));
                }
            };
            set_lag(up_to(Duration::from_secs(1)));
            sleep(duration).await;
            set_lag(Duration::ZERO);
        }
        Fault::ForceRelease | Fault::Evict => {}
    }
    sleep_until(end).await;
}

/// Returns the excuse that a fault is during a grace period, the client that has it unless all do,
/// and its end.
fn obstacle(fault: Fault, client: Process, end: Time) -> Option<(Excuse, Option<Process>, Time)> {
    Some(match fault {
        Fault::PauseClient => (Excuse::PausedHolder, Some(client), end),
        Fault::CutLink | Fault::HangingConnect | Fault::DelayReplies => {
            (Excuse::CutOffHolder, Some(client), end)
        }
        // The client must replace a connection that was already silent when the server returned.
        Fault::BlackHole | Fault::DelayRequests => (Excuse::CutOffHolder, Some(client), now()),
        Fault::FreezeServer => (Excuse::CutOffHolder, None, end),
        Fault::DenyCommand => (Excuse::DeniedCommand, None, end),
        Fault::OutOfMemory => (Excuse::FullMemory, None, end),
        _ => return None,
    })
}

/// Starts a program, which makes some calls and then closes its client.
async fn run_new_program(world: &Rc<World>) {
    let program = Program::start(world);
    world.clients.borrow_mut().push(program.process);
    program.run(Work::random(world)).await;
}

/// Steps the clock of one server, or of all.
pub(crate) fn step_clocks(world: &World, server: Option<usize>, micros: i64) {
    if micros > 0 {
        world.losses.borrow_mut().add(Cause::Excused(Excuse::ClockJump));
    }
    safety::observe_clocks(world);
    world.safety.borrow_mut().had_slow_clock |= micros < 0;
    for (index, node) in world.servers().nodes.iter_mut().enumerate() {
        if server.is_none_or(|server| server == index) {
            node.step_clock(micros);
        }
    }
}

/// Stops a server for `downtime`, unless it is down already.
pub(crate) async fn restart(world: &Rc<World>, server: usize, fault: Fault, downtime: Duration) {
    if !world.servers().nodes[server].is_running() {
        return;
    }
    servers::stop(world, server);
    let mut known = world.plan.sentinels.known();
    let is_known_sentinel = world.plan.topology == Topology::Sentinel && known.contains(&server);
    // Without any sentinel, a holder can't find its primary again.
    if is_known_sentinel && !known.any(|index| world.servers().nodes[index].is_running()) {
        world.losses.borrow_mut().add_obstacle(Excuse::CutOffHolder, None, Time::MAX);
    }
    sleep(downtime).await;
    if is_known_sentinel {
        world.losses.borrow_mut().end_open_obstacles();
    }
    if fault != Fault::Restart {
        let snapshots = world.servers().nodes[server].snapshots.clone();
        let max_age = pick(&[3, 30]);
        let age = random(|random| random.usize(..max_age));
        let snapshot = snapshots.into_iter().nth_back(age);
        let data = snapshot.filter(|_| fault != Fault::RestartEmpty).unwrap_or_default();
        replace_data(world, server, data, Cause::NewRun);
    }
    trace!(world, "s{server} starts");
    servers::start(world, server);
    if fault == Fault::Replace {
        let redis = &mut world.servers().nodes[server].redis;
        (redis.started_at, redis.previous_replication_id) = (0, 1);
    }
}

/// Makes a server lose data. Only a quorum survives that, while one of its servers has a status.
fn replace_data(world: &World, server: usize, data: Data, cause: fn(Data) -> Cause) {
    world.safety.borrow_mut().has_lost_data = true;
    let mut servers = world.servers();
    let node = &mut servers.nodes[server];
    node.remove_expired_keys();
    let lost = std::mem::replace(&mut node.redis.data, data);
    node.lost_states.push(lost.clone());
    servers.replicate(server, world.plan.round_trip);
    if world.plan.topology != Topology::Quorum {
        world.losses.borrow_mut().add(cause(lost));
    } else if !servers.nodes.iter().any(|node| node.has_status()) {
        world.losses.borrow_mut().add(Cause::Excused(Excuse::EmptyQuorum));
    }
}

/// Stops the replica for `downtime`, unless it is away or lags already.
async fn restart_replica(world: &World, downtime: Duration) {
    if world.servers().replication.as_ref().is_none_or(|it| now() < it.stalled_until) {
        return;
    }
    world.servers().detach_replica();
    sleep(downtime).await;
    world.servers().attach_replica();
}

/// Lets the replica lag, and then promotes it.
async fn fail_over(world: &Rc<World>, lag: Duration) {
    let Some(()) = world.servers().replication.as_mut().map(|r| r.stalled_until = now() + lag)
    else {
        return;
    };
    sleep(up_to(lag)).await;
    if world.servers().replication.is_none() {
        return;
    }
    let old = world.servers().primary;
    let may_lose = !world.plan.waits_for_replica;
    let begin_loss = |cause| may_lose.then(|| LossGuard::begin(world, cause, None));
    let data = world.servers().nodes[old].redis.data.clone();
    let new_run = begin_loss(Cause::NewRun(data));
    world.safety.borrow_mut().has_lost_data |= may_lose;
    trace!(world, "s{} is promoted", 1 - old);
    world.servers().promote_replica();
    let downtime = chance(0.5).then(|| up_to(Duration::from_secs(10)));
    // An old primary that returns before all sentinels have switched is writable too.
    let is_writable = downtime.is_none_or(|downtime| downtime < Duration::from_millis(3_101));
    let writable = is_writable.then(|| begin_loss(Cause::Excused(Excuse::WritablePrimary)));
    if let Some(downtime) = downtime {
        let world = world.clone();
        let crash = async move { restart(&world, old, Fault::Restart, downtime).await };
        drop(Process::default().spawn(crash));
    }
    let mut sentinels = Vec::from_iter(world.plan.sentinels.members());
    random(|random| random.shuffle(&mut sentinels));
    world.servers().nodes[sentinels[0]].sentinel.is_promoting = true;
    for sentinel in sentinels {
        sleep(up_to(Duration::from_secs(1))).await;
        trace!(world, "s{sentinel} names s{}", 1 - old);
        world.servers().announce_primary(sentinel);
    }
    // A client trusts a reply of the sentinels for 100 ms.
    sleep(Duration::from_millis(101)).await;
    drop((new_run, writable));
    // Sentinel demotes the old primary after about ten seconds, and closes its connections.
    sleep(Duration::from_secs(10)).await;
    world.servers().attach_replica();
    restart(world, old, Fault::Restart, Duration::ZERO).await;
}
