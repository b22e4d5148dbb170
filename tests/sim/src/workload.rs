//! The programs that use fencelock. They make random calls of its public API.

use std::rc::{Rc, Weak};
use std::time::Duration;

use fencelock::{Client, ClientOptions, Error, ErrorKind, Lease, Lock, LockOptions};
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};

use crate::executor::{Process, Time, cancel_after, chance, now, pick, sleep, sleep_until, up_to};
use crate::faults::Fault;
use crate::host::TIMER_RESOLUTION;
use crate::losses::{Cause, Excuse, LossGuard};
use crate::outages::{self, RETRY_LIMIT};
use crate::plan::{Drift, Feature, Topology, random_clock_rate};
use crate::world::{World, trace};
use crate::{database, safety};

/// One acquire and its lease. The checks of the promises read these records.
pub(crate) struct Call {
    pub(crate) id: usize,
    pub(crate) process: Process,
    pub(crate) names: Vec<&'static str>,
    pub(crate) kind: CallKind,
    pub(crate) limit: u32,
    pub(crate) is_fair: bool,
    /// The metadata, by which the checks find the lease on the servers. A turn needs equal ones.
    pub(crate) tag: String,
    pub(crate) ttl: Duration,
    /// The longest ttl that the call or its renewals have asked for.
    pub(crate) longest_ttl: Duration,
    pub(crate) min_hold: Duration,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) has_watchdog: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) began: Time,
    /// Equals `began`, unless the call has joined the turn of an earlier call.
    pub(crate) turn_began: Time,
    pub(crate) outcome: Outcome,
    /// The time at which the acquire returned or was cancelled.
    pub(crate) returned: Time,
    /// The time at which the program was done with the call and its lease.
    pub(crate) ended: Time,
    /// The token of each name.
    pub(crate) tokens: Vec<u64>,
    pub(crate) lease: Weak<Lease>,
    /// The time that the lease had left when the acquire returned.
    pub(crate) granted_for: Duration,
    /// The last deadline of the lease, in true time.
    pub(crate) deadline: Time,
    pub(crate) was_lost: bool,
    /// True if the lease was held, and no loss could have ended it, when the acquire returned.
    pub(crate) was_binding: bool,
    pub(crate) requests: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Acquire,
    Try,
    Transaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The call is under way, or its process has crashed.
    Pending,
    Busy,
    /// The call failed, timed out or was cancelled.
    Abandoned,
    Granted,
    /// The lease was granted, and its release has succeeded.
    Released,
}

/// The work of one phase, for each thread of each program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    calls: usize,
    /// The probability that a call is a try.
    tries: f64,
    has_outages: bool,
}

impl Work {
    pub(crate) fn random(world: &World) -> Self {
        let tries = if world.plan.uses(Feature::Try, 1.0) { pick(&[0.2, 0.5, 1.0]) } else { 0.0 };
        Work { calls: pick(&[1, 2, 4]), tries, has_outages: false }
    }

    /// Makes all clients connect first, some timeouts long, and all leases last until a release.
    pub(crate) fn for_outages(self) -> Self {
        Work { has_outages: true, calls: self.calls.max(2), ..self }
    }
}

/// A process with one client. Dropping this handle closes the client.
pub(crate) struct Program {
    pub(crate) process: Process,
    phases: mpsc::UnboundedSender<(Work, oneshot::Sender<()>)>,
}

impl Program {
    pub(crate) fn start(world: &Rc<World>) -> Self {
        let has_drift = world.plan.drift != Drift::None;
        let process = Process::new(if has_drift { random_clock_rate() } else { 1.0 });
        let (phases, mut next_phase) = mpsc::unbounded_channel::<(Work, oneshot::Sender<()>)>();
        let world = world.clone();
        drop(process.spawn(async move {
            let mut client = None;
            while let Some((work, _done)) = next_phase.recv().await {
                if client.is_none() {
                    client = connect(&world, world.plan.uses(Feature::LazyConnect, 0.5)).await;
                }
                let Some(client) = &client else { continue };
                if work.has_outages {
                    client.inspect(world.plan.names[0]).await.expect("all servers are up");
                }
                let thread = |_| process.spawn(run_thread(world.clone(), client.clone(), work));
                let is_crowd = world.plan.uses(Feature::Crowd, 0.4);
                let threads: &[usize] = if is_crowd { &[4, 6, 12] } else { &[1, 1, 2, 3] };
                join_all((0..pick(threads)).map(thread)).await;
            }
            if let Some(client) = client {
                client.close().await;
            }
        }));
        Program { process, phases }
    }

