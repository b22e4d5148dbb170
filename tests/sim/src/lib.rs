//! Runs fencelock's client and Lua scripts on virtual time. `tests/README.md` has the commands.
//!
//! The simulator is a `Host`: it gives fencelock its clock, tasks, randomness and sockets. Apart
//! from that, it only uses the public API.
//!
//! # One history
//!
//! The seed picks the servers, a ttl, the delays, the speeds of the clocks, and a subset of the
//! features and faults. A URL may list only some sentinels, which announce addresses that may be
//! unreachable, and remember dead members. One sentinel may be slow or stale, and all may reject some
//! commands. Two to four programs then make random calls in these phases:
//!
//! 1. A storm of faults:
//!    - links: cuts, resets, late requests, late and lost replies, lost pushes, connects that hang
//!    - hints at a loss, in two of five histories and in all phases: lost, repeated and invented ones
//!    - clients: pauses, crashes, late starts, clocks that drift
//!    - servers: freezes, failovers, restarts with all, old or no data, hosts that die in silence,
//!      `FLUSHALL`, full memory, evictions, missing permissions, clocks that drift or jump
//!    - Sentinel: a slow sentinel, a replica that restarts
//! 2. Up to 40 idle days, in which clocks may be set back and a quorum may restart.
//! 3. A calm, in which one client or one spare server may fail. The first three phases may repeat.
//! 4. Outages that lose no data, one at a time.
//! 5. Scenarios and travelling leases. Seeds with crowds that take turns test those turns instead.
//! 6. Events that lose data, one at a time, except in a quorum: restarts, also behind a proxy,
//!    failovers, also with a proxy that switches or an old primary that stays connected, outages
//!    beyond the ttl, addresses that move, deletions and evictions. Clients start and stop meanwhile.
//!
//! # The checks
//!
//! | Module | Checks |
//! |---|---|
//! | `safety` | deadlines against the servers' expiries, limits of holders, rising tokens, grants on the replica, true outcomes of releases |
//! | `database` | no unit is sold twice, and `transaction` reports the true result |
//! | `liveness` | in a calm: no failure, a full ttl, prompt handovers in order |
//! | `outages` | a short outage or a slow server loses no lease, and fails no call |
//! | `scenarios` | short timeouts, dead and slow waiters, a majority that forgets a lease |
//! | `restarts` | no second holder enters before the first was told and has stopped, also with permits and cooldowns; a dead or restarted replica, a primary that is cut off, an exit during a failover, and deleted locks |
//! | `travel` | at most one resume succeeds |
//! | `turns` | the limits of a turn, the wait of a lone caller, no hidden and no false loss |
//! | `history` | no call hangs, no lock is left, and an idle client sends nothing |
//!
//! The checks make the same exceptions as the guarantees. Lost data, a clock that jumps forward or a
//! `force_release` may end a lease early, but a second holder also needs an [`Excuse`], and a report
//! counts each use of one. Lost data is no excuse for a quorum while one server has data, and
//! transactions never get an excuse.
//!
//! An outage's length includes twelve round trips for a new connection. A call must succeed if the
//! outage ends 1 s before its timeout, or 3 s if a connection stays silent. With Sentinel and a ttl
//! below a second, a cut lasts until TCP has recovered. A release may report an unknown outcome if
//! the outage was long enough to end the next holder's lease.
//!
//! After a restart or a failover, an acquire may also wait for the grace period of 1.5 s,
//! and later callers may pass it meanwhile.

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

pub use self::losses::Excuse;
use self::plan::Plan;
pub use self::plan::Topology;
use self::redis::Redis;
pub use self::world::Mode;
use self::world::{World, trace};

mod address;
mod database;
mod executor;
mod faults;
mod history;
mod host;
mod liveness;
mod losses;
mod network;
mod outages;
mod plan;
pub mod redis;
mod restarts;
mod safety;
mod scenarios;
mod sentinels;
mod servers;
#[cfg(test)]
mod tests;
mod tracking;
mod travel;
mod turns;
mod workload;
mod world;

/// The result of a history that has kept all promises.
pub struct Report {
    /// The number of outages that the leases and calls had to survive.
    pub outages: u64,
    /// The number of leases that the programs got, outside transactions.
    pub grants: u64,
    /// The number of committed transactions.
    pub commits: u64,
    /// The number of requests that the servers ran.
    pub requests: u64,
    /// The number of second holders that each excuse has allowed.
    pub excuses: BTreeMap<Excuse, u64>,
    /// A hash of the time and the reply of each request.
    pub fingerprint: u64,
    /// In [`Mode::Record`], each request with the state of its server before the request.
    pub recording: Vec<(Redis, Vec<String>)>,
}

/// Runs the history of `seed` on this thread.
///
/// # Errors
///
/// Returns the message of a broken promise, or of a panic in fencelock.
pub fn simulate(seed: u64, mode: Mode) -> Result<Report, String> {
    run_in_world(seed, mode, |_| (), history::run)
}

/// Runs `story` with the plan of `seed`, after `adjust` has changed that plan.
fn run_in_world<F: Future<Output = ()> + 'static>(
    seed: u64,
    mode: Mode,
    adjust: impl FnOnce(&mut Plan),
    story: impl FnOnce(Rc<World>) -> F,
) -> Result<Report, String> {
    let result = catch_unwind(AssertUnwindSafe(|| {
        fencelock::host::install(&host::Simulator);
        fencelock::engine::cache_process_id();
        executor::start(seed);
        let mut plan = Plan::random(seed);
        adjust(&mut plan);
        network::reset(plan.round_trip / 2);
        let world = Rc::new(World::new(plan, mode));
        trace!(world, "{:?}", world.plan);
        executor::run(story(world.clone()), || safety::check_leases(&world));
        let grants = world.calls.borrow().iter().filter(|call| !call.tokens.is_empty()).count();
        Report {
            outages: world.outages.borrow().len() as u64,
            grants: grants as u64,
            commits: world.database.commits.get(),
            requests: world.servers().request_count,
            excuses: world.losses.take().uses,
            fingerprint: world.fingerprint.borrow().finish(),
            recording: world.recording.take(),
        }
    }))
    .map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        format!("SEED={seed} ({:?}) at {:?}: {text}", Topology::of(seed), executor::now())
    });
    network::reset(Duration::ZERO);
    executor::clear();
    result
}
