//! The promises that hold under all faults. The checks run after each poll of any task.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use fencelock::Lease;

use crate::executor::{Time, now};
use crate::plan::Topology;
use crate::redis::Data;
use crate::servers::Node;
use crate::workload::{Call, Outcome};
use crate::world::{World, trace};

/// The error of converting between clocks.
const ROUNDING: Duration = Duration::from_micros(5);

#[derive(Default)]
pub(crate) struct Safety {
    watched: Vec<Watched>,
    open_amnesties: usize,
    last_amnesty: Option<Time>,
    pub(crate) has_lost_data: bool,
    /// True if a server's clock has been stepped, or drifts away from those of the other servers.
    pub(crate) has_wrong_clock: bool,
    /// The servers that have lost all their data in the current storm.
    pub(crate) blank_servers: BTreeSet<usize>,
}

/// A lease that a program still has.
struct Watched {
    call: usize,
    has_ended: bool,
    /// The number of requests at the last comparison with the servers.
    compared_at: u64,
}

/// A time in which a documented cause can end a lease early: lost data, a clock that jumps forward,
/// or `force_release`. It exempts each call that begins before its end from exclusion.
///
/// Transactions get no amnesty; see `database.rs`.
pub(crate) struct Amnesty<'a>(&'a World);

impl<'a> Amnesty<'a> {
    pub(crate) fn begin(world: &'a World) -> Self {
        world.safety.borrow_mut().open_amnesties += 1;
        Amnesty(world)
    }
}

impl Drop for Amnesty<'_> {
    fn drop(&mut self) {
        trace!(self.0, "calls that began until now have an amnesty");
        let mut safety = self.0.safety.borrow_mut();
        safety.open_amnesties -= 1;
        safety.last_amnesty = Some(now());
    }
}

impl Safety {
    /// Returns true if the documented exception to rising tokens applies.
    pub(crate) fn may_tokens_fall(&self) -> bool {
        self.has_lost_data && self.has_wrong_clock
    }

    fn has_amnesty(&self, call: &Call) -> bool {
        self.open_amnesties > 0 || self.last_amnesty >= Some(call.began)
    }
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
    let (calls, mut safety) = (world.calls.borrow(), world.safety.borrow_mut());
    safety.watched.push(Watched { call: id, has_ended: false, compared_at: 0 });
    let new = &calls[id];
    let is_binding = |call: &Call| !remaining(call).is_zero() && !safety.has_amnesty(call);
    for (name, token) in new.names.iter().zip(&new.tokens) {
        let holders = calls.iter().filter(|call| call.names.contains(name) && is_binding(call));
        let (ids, limits): (Vec<_>, Vec<_>) = holders.map(|call| (call.id, call.limit)).unzip();
        let fits = limits.iter().all(|limit| ids.len() <= *limit as usize);
        assert!(fits, "exclusion: calls {ids:?} hold {name:?}, with the limits {limits:?}");
        for old in calls.iter().filter(|call| call.id != id && !safety.may_tokens_fall()) {
            let Some((_, old_token)) = old.names.iter().zip(&old.tokens).find(|(n, _)| *n == name)
            else {
                continue;
            };
            // Leases that share a lock can return in another order than the server granted them.
            let is_earlier = old.returned < new.began
                || is_binding(new)
                    && !safety.has_amnesty(old)
                    && old.limit.min(new.limit) == 1
                    && old.deadline > old.returned;
            assert!(
                !is_earlier || old_token < token,
                "tokens: #{id} got {token} for {name:?}, after #{} had {old_token}",
                old.id
            );
        }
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
        if !world.safety.borrow().has_amnesty(&call) {
            for name in &call.names {
                let expiry = expiry_on_servers(world, name, id);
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

fn remaining(call: &Call) -> Duration {
    call.lease.upgrade().map_or(Duration::ZERO, |lease| call.process.enter(|| lease.remaining()))
}

/// Returns the time until which the primary, or a majority of the quorum, keeps a lease.
fn expiry_on_servers(world: &World, name: &str, id: usize) -> Time {
    let servers = world.servers();
    let tag = format!("#{id}");
    let expiry_in = |node: &Node, data: &Data| {
        // A key lasts through its last millisecond, and a shared lease doesn't.
        stored_expiry(data, name, &tag).map_or(Time::ZERO, |millis| node.time_of(millis * 1000))
    };
    if world.plan.topology != Topology::Quorum {
        let primary = &servers.nodes[servers.primary];
        return expiry_in(primary, &primary.redis.data);
    }
    // A vote that a server has forgotten still counts, because that server must not vote again
    // before the vote would have expired. If it does, the check of exclusion fails.
    let expiry_on = |node: &Node| {
        node.lost_states.iter().chain([&node.redis.data]).map(|data| expiry_in(node, data)).max()
    };
    let mut expiries: Vec<_> = servers.nodes.iter().filter_map(expiry_on).collect();
    expiries.sort_unstable();
    expiries[expiries.len() / 2]
}

/// Returns the expiry of the lease whose owner value ends with `tag`, in milliseconds.
fn stored_expiry(data: &Data, name: &str, tag: &str) -> Option<i64> {
    let (_, lock) = data.iter().find(|(key, _)| key.strip_prefix("fencelock:") == Some(name))?;
    if !lock.text.starts_with("fl1:limit:") {
        return lock.expiry.filter(|_| lock.text.ends_with(tag));
    }
    let (_, leases) = data.iter().find(|(key, _)| key.contains(":l:{") && key.ends_with(name))?;
    let (expiry, _) = leases.members.iter().find(|(_, owner)| owner.ends_with(tag))?;
    Some(lock.expiry?.min(*expiry as i64))
}
