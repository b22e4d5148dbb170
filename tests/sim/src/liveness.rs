//! The promises of progress. The checks read the calls of a calm phase, or of one with outages.

use std::time::Duration;

use crate::executor::{Process, Time};
use crate::outages::{RETRY_LIMIT, SLOW_GRANT};
use crate::plan::Topology;
use crate::turns;
use crate::workload::{Call, CallKind, FOREVER, Outcome};
use crate::world::World;

/// The time for which a crashed holder may block others after its ttl (G4).
const AFTER_TTL: Duration = Duration::from_secs(1);
/// The time for which dead waiters may block others (G4).
const DEAD_WAITERS: Duration = Duration::from_secs(13);
/// The time for which a try waits for a silent server of a quorum, if that server can decide.
const SILENT_SERVER: Duration = Duration::from_millis(500);
/// The longest delay between two attempts of a quorum's waiter.
const MAX_BACKOFF: Duration = Duration::from_millis(510);
/// The time after which a client repeats a request, such as a vote whose server has failed.
const LOST_REQUEST: Duration = Duration::from_secs(2);
/// The time for which a lock may stay free after an outage: a lost request, a poll and a claim.
const AFTER_OUTAGE: Duration = Duration::from_secs(5);

/// A fault that fencelock must absorb in a calm phase, and its time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mishap {
    None,
    ClientCrashed(Process, Time),
    /// One server of the quorum, or one sentinel, is dead or frozen for the rest of the phase.
    ServerFailed(Time),
}

pub(crate) fn check(world: &World, calls: &[Call], mishap: Mishap) {
    let phase = Phase { world, calls, mishap, prompt: world.plan.prompt() };
    for call in calls.iter().filter(|call| !phase.has_crashed(call)) {
        if matches!(call.outcome, Outcome::Granted | Outcome::Released) {
            phase.check_full_ttl(call);
            phase.check_duration(call);
            phase.check_cooldown(call);
        }
        match (call.kind, call.outcome, &*call.names) {
            (CallKind::Try, Outcome::Busy, _) => phase.check_busy(call),
            (CallKind::Acquire, _, [name]) => {
                phase.check_handover(call, name);
                phase.check_order(call, name);
            }
            _ => {}
        }
    }
}

/// Checks that each lock was in use again soon after each outage.
pub(crate) fn check_outages(world: &World, calls: &[Call]) {
    let phase = Phase { world, calls, mishap: Mishap::None, prompt: world.plan.prompt() };
    for call in calls {
        if let (CallKind::Acquire, [name]) = (call.kind, &*call.names) {
            phase.check_handover(call, name);
        }
    }
}

struct Phase<'a> {
    world: &'a World,
    calls: &'a [Call],
    mishap: Mishap,
    prompt: Duration,
}

