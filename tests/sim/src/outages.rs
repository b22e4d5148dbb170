//! Outages that lose no data, one at a time, and the promises about them:
//!
//! - An outage shorter than half the ttl loses no lease.
//! - An outage that ends well before the caller's timeout fails no call.
//! - A slow server loses no lease with the default ttl, and fails no call that has enough time.

use std::rc::Rc;
use std::time::Duration;

use fencelock::{Error, ErrorKind};

use crate::executor::{Time, chance, now, pick, sleep, sleep_until, up_to};
use crate::faults::{self, Fault};
use crate::network::{self, Connection, Link};
use crate::plan::Topology;
use crate::sentinels::LAST;
use crate::servers;
use crate::workload::{Call, CallKind, is_token_too_low};
use crate::world::{World, trace};

/// The time for which a call without a timeout retries.
pub(crate) const RETRY_LIMIT: Duration = Duration::from_secs(30);
/// The default of the option `request_timeout`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a client asks a new run of Redis for no grant, on the slowest clock.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_millis(1_508);
/// The longest pause between two attempts.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The round trips from a new connection to a sentinel until a replica has confirmed a new script.
pub(crate) const RECONNECT_ROUND_TRIPS: u32 = 12;
/// The time for which a lookup of the primary waits for a sentinel.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The default of the option `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// The longest time that a slow server takes for a reply.
const SLOW_REPLY: Duration = Duration::from_secs(3);
/// The time in which a slow server grants a free lock. That covers a script that isn't cached, a
/// missed claim, and a second turn in the queue.
pub(crate) const SLOW_GRANT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// All data arrives at the end of the outage.
    Stall,
    /// Like a stall, but old connections recover late or never.
    Cut,
    /// The connections lose their data in flight, and both ends notice that at once.
    Reset,
    /// A load balancer forgets the idle connections, and resets each one at its next request.
    CloseIdle,
    Freeze,
    Restart,
    /// The primary dies or freezes, and Sentinel promotes a replica that has all data.
    Failover,
    /// Each reply of the primary is late, also in the handshake of a new connection.
    Slow,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    kind: Kind,
    pub(crate) start: Time,
    /// The time by which a new connection can have brought a reply.
    pub(crate) end: Time,
}

impl Outage {
    /// Returns true if the outage is too long for a lease with this ttl.
    pub(crate) fn may_end_lease(&self, ttl: Duration) -> bool {
        self.kind != Kind::Slow && self.end - self.start >= ttl / 2
    }

    /// Returns true if the server was slow at some time from `start` to `end`.
    pub(crate) fn is_slow_between(&self, start: Time, end: Time) -> bool {
        self.kind == Kind::Slow && self.start <= end && start <= self.end + SLOW_REPLY
    }

    /// Returns true if the server serves no request for the whole outage.
    pub(crate) fn is_total(&self) -> bool {
        self.kind != Kind::Slow
    }

    /// Returns true if a connection from before a cut may have been silent until `time`.
    pub(crate) fn may_be_silent_at(&self, time: Time) -> bool {
        let recovery = (self.end - self.start).min(network::TCP_TIMEOUT / 2);
        self.kind == Kind::Cut && (self.start..self.end + recovery).contains(&time)
    }

    /// Returns the outage as an acquire sees it. After a new run, the grace period follows.
    fn for_acquires(&self, world: &World) -> Outage {
        let has_grace_period = matches!(self.kind, Kind::Restart | Kind::Failover)
            && world.plan.topology != Topology::Quorum;
        let delay = GRACE_PERIOD * has_grace_period.into();
        Outage { start: self.start + delay, end: self.end + delay, ..*self }
    }

    /// Returns true if a call has time to give up a request, to pause and to retry before `limit`.
    pub(crate) fn ends_well_before(&self, limit: Time) -> bool {
        let is_silent = matches!(self.kind, Kind::Cut | Kind::Failover);
        let backoff = (self.end - self.start + MAX_BACKOFF / 4).min(MAX_BACKOFF);
        self.end + REQUEST_TIMEOUT * is_silent.into() + backoff < limit
    }
}

