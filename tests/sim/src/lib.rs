#![doc = include_str!("../README.md")]

use std::hash::Hasher;
use std::panic::catch_unwind;
use std::rc::Rc;
use std::time::Duration;

use self::plan::Plan;
pub use self::plan::Topology;
use self::redis::Redis;
pub use self::world::Mode;
use self::world::{World, trace};

mod cohorts;
mod database;
mod executor;
mod faults;
mod history;
mod host;
mod liveness;
mod network;
mod outages;
mod plan;
pub mod redis;
mod safety;
mod scenarios;
mod servers;
mod travel;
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
    let result = catch_unwind(|| {
        fencelock::host::install(&host::Simulator);
        fencelock::engine::cache_process_id();
        executor::start(seed);
        let plan = Plan::random(seed);
        network::reset(plan.round_trip / 2);
        let world = Rc::new(World::new(plan, mode));
        trace!(world, "{:?}", world.plan);
        executor::run(history::run(world.clone()), || safety::check_leases(&world));
        let grants = world.calls.borrow().iter().filter(|call| !call.tokens.is_empty()).count();
        Report {
            outages: world.outages.borrow().len() as u64,
            grants: grants as u64,
            commits: world.database.commits.get(),
            requests: world.servers().request_count,
            fingerprint: world.fingerprint.borrow().finish(),
            recording: world.recording.take(),
        }
    })
    .map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        format!("SEED={seed} ({:?}) at {:?}: {text}", Topology::of(seed), executor::now())
    });
    network::reset(Duration::ZERO);
    executor::clear();
    result
}