impl Phase<'_> {
    /// A lease begins with its full ttl, also after a wait.
    fn check_full_ttl(&self, call: &Call) {
        // The first of several names may be due for a renewal.
        let due = call.ttl.mul_f64(if call.names.len() == 1 { 0.98 } else { 0.65 });
        let due = call.max_hold.map_or(due, |max_hold| due.min(max_hold));
        let Call { id, ttl, granted_for, .. } = *call;
        // A try's deadline counts from its start (G2), even if a split vote took several rounds.
        let rounds = (call.returned - call.began) * (call.kind == CallKind::Try).into();
        let inherited = turns::MAX_TIME.min(ttl / 10) * (!call.is_fair).into();
        assert!(
            granted_for + inherited + rounds + self.prompt >= due,
            "short lease: #{id} began with {granted_for:?} of {ttl:?}"
        );
    }

    /// No lease ends before its time. A lease without the watchdog gets its whole ttl.
    fn check_duration(&self, call: &Call) {
        let ttl = (!call.has_watchdog).then_some(self.world.plan.ttl);
        let due = ttl.into_iter().chain(call.max_hold).min().map(|due| due.mul_f64(0.98));
        // A try is one request, and the deadline counts from before that request (G2).
        let start = if call.kind == CallKind::Try { call.began } else { call.returned };
        let lasted = call.ended - start;
        assert!(
            !call.was_lost || due.is_some_and(|due| lasted + self.prompt >= due),
            "liveness: #{} lost its lease after {lasted:?}",
            call.id
        );
    }

    /// After a release, the lock stays unavailable for the rest of `min_hold`.
    fn check_cooldown(&self, call: &Call) {
        let end = call.returned + call.min_hold.mul_f64(0.98);
        for other in self.rivals(call).filter(|other| !other.tokens.is_empty()) {
            let is_in_cooldown =
                call.returned < other.returned && other.returned + Duration::from_millis(2) < end;
            assert!(
                call.outcome != Outcome::Released || call.limit > 1 || !is_in_cooldown,
                "min_hold: #{} got the lock during the min_hold of #{}",
                other.id,
                call.id
            );
        }
    }

    /// A try only fails if another call holds or awaits the lock. So of several tries, one wins.
    fn check_busy(&self, call: &Call) {
        if self.has_server_failed_between(call.began, call.returned + self.prompt) {
            return;
        }
        // In a quorum, a try can also give way to one that a later try then beats. That takes a
        // moment, or longer while a server is away.
        let decided = call.returned + self.prompt * self.is_quorum().into();
        let is_away = matches!(self.mishap, Mishap::ServerFailed(time) if time < call.returned);
        let is_cause = |other: &Call| {
            let (_, end) = self.occupation(other);
            let is_plain_loser = other.outcome == Outcome::Busy && other.names.len() == 1;
            !is_plain_loser
                && (is_away || other.began <= decided)
                && call.began <= end + self.prompt
        };
        assert!(self.rivals(call).any(is_cause), "liveness: #{} found a free lock busy", call.id);
    }

    /// A lock doesn't stay free while a caller waits for it.
    fn check_handover(&self, call: &Call, name: &str) {
        let mut occupations: Vec<_> =
            self.rivals(call).map(|other| self.occupation(other)).collect();
        occupations.push((call.returned, call.returned));
        if let (Mishap::ServerFailed(time), Topology::Quorum) =
            (self.mishap, self.world.plan.topology)
        {
            occupations.push((time, time + LOST_REQUEST));
        }
        occupations.extend(self.world.grace_periods.borrow().iter());
        let outages = self.world.outages.borrow();
        for outage in outages.iter().filter(|outage| outage.is_total()) {
            // A lost lease stays on the servers until it expires.
            let plan = &self.world.plan;
            let expiry = plan.longest_ttl() * outage.may_end_lease(plan.ttl).into();
            // A release that arrives late starts its cooldown late.
            let is_hit = |other: &&Call| {
                other.returned < outage.end && outage.start < other.ended + self.prompt
            };
            let cooldown = self.rivals(call).filter(is_hit).map(|other| other.min_hold).max();
            let blocked = expiry.max(cooldown.unwrap_or_default());
            occupations.push((outage.start, outage.end + blocked + AFTER_OUTAGE));
            // A cancelled call may have got its grant just before the outage. If the outage outlasts
            // the retries of its withdrawal, that lease stays for its ttl (G7).
            let is_left = |other: &&Call| {
                other.outcome == Outcome::Abandoned
                    && (other.began..other.ended + self.prompt).contains(&outage.start)
                    && !outage.ends_well_before(other.ended + RETRY_LIMIT)
            };
            let left = self.rivals(call).filter(is_left);
            occupations.extend(left.map(|other| (outage.start, outage.start + other.ttl)));
            // With `replicas`, acquires and releases have their own connections, and each can stay
            // silent for longer than the other.
            if plan.waits_for_replica || plan.has_auto_replicas {
                let late = self.rivals(call).filter(|other| outage.may_be_silent_at(other.ended));
                occupations.extend(
                    late.map(|other| (other.ended, other.ended + LOST_REQUEST + other.min_hold)),
                );
                if outage.may_be_silent_at(call.began) {
                    occupations.push((call.began, call.began + LOST_REQUEST));
                }
            }
        }
        occupations.sort_unstable();
        // The waiters of a quorum back off at random, and can split the vote several times in a row.
        let limit = if self.is_quorum() { MAX_BACKOFF + self.prompt * 4 } else { self.prompt };
        let mut free_since = call.began;
        for (start, end) in occupations.into_iter().filter(|(start, _)| *start <= call.returned) {
            let is_slow = outages.iter().any(|outage| outage.is_slow_between(free_since, start));
            assert!(
                start <= free_since + if is_slow { SLOW_GRANT } else { limit },
                "liveness: {name:?} was free from {free_since:?} to {start:?} while #{} waited",
                call.id
            );
            free_since = free_since.max(end);
        }
    }

    /// No later caller overtakes a waiter (G5).
    fn check_order(&self, call: &Call, name: &str) {
        // A caller doesn't join the queue during its client's grace period. An idle client can begin
        // that period late, if its connection has ended once before the restart.
        let is_put_off =
            |(start, end): &(Time, Time)| *start <= call.returned && call.began <= *end;
        if self.world.grace_periods.borrow().iter().any(is_put_off) {
            return;
        }
        // Other clients can pass a local waiter. Its own client can in its last second, or if both
        // calls may share the lock.
        let may_be_local = self.may_wait_locally(call);
        let last_second = call.timeout.map_or(FOREVER, |timeout| {
            (call.began + timeout).saturating_sub(Duration::from_millis(1_020))
        });
        let may_pass = |other: &Call| {
            let may_share = call.limit.min(other.limit) > 1;
            // A turn passes the waiters that the servers have.
            let is_successor = !other.is_fair && self.may_follow_in_turn(other);
            // A quorum has no order between clients.
            self.is_quorum() && other.process != call.process
                || is_successor && (call.is_fair || other.process != call.process)
                || may_be_local
                    && (other.process != call.process || other.returned >= last_second || may_share)
        };
        for other in self.rivals(call).filter(|other| !other.tokens.is_empty() && !may_pass(other))
        {
            assert!(
                other.began <= call.began + self.prompt
                    || call.returned <= other.returned + self.prompt,
                "order: #{} overtook #{} on {name:?}",
                other.id,
                call.id
            );
        }
    }

    /// Returns true if earlier calls of the same client may have kept a call from the servers.
    fn may_wait_locally(&self, call: &Call) -> bool {
        let is_ahead = |other: &&Call| {
            other.process == call.process
                && other.id < call.id
                && other.kind != CallKind::Try
                && call.began <= other.returned + self.prompt
        };
        let is_unfair_user = |other: &Call| {
            other.process == call.process
                && !other.is_fair
                && other.began <= call.returned
                && call.began <= other.ended
        };
        self.rivals(call).filter(is_ahead).count() >= 2 || self.rivals(call).any(is_unfair_user)
    }

    /// Returns true if an unfair call of the same client had the lock just before this call.
    fn may_follow_in_turn(&self, call: &Call) -> bool {
        self.rivals(call).any(|other| {
            let (start, end) = self.occupation(other);
            other.tag == call.tag && start <= call.returned && call.began <= end + turns::MAX_TIME
        })
    }

    /// Returns the time in which a call may keep others from its locks.
    fn occupation(&self, call: &Call) -> (Time, Time) {
        // A transaction, and a wait for several names, hold leases that the program doesn't see.
        let is_opaque = call.kind == CallKind::Transaction || call.names.len() > 1;
        // So does a try that waits for a silent server.
        let is_slow_try =
            call.kind == CallKind::Try && matches!(self.mishap, Mishap::ServerFailed(_));
        let start = if is_opaque || is_slow_try { call.began } else { call.returned };
        let end = call.ended.max(call.returned + call.min_hold.mul_f64(1.01));
        match self.mishap {
            Mishap::ClientCrashed(process, crash)
                if process == call.process && crash <= call.ended + self.prompt =>
            {
                let expiry = crash + call.longest_ttl.mul_f64(1.01) + AFTER_TTL;
                let was_waiting = call.tokens.is_empty();
                (
                    start.min(crash),
                    if was_waiting { expiry.max(crash + DEAD_WAITERS) } else { expiry },
                )
            }
            Mishap::ServerFailed(_) if call.kind == CallKind::Try && call.tokens.is_empty() => {
                (call.began, call.ended.max(call.began + SILENT_SERVER * call.names.len() as u32))
            }
            _ if call.tokens.is_empty() && call.kind != CallKind::Transaction => {
                (start, call.ended)
            }
            _ => (start, end),
        }
    }

    fn has_server_failed_between(&self, start: Time, end: Time) -> bool {
        matches!(self.mishap, Mishap::ServerFailed(time) if (start..end).contains(&time))
    }

    fn is_quorum(&self) -> bool {
        self.world.plan.topology == Topology::Quorum
    }

    fn has_crashed(&self, call: &Call) -> bool {
        let Mishap::ClientCrashed(process, crash) = self.mishap else { return false };
        process == call.process && crash <= call.ended
    }

    /// Returns the other calls that have a name in common with `call`.
    fn rivals<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = &'a Call> {
        let shares_name = |other: &Call| other.names.iter().any(|name| call.names.contains(name));
        self.calls.iter().filter(move |other| other.id != call.id && shares_name(other))
    }
}
