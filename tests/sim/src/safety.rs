//! The promises that hold under all faults. The checks run after each poll of any task.

use std::rc::Rc;
use std::time::Duration;

use fencelock::{ErrorKind, Lease};

use crate::executor::{Time, now};
use crate::faults::Fault;
use crate::plan::{Feature, Topology};
use crate::redis::Data;
use crate::servers::Node;
use crate::turns;
use crate::workload::{Call, CallKind, FOREVER, Outcome};
use crate::world::{World, trace};

/// The error of converting between clocks.
const ROUNDING: Duration = Duration::from_micros(5);

/// The difference between the servers' clocks up to which a quorum's tokens survive lost data.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Safety {
    watched: Vec<Watched>,
    pub(crate) has_lost_data: bool,
    /// True if a server's clock was set back, or was too far from that of another server.
    pub(crate) had_slow_clock: bool,
}

/// A lease that a program still has.
struct Watched {
    call: usize,
    has_ended: bool,
    /// The number of requests at the last comparison with the servers.
    compared_at: u64,
}

impl Safety {
    /// Returns true if the documented exception to rising tokens applies.
    pub(crate) fn may_tokens_fall(&self) -> bool {
        self.has_lost_data && self.had_slow_clock
    }
}

/// Notes if the servers' clocks are too far apart. Call this function before each step of a clock.
pub(crate) fn observe_clocks(world: &World) {
    world.safety.borrow_mut().had_slow_clock |= world.servers().clock_skew() > MAX_CLOCK_SKEW;
}

/// Returns the start of the first call whose grant `call` may use.
fn turn_start(calls: &[Call], call: &Call) -> Time {
    let is_predecessor = |other: &&Call| {
        let is_in_block = |token: &u64| {
            call.tokens.iter().any(|own| (token + 1..token + turns::MAX_CALLERS).contains(own))
        };
        // A transaction, and a wait for several names, hold leases that the program doesn't see.
        let is_opaque = other.kind == CallKind::Transaction || other.names.len() > 1;
        other.tag == call.tag
            && other.names.iter().any(|name| call.names.contains(name))
            && call.began <= other.returned + turns::MAX_TIME.mul_f64(1.01)
            && (is_opaque || other.tokens.iter().any(is_in_block))
    };
    calls.iter().filter(is_predecessor).map(|other| other.began).fold(call.began, Time::min)
}

/// Checks a new lease against the limits and tokens of all earlier ones (G1, G3).
pub(crate) fn on_grant(world: &World, id: usize, lease: &Rc<Lease>) {
    let mut call = world.call(id);
    call.outcome = Outcome::Granted;
    call.tokens = lease.tokens().map(|(_, token)| token.get()).collect();
    call.lease = Rc::downgrade(lease);
    call.deadline = now() + call.process.to_true_duration(lease.remaining());
    trace!(world, "#{id} is granted: {:?} for {:?}", call.tokens, lease.remaining());
    drop(call);
    let turn_began = turn_start(&world.calls.borrow(), &world.calls.borrow()[id]);
    world.call(id).turn_began = turn_began;
    let was_binding = lease.is_held() && !world.losses.borrow().may_have_ended(&world.call(id));
    world.call(id).was_binding = was_binding;
    observe_clocks(world);
    check_replica_has(world, id, lease);
    let (calls, mut safety) = (world.calls.borrow(), world.safety.borrow_mut());
    safety.watched.push(Watched { call: id, has_ended: false, compared_at: 0 });
    let new = &calls[id];
    new.names.iter().for_each(|name| check_exclusion(world, &calls, name));
    let losses = world.losses.borrow();
    for (name, token) in new.names.iter().zip(&new.tokens) {
        for old in calls.iter().filter(|call| call.id != id) {
            let Some((_, old_token)) = old.names.iter().zip(&old.tokens).find(|(n, _)| *n == name)
            else {
                continue;
            };
            // Leases that share a lock can return in another order than the server granted them.
            let is_exclusive = old.was_binding && new.was_binding && old.limit.min(new.limit) == 1;
            // The tokens of a lost turn are lower than those of the next holder (G3).
            let is_in_lost_turn = losses.may_have_ended(new) && old.tag != new.tag;
            let began = if is_in_lost_turn { new.turn_began } else { new.began };
            let is_earlier =
                old.returned < began || is_exclusive && !losses.may_have_revived(new, old);
            // Even a slow clock passes each token in the end.
            let margin = now() - new.began + 3 * MAX_CLOCK_SKEW;
            let is_passed =
                world.servers().slowest_clock() > *old_token as i64 + margin.as_micros() as i64;
            assert!(
                !is_earlier || old_token < token || safety.may_tokens_fall() && !is_passed,
                "tokens: #{id} got {token} for {name:?}, after #{} had {old_token}",
                old.id
            );
        }
    }
}