/// Lets an outage happen to one client or to all, and returns when the next one may begin.
pub(crate) async fn inject(world: &Rc<World>) -> Outage {
    use Kind::*;
    let plan = &world.plan;
    let has_failover = plan.topology == Topology::Sentinel && chance(0.3);
    let kind = if has_failover {
        Failover
    } else if plan.topology != Topology::Quorum && plan.ttl >= DEFAULT_TTL && chance(0.3) {
        Slow
    } else {
        pick(&[Stall, Cut, Reset, CloseIdle, Freeze, Restart])
    };
    let reconnect = plan.round_trip * RECONNECT_ROUND_TRIPS;
    let longest = plan.ttl.mul_f64(0.499) - reconnect;
    let duration = match kind {
        Reset | CloseIdle => Duration::ZERO,
        Slow => up_to(plan.ttl * 4),
        _ => pick(&[longest, longest, up_to(longest), up_to(RETRY_LIMIT * 3 / 2)]),
    };
    // With Sentinel, it takes over half a second to replace all dead connections. For a shorter
    // lease, a cut lasts until TCP has recovered them.
    let needs_old_connections =
        (kind, plan.topology) == (Cut, Topology::Sentinel) && plan.ttl.as_secs() < 1;
    let end = now() + if needs_old_connections { duration / 2 } else { duration };
    // If two sentinels reply on either side of the failover, the lookup waits for the third.
    let tie = plan.sentinels.lag(LAST).min(LOOKUP_TIMEOUT) * (kind == Failover).into();
    let outage = Outage { kind, start: now(), end: now() + duration + reconnect + tie };
    world.outages.borrow_mut().push(outage);
    let clients = world.clients.borrow().clone();
    let clients = if chance(0.5) { vec![pick(&clients)] } else { clients };
    let (primary, share) = (world.servers().primary, pick(&[0.0, 0.5, 1.0]));
    let servers = Vec::from_iter((0..plan.servers).filter(|s| *s == primary || chance(share)));
    trace!(world, "OUTAGE {kind:?} for {duration:?}: {clients:?}, servers {servers:?}");
    let on_links = |harm: &dyn Fn(&mut Link)| {
        for client in &clients {
            servers.iter().for_each(|server| network::with_link(*client, *server, harm));
        }
    };
    let on_connections =
        |harm: fn(&Connection)| on_links(&|link| link.connections().iter().for_each(harm));
    match kind {
        Stall => on_links(&|link| link.stall_until(end)),
        Cut => on_links(&|link| link.cut_until(end)),
        Reset => on_connections(|connection| connection.lose_all_and_close_at(now())),
        CloseIdle => on_connections(Connection::reset_at_next_request),
        Freeze => servers.iter().for_each(|s| world.servers().nodes[*s].process.pause_until(end)),
        // A quorum always restarts the same server, because that server then stays out for long.
        Restart => faults::restart(world, primary, Fault::Restart, duration).await,
        Failover => fail_over(world, end).await,
        Slow => {
            let set_lag = |lag| {
                for client in &clients {
                    network::with_link(*client, primary, |link| link.set_lag(lag));
                }
            };
            // With `replicas=auto`, a grant needs two replies in that time.
            let replies = if plan.has_auto_replicas { 2 } else { 1 };
            let slowest = SLOW_REPLY / replies - plan.round_trip;
            set_lag(pick(&[slowest, slowest - up_to(slowest / 2)]));
            sleep_until(end).await;
            set_lag(Duration::ZERO);
        }
    }
    sleep_until(end + duration.min(MAX_BACKOFF * 2) + plan.ttl + plan.prompt()).await;
    outage
}

