//! The course of one history. Calm phases alternate with storms, and with quiet minutes or weeks.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use fencelock::Safety;
use futures_util::future::{join, join_all};

use crate::executor::{Process, cancel_after, chance, now, pick, sleep, up_to};
use crate::faults::{self, Fault};
use crate::liveness::{self, Mishap};
use crate::network::TCP_TIMEOUT;
use crate::plan::{Feature, Topology};
use crate::workload::{self, Program, Work, random_duration};
use crate::world::{World, trace};
use crate::{outages, restarts, scenarios, servers, travel, turns};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

pub(crate) async fn run(world: Rc<World>) {
    (0..world.plan.servers).for_each(|server| servers::start(&world, server));
    let mut history = History { world, programs: Vec::new(), closed: Vec::new() };
    // Some quorums are first used in a storm.
    if chance(0.8) {
        history.check_servers().await;
    }
    for _ in 0..pick(&[1, 1, 2]) {
        history.storm().await;
        let has_restarted_all = history.stay_idle().await;
        // A quorum only recovers from an unnoticed restart of all servers while all of them reply.
        history.calm(!has_restarted_all).await;
    }
    history.outages().await;
    let has = |feature| history.world.plan.features.contains(&feature);
    if has(Feature::Crowd) && !has(Feature::Fair) {
        turns::run(&history.world).await;
    } else {
        scenarios::run(&history.world).await;
        if history.world.plan.topology != Topology::Quorum {
            travel::run(&history.world).await;
            history.closed.extend(history.world.clients.take());
        }
    }
    history.closed.extend(history.programs.drain(..).map(|program| program.process));
    if history.world.plan.topology != Topology::Quorum {
        restarts::run(&history.world).await;
    }
    sleep(MINUTE).await;
    for process in history.closed {
        let tasks = process.task_ids().len();
        assert!(tasks == 0, "leftovers: {process:?} has {tasks} tasks a minute after `close`");
    }
}

struct History {
    world: Rc<World>,
    programs: Vec<Program>,
    closed: Vec<Process>,
}

impl History {
    /// Runs the programs under random faults, and then lets everything heal.
    async fn storm(&mut self) {
        let world = self.world.clone();
        let plan = &world.plan;
        trace!(world, "STORM");
        world.is_calm.set(false);
        let mut injected = Vec::new();
        let inject = async {
            for _ in 0..pick(&[2, 6, 20]) * plan.faults.len().min(1) {
                await_random_moment(&world).await;
                let fault = faults::inject(world.clone(), pick(&plan.faults));
                injected.push(Process::default().spawn(fault));
            }
        };
        self.work_during(Work::random(&world), inject).await;
        join_all(injected).await;
        sleep(TCP_TIMEOUT).await;
        self.await_rest().await;
        world.is_calm.set(true);
        self.check_servers().await;
    }

    /// Runs the programs with one fault at most, and checks that they make progress.
    async fn calm(&mut self, may_server_fail: bool) {
        let world = self.world.clone();
        trace!(world, "CALM");
        let first_call = world.calls.borrow().len();
        let spares = match world.plan.topology {
            Topology::Single => 0..0,
            Topology::Sentinel => world.plan.sentinels.spares(),
            Topology::Quorum => 0..world.plan.servers,
        };
        let spare = (!spares.is_empty()).then(|| pick(&Vec::from_iter(spares)));
        let mut mishap = Mishap::None;
        let strike = async {
            for _ in 0..pick(&[0, 2, 8]) {
                await_random_moment(&world).await;
            }
            if let Some(server) = spare.filter(|_| may_server_fail && chance(0.5)) {
                mishap = Mishap::ServerFailed(now());
                trace!(world, "FAULT s{server} fails");
                servers::stop(&world, server);
                if chance(0.5) {
                    servers::listen_in_silence(server);
                }
            } else if chance(0.3) {
                let client = pick(&world.clients.borrow());
                mishap = Mishap::ClientCrashed(client, now());
                trace!(world, "FAULT {client:?} crashes");
                client.crash();
            }
        };
        self.work_during(Work::random(&world), strike).await;
        liveness::check(&world, &world.calls.borrow()[first_call..], mishap);
        if let (Mishap::ServerFailed(_), Some(server)) = (mishap, spare) {
            servers::start(&world, server);
        }
        self.await_rest().await;
        self.check_servers().await;
    }

    /// Runs the programs with one outage at a time, and checks that leases and calls survive.
    async fn outages(&mut self) {
        let world = self.world.clone();
        trace!(world, "OUTAGES");
        let (first_call, is_done) = (world.calls.borrow().len(), Cell::new(false));
        let work = async {
            self.work_during(Work::random(&world).for_outages(), async {}).await;
            is_done.set(true);
        };
        let inject = async {
            // The promises are for clients that have connected.
            sleep(world.plan.prompt() * 2).await;
            while !is_done.get() && world.outages.borrow().len() < 8 {
                if chance(0.3) {
                    await_random_moment(&world).await;
                } else {
                    // A lease is weakest just after its handover, and just before its renewal.
                    cancel_after(world.plan.ttl * 2, world.lease_granted.notified()).await;
                    sleep(pick(&[Duration::ZERO, world.plan.ttl.mul_f64(0.29)])).await;
                }
                world.is_calm.set(false);
                outages::inject(&world).await;
            }
        };
        join(work, inject).await;
        liveness::check_outages(&world, &world.calls.borrow()[first_call..]);
        world.is_calm.set(false);
        scenarios::quiet_holder(&world).await;
        self.await_rest().await;
        world.is_calm.set(true);
        self.check_servers().await;
    }