/// Checks that the holders of a name fit their limits, apart from those that have an excuse.
fn check_exclusion(world: &World, calls: &[Call], name: &str) {
    let holds = |call: &&Call| call.names.contains(&name) && !remaining(call).is_zero();
    let (mut holders, mut losses) =
        (Vec::from_iter(calls.iter().filter(holds)), world.losses.borrow_mut());
    while holders.iter().any(|call| holders.len() > call.limit as usize) {
        let excuses = holders
            .iter()
            .zip(0..)
            .filter_map(|(call, index)| Some((losses.excuse(call, name)?, index)));
        let Some((excuse, index)) = excuses.min() else {
            let (ids, limits): (Vec<_>, Vec<_>) =
                holders.iter().map(|it| (it.id, it.limit)).unzip();
            panic!("exclusion: calls {ids:?} hold {name:?}, with the limits {limits:?}");
        };
        trace!(world, "#{} has a rival, with the excuse {excuse:?}", holders[index].id);
        holders.remove(index);
        *losses.uses.entry(excuse).or_default() += 1;
    }
}

/// Checks that a new lease has waited for the replica, or for 3 s of its silence. Exclusion rarely
/// shows this, because a holder restores a grant that the replica has missed.
fn check_replica_has(world: &World, id: usize, lease: &Lease) {
    let is_awaited = world.plan.waits_for_replica || world.plan.has_auto_replicas;
    if is_awaited && let Some(arrival) = world.servers().grants_replicated_at.get(&lease.owner()) {
        assert!(*arrival <= now(), "replication: #{id} is granted before the replica has it");
    }
}

/// Checks each lease's deadline (G1, G2, G6). This needs no rival who takes the lock.
pub(crate) fn check_leases(world: &World) {
    let mut watched = std::mem::take(&mut world.safety.borrow_mut().watched);
    watched.retain_mut(|watched| {
        let mut call = world.call(watched.call);
        let (id, left) = (call.id, remaining(&call));
        if left.is_zero() {
            watched.has_ended = true;
            return call.lease.strong_count() > 0;
        }
        assert!(!watched.has_ended, "deadline: #{id} is held again after its end");
        let deadline = now() + call.process.to_true_duration(left);
        let request_count = world.servers().request_count;
        if watched.compared_at == request_count && deadline <= call.deadline + ROUNDING {
            return true;
        }
        (watched.compared_at, call.deadline) = (request_count, deadline);
        if let Some(max_hold) = call.max_hold {
            let end = call.returned + call.process.to_true_duration(max_hold);
            assert!(deadline <= end + ROUNDING, "deadline: #{id} outlasts its max_hold");
        }
        if !world.losses.borrow().may_have_ended(&call) {
            for name in &call.names {
                let expiry = expiry_on_servers(world, name, &call.tag);
                assert!(
                    deadline <= expiry + ROUNDING,
                    "deadline: #{id} relies on {name:?} until {deadline:?}, but the servers only \
                     keep it until {expiry:?}"
                );
            }
        }
        true
    });
    world.safety.borrow_mut().watched = watched;
}

