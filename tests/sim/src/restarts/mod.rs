//! Events in which Redis loses data, one at a time, and the promises about them:
//!
//! - No second holder enters before the first was told.
//! - No rival enters while that holder works, or before its old deadline if it has no renewals.
//! - A holder that still works keeps rivals out after an outage beyond its deadline too.
//! - No promise keeps a lock that its holder has released, or that an operator has deleted.
//!
//! These checks accept no [`Excuse`](crate::Excuse), so only the storms cut a holder off.

use std::rc::Rc;
use std::time::Duration;

use fencelock::{Client, ClientOptions, Lease, LockOptions};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::executor::{Process, cancel_after, chance, now, sleep, up_to};
use crate::outages::{MAX_BACKOFF, RECONNECT_ROUND_TRIPS};
use crate::plan::Topology;
use crate::redis::Data;
use crate::sentinels::SENTINELS;
use crate::world::{World, trace};
use crate::{address, servers, workload};

mod deletions;
mod failovers;
mod long_outages;
mod lost_leases;
mod snapshots;
mod turnover;

const SECOND: Duration = Duration::from_secs(1);
/// The default of the option `ttl`. No lease expires during an event.
const TTL: Duration = Duration::from_secs(30);
/// The time by which a key outlasts the deadline of its lease, for the drift of clocks.
const DRIFT_MARGIN: Duration = Duration::from_millis(302);
/// The time after a server's return within which a client asks it, without the round trips.
const NOTICE: Duration = Duration::from_millis(500);
/// The time for which no grant counts after a primary has lost a replica.
const DOUBT: Duration = Duration::from_secs(3);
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
    /// The holder's connections stay open, but carry nothing.
    SilentRestart,
    /// While the server is away, the holder's attempts to connect hang forever.
    HangingConnect,
    /// A proxy keeps all connections open, and replies to `PING` itself.
    RestartBehindProxy,
    /// Such a proxy switches to a replica that lags, and that has all scripts.
    FailoverBehindProxy,
    /// An address moves to a replica that lags. The old primary keeps its connections as a replica.
    DemotedPrimary,
    /// The primary gets another replication id, although its run continues.
    FirstReplica,
    /// An outage outlasts the holder's deadline, and ends with a restart or a failover.
    LongOutage,
    /// An address moves to a replica that lags, which is promoted seconds later.
    EarlyAddress,
    /// A lease of an old primary is restored on a new one, where the lock has a holder.
    StaleLease,
    /// The snapshot has expired permits or readers, or earlier ones.
    SnapshotOfGroup,
    RestartInCooldown,
    /// `force_release` before or after a restart.
    ForcedRelease,
    /// The server evicts any of the keys that have an expiry.
    Eviction,
    /// The primary dies just after a grant, and Sentinel promotes a replica that lags.
    LaggingReplica,
    /// `SENTINEL FAILOVER`, during which the old primary accepts writes.
    PlannedFailover,
    DeadReplica,
    /// The replica restarts, and no failover runs.
    ReplicaRestart,
    /// A holder exits in order while its primary is dead.
    ExitInFailover,
    /// The primary can reach the client, but neither its replica nor most sentinels.
    CutOffPrimary,
    /// `DEL` or `FLUSHALL` within one run.
    Deletion,
}

impl Event {
    /// Returns the events for which the guarantees cover the clients of this history.
    fn all(world: &World) -> Vec<Event> {
        use Event::*;
        let mut events = vec![EmptyRestart, OlderSnapshot, SlowRestart, Deletion, ForcedRelease];
        events.extend([SilentRestart, HangingConnect, SnapshotOfGroup, RestartInCooldown]);
        events.extend([FirstReplica, LongOutage]);
        if world.plan.topology == Topology::Sentinel {
            events.extend([FailoverBehindProxy, DemotedPrimary]);
            events.extend([LaggingReplica, EarlyAddress, StaleLease, ExitInFailover]);
        } else {
            events.push(RestartBehindProxy);
        }
        if world.plan.has_auto_replicas {
            events.extend([PlannedFailover, DeadReplica, CutOffPrimary, ReplicaRestart]);
        }
        events.extend(world.plan.may_evict.then_some(Eviction));
        events
    }

    /// Opens the address that this event needs, and returns the settings of its clients.
    fn open_address(self, world: &Rc<World>) -> Settings {
        let url = match self {
            Event::RestartBehindProxy | Event::FailoverBehindProxy => address::open_proxy(world),
            Event::EarlyAddress | Event::StaleLease | Event::DemotedPrimary => {
                address::point_at(world.servers().primary)
            }
            _ => return (world.plan.url(), workload::client_options(world)),
        };
        (url, ClientOptions::new())
    }
}