    /// Does the work of a phase. Returns when it is done, or when the process has crashed.
    pub(crate) async fn run(&self, work: Work) {
        let (done, is_done) = oneshot::channel();
        drop(self.phases.send((work, done)));
        let _ = is_done.await;
    }
}

pub(crate) fn client_options(world: &World) -> ClientOptions {
    let mut options = ClientOptions::new();
    if world.plan.topology == Topology::Quorum {
        options = options.longest_ttl(world.plan.longest_ttl());
    } else if world.plan.waits_for_replica {
        options = options.replicas(1);
    } else if world.plan.has_auto_replicas && !world.plan.has_default_replicas {
        options = options.replicas(fencelock::Replicas::Auto);
    } else if world.plan.topology == Topology::Sentinel && !world.plan.has_auto_replicas {
        options = options.replicas(0);
    }
    options
}

pub(crate) async fn connect(world: &World, lazy: bool) -> Option<Client> {
    let began = now();
    let client = Client::connect_with(&world.plan.url(), client_options(world).lazy(lazy)).await;
    let took = now() - began;
    trace!(world, "{:?} has connected, lazy: {lazy}", Process::current());
    assert!(!world.is_calm.get() || took <= world.plan.prompt(), "liveness: connect took {took:?}");
    client.inspect_err(|error| check_error(world, "connect", error)).ok()
}

/// Checks that an error is one that the faults can explain.
pub(crate) fn check_error(world: &World, call: &str, error: &Error) {
    trace!(world, "{call} fails: {error}");
    let is_expected = match error.kind() {
        ErrorKind::Timeout => true,
        _ if is_token_too_low(world, error) => true,
        ErrorKind::Conflict | ErrorKind::Unavailable | ErrorKind::AuthFailed | ErrorKind::Lost => {
            !world.is_calm.get()
        }
        _ => false,
    };
    assert!(is_expected, "liveness: {call} failed without a cause: {error}");
}

/// Returns true if the fence has rejected a token that lost data and a clock set back can explain.
pub(crate) fn is_token_too_low(world: &World, error: &Error) -> bool {
    // The fence takes two leases with equal tokens for one lease.
    let is_equal = error.to_string().contains("another transaction of this lease");
    if !is_equal && error.kind() != ErrorKind::Conflict {
        return false;
    }
    safety::observe_clocks(world);
    world.safety.borrow().may_tokens_fall()
}

async fn run_thread(world: Rc<World>, client: Client, work: Work) {
    let plan = &world.plan;
    for _ in 0..work.calls {
        if chance(0.5) {
            // Like cron jobs, these calls begin at the same moment on all hosts.
            sleep_until(plan.ttl * (now().div_duration_f64(plan.ttl) as u32 + 1)).await;
        } else {
            sleep(random_duration(&world)).await;
        }
        let is_storm = !world.is_calm.get() && !work.has_outages;
        if is_storm && plan.faults.contains(&Fault::ForceRelease) && chance(0.1) {
            let name = pick(plan.names);
            let _loss = LossGuard::begin(&world, Cause::Excused(Excuse::ForceRelease), Some(name));
            let result = if chance(0.5) {
                client.force_release(name).await
            } else {
                force_one_release(&client, name).await
            };
            trace!(world, "{:?} forced a release: {result:?}", Process::current());
        }
        let (id, lock) = new_call(&world, &client, work);
        let patience =
            if plan.uses(Feature::Cancel, 0.3) { random_duration(&world) } else { FOREVER };
        let lease = cancel_after(patience, acquire(&world, id, &lock)).await.flatten().map(Rc::new);
        world.call(id).returned = now();
        if let Some(lease) = lease {
            world.call(id).granted_for = lease.remaining();
            safety::on_grant(&world, id, &lease);
            world.lease_granted.notify_waiters();
            hold(&world, id, &lease).await;
        } else if world.call(id).outcome == Outcome::Pending {
            world.call(id).outcome = Outcome::Abandoned;
        }
        world.call(id).ended = now();
        trace!(world, "#{id} ends: {:?}", world.call(id).outcome);
    }
}