/// Releases a lease, and checks that the result neither hides a loss nor reports a false one.
pub(crate) async fn release(world: &World, id: usize, lease: &Lease) -> fencelock::Result<()> {
    let owner = lease.owner();
    let has_grant = |data: &Data| {
        data.iter().any(|(key, entry)| match key.contains("~fl1:") {
            true => entry.members.iter().any(|(_, member)| member.contains(&owner)),
            false => entry.text.contains(&owner),
        })
    };
    let was_stored = world.servers().nodes.iter().any(|node| has_grant(&node.redis.data));
    let (began, may_have_ended) = (now(), world.losses.borrow().may_have_ended(&world.call(id)));
    let result = lease.release().await;
    let call = world.call(id);
    let has = |fault| world.plan.faults.contains(&fault);
    match &result {
        Ok(()) => {
            // A server with older data can't answer a repeated release (G8), or revives the grant.
            let is_excused = now() - began > world.plan.round_trip
                && [Fault::RestartFromSnapshot, Fault::Replace, Fault::Failover]
                    .into_iter()
                    .any(has);
            assert!(was_stored || is_excused, "hidden loss: #{id} released a lost grant");
        }
        Err(error) if error.kind() == ErrorKind::Lost => {
            let may_be_lost = may_have_ended
                || world.losses.borrow().may_have_ended(&call)
                || now() + ROUNDING >= call.deadline
                || world.plan.topology == Topology::Quorum
                    && !world.is_calm.get()
                    && Fault::RESTARTS.into_iter().any(has);
            // A script that lacks a permission stops halfway.
            let is_unknown =
                error.to_string().contains("outcome unknown") || has(Fault::DenyCommand);
            assert!(may_be_lost || is_unknown, "false loss: #{id} failed to release: {error}");
        }
        Err(_) => {}
    }
    result
}

fn remaining(call: &Call) -> Duration {
    call.lease.upgrade().map_or(Duration::ZERO, |lease| call.process.enter(|| lease.remaining()))
}

/// Returns the time until which the primary, or a majority of the quorum, keeps a lease.
fn expiry_on_servers(world: &World, name: &str, tag: &str) -> Time {
    let servers = world.servers();
    let expiry_in = |node: &Node, data: &Data| {
        stored_expiry(data, name, tag).map_or(Time::ZERO, |millis| node.time_of(millis * 1000))
    };
    if world.plan.topology != Topology::Quorum {
        let primary = &servers.nodes[servers.primary];
        return expiry_in(primary, &primary.redis.data);
    }
    // A vote that a server has forgotten still counts while that server gives no other votes.
    let expiry_on = |node: &Node| {
        node.lost_states.iter().chain([&node.redis.data]).map(|data| expiry_in(node, data)).max()
    };
    let mut expiries: Vec<_> = servers.nodes.iter().filter_map(expiry_on).collect();
    expiries.sort_unstable();
    expiries[expiries.len() / 2]
}

/// Returns the expiry of the lease whose owner value ends with `tag`, in milliseconds.
pub(crate) fn stored_expiry(data: &Data, name: &str, tag: &str) -> Option<i64> {
    let (_, lock) = data.iter().find(|(key, _)| key.strip_prefix("fencelock:") == Some(name))?;
    if !lock.text.starts_with("fl1:limit:") {
        return lock.expiry.filter(|_| lock.text.ends_with(tag));
    }
    let (_, leases) = data.iter().find(|(key, _)| key.contains(":l:{") && key.ends_with(name))?;
    let (expiry, _) = leases.members.iter().find(|(_, owner)| owner.ends_with(tag))?;
    Some(lock.expiry?.min(*expiry as i64))
}

/// Counts a request of a call. Fails if the call is in a busy loop, or if it should wait locally.
pub(crate) fn on_request(world: &World, request: &[String]) {
    let owner = request.iter().find(|word| word.starts_with("fl1:"));
    let Some(Ok(id)) = owner.and_then(|owner| Some(owner.rsplit_once('#')?.1.parse())) else {
        return;
    };
    let mut call = world.call(id);
    call.requests += 1;
    let limit = (100.0 + 60.0 * (now() - call.began).as_secs_f64()) * world.plan.servers as f64;
    assert!(f64::from(call.requests) < limit, "liveness: #{id} is in a busy loop");
    let (process, names) = (call.process, call.names.clone());
    drop(call);
    if world.is_calm.get() && names.len() == 1 && !world.plan.features.contains(&Feature::Limits) {
        let is_sent = |call: &&Call| {
            (call.process, &call.names) == (process, &names)
                && (call.kind, call.returned) == (CallKind::Acquire, FOREVER)
                && call.requests > 0
                && call.timeout.is_none_or(|timeout| now() < call.began + timeout.mul_f64(0.99))
        };
        let sent = world.calls.borrow().iter().filter(is_sent).count();
        assert!(sent <= 2, "crowd: {process:?} has sent {sent} waiters for {names:?}");
    }
}