async fn fail_over(world: &Rc<World>, end: Time) {
    let old = world.servers().primary;
    if chance(0.5) {
        servers::stop(world, old);
    } else {
        world.servers().nodes[old].process.pause_until(end + RETRY_LIMIT * 2);
    }
    sleep_until(end).await;
    world.servers().switch_primary();
    sleep(up_to(RETRY_LIMIT)).await;
    servers::stop(world, old);
    servers::start(world, old);
}

/// Returns true if a long outage can explain that a call has lost its lease.
fn explains_loss(world: &World, call: &Call) -> bool {
    let is_cause =
        |outage: &Outage| outage.may_end_lease(call.ttl) && now() < outage.end + call.ttl;
    world.outages.borrow().iter().any(is_cause)
}

/// Checks that only a long outage has ended a lease.
pub(crate) fn check_lost_lease(world: &World, call: &Call) {
    let Some(last) = world.outages.borrow().last().copied() else { return };
    let Call { id, ttl, .. } = *call;
    assert!(explains_loss(world, call), "lost lease: #{id} with ttl {ttl:?} ended in {last:?}");
}

/// Checks the error of an acquire. `liveness.rs` checks that a lock was busy until a timeout.
pub(crate) fn check_failed_acquire(world: &World, call: &Call, error: &Error) {
    let is_loss = matches!(error.kind(), ErrorKind::Lost | ErrorKind::Conflict);
    let is_fenced = is_token_too_low(world, error);
    if error.kind() == ErrorKind::Timeout || is_fenced || is_loss && explains_loss(world, call) {
        return;
    }
    // A short call spends all its time on its first request, because the server may just be slow.
    let is_short = call.kind == CallKind::Try || call.timeout.is_some_and(|t| t <= REQUEST_TIMEOUT);
    let has_waited = now() >= call.began + REQUEST_TIMEOUT.min(call.ttl).mul_f64(0.98);
    let is_silent = |outage: &Outage| outage.may_be_silent_at(now());
    if is_short && has_waited && world.outages.borrow().iter().any(is_silent) {
        return;
    }
    // Each further name of a lock only gets the rest of the timeout.
    let is_hurried = call.timeout.is_some_and(|t| t < SLOW_GRANT || call.names.len() > 1);
    let was_slow = |outage: &Outage| outage.is_slow_between(call.began, now());
    if (is_short || is_hurried) && world.outages.borrow().iter().any(was_slow) {
        return;
    }
    let limit = |outage: &Outage| match (call.kind, call.timeout) {
        (CallKind::Try, _) => call.began + REQUEST_TIMEOUT.min(call.ttl / 3),
        (_, Some(timeout)) => call.began + timeout.mul_f64(0.99),
        (_, None) => call.began.max(outage.start) + RETRY_LIMIT,
    };
    let is_cause = |outage: &Outage| {
        outage.is_total() && !outage.for_acquires(world).ends_well_before(limit(outage).max(now()))
    };
    if !world.outages.borrow().iter().any(is_cause) {
        check_failure(world, &format!("#{}", call.id), error, limit);
    }
}

/// Checks that an outage lasted almost until the `limit` of a failed call's retries.
pub(crate) fn check_failure(
    world: &World,
    call: &str,
    error: &Error,
    limit: impl Fn(&Outage) -> Time,
) {
    let outages = world.outages.borrow();
    let Some(last) = outages.last() else { return };
    // A repeated release can't tell its outcome once the next holder's lease has expired (G8).
    let is_unknown = error.to_string().contains("outcome unknown");
    if is_unknown && last.may_end_lease(world.plan.ttl) && !last.ends_well_before(now()) {
        return;
    }
    let is_cause =
        |outage: &Outage| outage.is_total() && !outage.ends_well_before(limit(outage).max(now()));
    assert!(
        outages.iter().any(is_cause),
        "failed call: {call} had time until {:?}, but failed after {last:?}: {error}",
        limit(last)
    );
}