pub(crate) const FOREVER: Duration = Duration::from_secs(1_000_000_000);

/// Returns a time on the scale of a round trip, of a claim or of a ttl.
pub(crate) fn random_duration(world: &World) -> Duration {
    let plan = &world.plan;
    up_to(pick(&[plan.round_trip, plan.round_trip * 4, plan.ttl / 8, plan.ttl * 3 / 2]))
}

/// Creates a lock with random names and options, and the record of its call.
fn new_call(world: &World, client: &Client, work: Work) -> (usize, Lock) {
    let plan = &world.plan;
    let mut names = vec![pick(plan.names)];
    if plan.uses(Feature::SeveralNames, 0.4) {
        names.extend([pick(plan.names), pick(plan.names)]);
        names.sort_unstable();
        names.dedup();
    }
    let kind = match (plan.uses(Feature::Transaction, 0.5), chance(work.tries)) {
        (true, _) => CallKind::Transaction,
        (_, true) => CallKind::Try,
        _ => CallKind::Acquire,
    };
    let may_share = kind != CallKind::Transaction && plan.uses(Feature::Limits, 0.7);
    let limit = if may_share { pick(&[2, 3, u32::MAX]) } else { 1 };
    let ttl = plan.ttl * pick(&[1, 1, 2]);
    let min_hold = if plan.uses(Feature::MinHold, 0.5) { up_to(ttl / 2) } else { Duration::ZERO };
    let expiring = if work.has_outages { 0.0 } else { 0.5 };
    let max_hold = plan.uses(Feature::MaxHold, expiring).then(|| ttl / 4 + up_to(ttl * 2));
    let has_watchdog = !plan.uses(Feature::NoWatchdog, expiring);
    let longest_wait = if work.has_outages && chance(0.7) { RETRY_LIMIT * 4 } else { plan.ttl * 2 };
    let timeout = plan.uses(Feature::Timeout, 0.5).then(|| plan.prompt() + up_to(longest_wait));
    let id = world.calls.borrow().len();
    let options = LockOptions::new().ttl(ttl).min_hold(min_hold).max_hold(max_hold);
    let process = Process::current();
    let may_be_unfair = limit == 1 && min_hold.is_zero() && has_watchdog;
    let asks_for_order = plan.features.contains(&Feature::Fair) || chance(0.2);
    let is_fair = asks_for_order || !may_be_unfair;
    let tag = if is_fair { format!("#{id}") } else { format!("unfair {process:?}") };
    let options = options.renew(has_watchdog).timeout(timeout).fair(asks_for_order).metadata(&*tag);
    let options = if limit == u32::MAX { options.shared() } else { options.limit(limit) };
    trace!(
        world,
        "#{id} of {process:?} begins: {kind:?} {names:?}, ttl {ttl:?}, limit {limit}, \
         min_hold {min_hold:.0?}, max_hold {max_hold:.0?}, renew {has_watchdog}, \
         timeout {timeout:.1?}, fair {is_fair}"
    );
    let lock = client.lock_all_with(&names, options).expect("the options are valid");
    world.calls.borrow_mut().push(Call {
        id,
        process,
        names,
        kind,
        limit,
        is_fair,
        tag,
        ttl,
        longest_ttl: ttl,
        min_hold,
        max_hold,
        has_watchdog,
        timeout,
        began: now(),
        turn_began: now(),
        outcome: Outcome::Pending,
        returned: FOREVER,
        ended: FOREVER,
        tokens: Vec::new(),
        lease: Weak::new(),
        granted_for: Duration::ZERO,
        deadline: Time::ZERO,
        was_lost: false,
        was_binding: false,
        requests: 0,
    });
    (id, lock)
}