/// Lets most events happen once to healthy servers.
pub(crate) async fn run(world: &Rc<World>) {
    for event in Event::all(world).into_iter().filter(|_| chance(0.7)) {
        trace!(world, "EVENT {event:?}");
        let settings = event.open_address(world);
        let holder = Program::connect(world, &settings).await;
        let rival = Program::connect(world, &settings).await;
        match event {
            Event::PlannedFailover => failovers::planned_failover(world, &holder, &rival).await,
            Event::DeadReplica => failovers::dead_replica(world, &holder).await,
            Event::CutOffPrimary => failovers::cut_off_primary(world, &holder).await,
            Event::ReplicaRestart => turnover::replica_restart(world, [&holder, &rival]).await,
            Event::ExitInFailover => turnover::exit_in_failover(world, &rival).await,
            Event::StaleLease => failovers::stale_lease(world, &holder).await,
            Event::FirstReplica => turnover::first_replica(world, &holder, &rival).await,
            Event::LongOutage => long_outages::run(world, &holder, &rival).await,
            Event::Deletion => deletions::deletion(world, &holder, &rival).await,
            Event::ForcedRelease => deletions::forced_release(world, &holder, &rival).await,
            Event::Eviction => deletions::eviction(world, &holder, &rival).await,
            Event::SnapshotOfGroup => snapshots::group(world, &holder, &rival).await,
            Event::RestartInCooldown => snapshots::cooldown(world, &holder, &rival).await,
            _ => lost_leases::run(world, event, &holder, &rival).await,
        }
        sleep(DOUBT + world.plan.prompt()).await;
        let left = Vec::from_iter(NAMES.into_iter().filter(|name| is_stored(world, name)));
        assert!(left.is_empty(), "leftovers: {left:?} stay locked after {event:?}");
        holder.close().await;
        rival.close().await;
    }
}

/// The URL and the options of a client.
type Settings = (String, ClientOptions);

/// A process with one client.
struct Program {
    process: Process,
    client: Client,
    settings: Settings,
}

impl Program {
    /// Connects, and sometimes uses a lock, which opens more connections and loads the scripts.
    async fn connect(world: &World, settings: &Settings) -> Self {
        let (process, settings, prompt) =
            (Process::new(1.0), settings.clone(), world.plan.prompt());
        let connect = async move {
            let client = Client::connect_with(&settings.0, settings.1.clone()).await;
            let client = client.expect("all servers are up");
            if chance(0.5) {
                drop(acquire(&client, &NAMES[5..], LockOptions::new()).await);
                sleep(prompt).await;
            }
            Program { process, client, settings }
        };
        spawn(process, connect).await
    }

    /// Starts `work` in this process. The future awaits its result.
    fn run<T: 'static, F: AsyncFnOnce(Client) -> T + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let client = self.client.clone();
        spawn(self.process, async move { work(client).await })
    }

    async fn acquire(&self, name: &'static str, options: LockOptions) -> Lease {
        self.run(async move |client| acquire(&client, &[name], options).await).await
    }

    /// Waits for a lock for up to `limit`. Returns true if it got the lock, which it then releases.
    fn enters_within(
        &self,
        limit: Duration,
        options: LockOptions,
    ) -> impl Future<Output = bool> + use<> {
        self.run(async move |client| {
            cancel_after(limit, acquire(&client, &NAMES[..1], options)).await.is_some()
        })
    }

    /// Drops a lease in this process, which releases it in the background.
    async fn drop_lease(&self, lease: Lease) {
        self.run(async |_| drop(lease)).await;
    }

    async fn close(self) {
        self.run(async |client| client.close().await).await;
    }
}

/// Connects a new client, as a process does that its supervisor starts again after each failure.
async fn connect_when_possible((url, options): &Settings) -> Client {
    loop {
        match Client::connect_with(url, options.clone().lazy(chance(0.2))).await {
            Ok(client) => return client,
            Err(_) => sleep(up_to(TRY_INTERVAL)).await,
        }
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

/// Removes all keys of a lock, also the one with its deadline.
fn remove_name(data: &mut Data, name: &str) {
    data.retain(|key, entry| {
        !key.ends_with(name) && !entry.members.iter().any(|(_, member)| member.ends_with(name))
    });
}

fn stall_replica(world: &World, time: Duration) {
    world.servers().replication.as_mut().expect("there is a replica").stalled_until = now() + time;
}

/// Returns the time after a server's return within which a holder knows the state of its lease.
fn notice(world: &World) -> Duration {
    NOTICE + world.plan.round_trip * RECONNECT_ROUND_TRIPS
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

/// Makes all sentinels name the new primary at once.
fn announce_primary(world: &World) {
    SENTINELS.for_each(|sentinel| world.servers().announce_primary(sentinel));
}

/// Stops the primary, and starts it again with `data` within a second.
async fn restart_with(world: &Rc<World>, data: Data) {
    let primary = world.servers().primary;
    servers::stop(world, primary);
    restart(world, data, up_to(SECOND), Duration::ZERO).await;
}