    /// Lets time pass without any call. Returns true if all servers have restarted meanwhile.
    async fn stay_idle(&self) -> bool {
        let world = &self.world;
        let has = |fault| world.plan.faults.contains(&fault);
        if has(Fault::StepClockBack) && chance(0.5) && !has(Fault::DenyCommand) {
            // The step would prolong each queue and lock, so let them expire first. A queue never
            // expires if its script was denied that command.
            sleep(2 * MINUTE).await;
            world.servers().nodes.iter_mut().for_each(|node| node.snapshots.clear());
            // Redis forgets the last token of a name after ten idle minutes.
            world.safety.borrow_mut().has_lost_data |= now() > 10 * MINUTE;
            trace!(world, "all clocks of the servers are set back by an hour");
            faults::step_clocks(world, None, -3_600_000_000);
        }
        let restarts =
            has(Fault::Restart) && world.plan.topology == Topology::Quorum && chance(0.5);
        if restarts {
            trace!(world, "the servers restart one by one");
            let fault = pick(&[Fault::Restart, Fault::RestartEmpty]);
            for server in 0..world.plan.servers {
                faults::restart(world, server, fault, Duration::from_secs(1)).await;
                sleep(world.plan.longest_ttl().mul_f64(1.01) + Duration::from_secs(3)).await;
            }
        }
        sleep(pick(&[Duration::ZERO, MINUTE, 13 * MINUTE, 40 * DAY])).await;
        restarts
    }

    /// Lets all programs do random work. `faults` is dropped when they are done.
    async fn work_during(&mut self, work: Work, faults: impl Future<Output = ()>) {
        let world = &self.world;
        // Some programs stay for the whole history, and the others make room for new ones.
        let leaves = |program: &mut Program| program.process.has_crashed() || chance(0.3);
        self.closed.extend(self.programs.extract_if(.., leaves).map(|program| program.process));
        self.programs.resize_with(world.plan.clients, || Program::start(world));
        world.clients.replace(self.programs.iter().map(|program| program.process).collect());
        let programs = join_all(self.programs.iter().map(|program| program.run(work)));
        let patience = sleep(world.plan.ttl * 400 + 10 * MINUTE);
        tokio::select! {
            biased;
            _ = programs => {}
            _ = join(faults, patience) => panic!("liveness: a call hangs"),
        }
    }

    /// Waits until all that the programs may have left has expired. Then nothing may be held, and
    /// no client may send anything (G7).
    async fn await_rest(&self) {
        let world = &self.world;
        sleep(world.plan.longest_ttl() * 2 + MINUTE / 2).await;
        let request_count = world.servers().request_count;
        sleep(world.plan.ttl + MINUTE / 2).await;
        let mut servers = world.servers();
        assert!(servers.request_count == request_count, "leftovers: an idle client sends requests");
        let primary = servers.primary;
        for (index, node) in servers.nodes.iter_mut().enumerate() {
            node.remove_expired_keys();
            node.lost_states.clear();
            let eternal = node.redis.data.iter().filter(|(_, entry)| entry.expiry.is_none());
            // A server has one key for its status in a quorum, and one for its run. If it evicts,
            // each name has a slot with deadlines.
            let is_bounded = |key: &str, members: usize| {
                key.ends_with("~fl1:m")
                    || key.ends_with("~fl1:r")
                    || key.contains("~fl1:d:") && world.plan.may_evict && members <= 2
            };
            let eternal =
                Vec::from_iter(eternal.filter(|(key, it)| !is_bounded(key, it.members.len())));
            // A script that may not set an expiry stops halfway.
            let is_excused = world.plan.faults.contains(&Fault::DenyCommand);
            assert!(
                eternal.is_empty() || is_excused,
                "leftovers: s{index} keeps {eternal:?} forever"
            );
            let held = node.redis.data.keys().find(|key| !key.contains("~fl1:"));
            let counts = world.plan.topology == Topology::Quorum || index == primary;
            assert!(!counts || held.is_none(), "leftovers: s{index} still has {held:?}");
        }
    }

    /// Runs `fencelock doctor` until all servers of a quorum are in service, as the pages advise.
    async fn check_servers(&self) {
        let world = self.world.clone();
        let doctor = async move {
            let client = workload::connect(&world, false).await.expect("all servers are up");
            let is_safe = async || {
                let guarantees = client.guarantees().await.expect("all servers are up");
                guarantees.iter().any(|g| g.subject == "outage" && g.safety == Safety::Safe)
            };
            if !is_safe().await {
                sleep(world.plan.longest_ttl().mul_f64(1.01)).await;
                assert!(is_safe().await, "liveness: a server stays out for more than longest_ttl");
            }
            client.close().await;
        };
        if self.world.plan.topology == Topology::Quorum {
            Process::new(1.0).spawn(doctor).await;
        }
    }
}

/// Waits for a while, or until the middle of the next exchange with a server.
async fn await_random_moment(world: &World) {
    sleep(random_duration(world)).await;
    if chance(0.6) {
        cancel_after(world.plan.ttl, world.request_served.notified()).await;
        sleep(up_to(world.plan.round_trip)).await;
    }
}