/// Makes one attempt. A taken lock is `None`, because the checks judge it apart from the errors.
pub(crate) async fn try_acquire(lock: &Lock) -> Result<Option<Lease>, Error> {
    match lock.try_acquire().await {
        Err(error) if error.kind() == ErrorKind::Timeout => Ok(None),
        lease => lease.map(Some),
    }
}

async fn acquire(world: &Rc<World>, id: usize, lock: &Lock) -> Option<Lease> {
    let kind = world.call(id).kind;
    let result = match kind {
        CallKind::Acquire => lock.acquire().await.map(Some),
        CallKind::Try => try_acquire(lock).await,
        CallKind::Transaction => database::sell(world, lock).await.map(|()| None),
    };
    if matches!(result, Ok(None)) && kind == CallKind::Try {
        world.call(id).outcome = Outcome::Busy;
    }
    if let Err(error) = &result {
        check_error(world, &format!("#{id}"), error);
        outages::check_failed_acquire(world, &world.call(id), error);
    }
    result.ok()?
}

/// Works under a lease, and then releases or drops it.
async fn hold(world: &World, id: usize, lease: &Lease) {
    let retry_limit = || now() + lease.remaining().min(RETRY_LIMIT).mul_f64(0.99);
    let work = async {
        for _ in 0..pick(&[0, 1, 1, 3]) {
            sleep(random_duration(world)).await;
            if world.plan.uses(Feature::ManualRenewal, 0.6) {
                let ttl = pick(&[world.plan.ttl / 2, world.plan.ttl, world.plan.longest_ttl()]);
                let longest = world.call(id).longest_ttl.max(ttl);
                world.call(id).longest_ttl = longest;
                let limit = retry_limit();
                let result = lease.renew_for(ttl).await;
                trace!(world, "#{id} renewed for {ttl:?}: {result:?}");
                if let Err(error) = result {
                    outages::check_failure(world, &format!("a renewal of #{id}"), &error, |_| {
                        limit
                    });
                }
            }
        }
        // A release in the middle of an outage would hide that the lease doesn't survive it.
        let outage = world.outages.borrow().last().copied();
        if let Some(outage) = outage.filter(|outage| now() < outage.end && chance(0.7)) {
            sleep_until(outage.end + world.plan.ttl / 2).await;
        }
    };
    tokio::select! {
        biased;
        () = lease.lost() => {}
        () = work => {}
    }
    if lease.is_lost() {
        trace!(world, "#{id} is lost");
        let mut call = world.call(id);
        call.was_lost = true;
        outages::check_lost_lease(world, &call);
        let due = call.deadline.max(call.process.paused_until()) + TIMER_RESOLUTION * 2;
        assert!(now() <= due, "deadline: #{id} heard of its loss {:?} late", now() - due);
        return;
    }
    let patience =
        if world.plan.uses(Feature::Cancel, 0.3) { random_duration(world) } else { FOREVER };
    if chance(0.8) {
        let may_be_lost = lease.remaining() < world.plan.prompt();
        let limit = retry_limit();
        match cancel_after(patience, safety::release(world, id, lease)).await {
            Some(Ok(())) => world.call(id).outcome = Outcome::Released,
            Some(Err(error)) if error.kind() == ErrorKind::Lost && may_be_lost => {}
            Some(Err(error)) => {
                let call = format!("the release of #{id}");
                check_error(world, &call, &error);
                outages::check_failure(world, &call, &error, |_| limit);
            }
            None => {}
        }
    }
}

/// Ends one of the leases that `inspect` shows.
async fn force_one_release(client: &Client, name: &str) -> fencelock::Result<bool> {
    let holders = client.inspect(name).await?.holders;
    let tokens: Vec<_> = holders.iter().filter_map(|holder| holder.token).collect();
    if tokens.is_empty() {
        return Ok(false);
    }
    client.force_release_lease(name, pick(&tokens)).await
}
