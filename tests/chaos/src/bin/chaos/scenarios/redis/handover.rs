//! Many waiters in several processes contend for a fair lock. This checks order, cost and speed.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::Result;
use fencelock::{Client, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_chaos::records::{handover_times, misordered_tokens, overlaps};
use fencelock_chaos::samples::Samples;
use fencelock_chaos::waiter_pool::WaiterPool;
use fencelock_testkit::redis::{RedisServer, SCRIPT_COMMANDS, calls};
use redis::aio::MultiplexedConnection;

use super::monitor::{Command, Monitor};
use crate::outcome::Outcome;
use crate::scenarios::wait_for_queue_length;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 32)]
    processes: u32,
    /// Milliseconds during which all waiters contend
    #[arg(long, default_value_t = 4000)]
    contention_ms: u64,
}

const NAME: &str = "handover";
/// The waiters in each process. A client would keep any further ones from the server.
const TASKS: u32 = 2;

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = RedisServer::start();
    let mut connection = server.connection().await?;
    let mut pool = WaiterPool::start(&server.url(), NAME, options.processes, TASKS).await?;
    let mut outcome = Outcome::default();
    let waiters = options.processes * TASKS;
    outcome.report("waiters", format!("{waiters} in {} processes", options.processes));

    check_queue_order(&server, &mut pool, &options, &mut outcome).await?;
    check_contention(&mut pool, &options, &mut connection, &mut outcome).await?;
    check_order_at_server(&server, &mut pool, &mut connection, &mut outcome).await?;
    Ok(outcome)
}

/// Queues waiters behind a holder, and checks that they are served in the order of the queue.
async fn check_queue_order(
    server: &RedisServer,
    pool: &mut WaiterPool,
    options: &Options,
    outcome: &mut Outcome,
) -> Result<()> {
    let client = Client::connect(&server.url()).await?;
    let lock = client.lock_with(NAME, LockOptions::new().ttl(Duration::from_secs(30)))?;
    for _ in 0..3 {
        let lease = lock.acquire().await?;
        // Each waiter takes one lease. The next process starts its waiters when those of the
        // process before it are in the queue.
        for process in 0..options.processes as usize {
            pool.start_tasks(process, Duration::ZERO).await?;
            let waiting = (process + 1) * TASKS as usize;
            wait_for_queue_length(&client, NAME, waiting).await?;
        }
        let queue: Vec<String> =
            client.inspect(NAME).await?.queue.into_iter().map(|waiter| waiter.owner).collect();
        lease.release().await?;
        let mut records = pool.join().await?;
        records.sort_by_key(|r| r.acquired);
        let served: Vec<String> = records.into_iter().map(|r| r.owner).collect();
        outcome.check(queue == served, || format!("queue {queue:?}\nserved {served:?}"));
    }
    Ok(())
}

/// Lets all waiters contend, and checks their leases and the number of requests.
async fn check_contention(
    pool: &mut WaiterPool,
    options: &Options,
    connection: &mut MultiplexedConnection,
    outcome: &mut Outcome,
) -> Result<()> {
    let before = calls(connection, SCRIPT_COMMANDS).await?;
    let mut records = pool.contend_for(ms(options.contention_ms)).await?;
    let requests = calls(connection, SCRIPT_COMMANDS).await? - before;
    let calls_per_lease = requests as f64 / records.len() as f64;
    let times = handover_times(&mut records);
    outcome.report("leases, of which handed over", format!("{}, {}", records.len(), times.len()));
    outcome.report("script calls per lease", format!("{calls_per_lease:.2}"));
    outcome.report(
        "release called → next acquire returned, p50 / p90 / p99",
        format!(
            "{:.0} / {:.0} / {:.0} µs",
            times.median(),
            times.quantile(0.9),
            times.quantile(0.99)
        ),
    );
    let waits: Samples = records.iter().map(|r| (r.acquired - r.requested) as f64 / 1e6).collect();
    outcome.report("wait for one lease", waits.summary("ms"));
    // A lease needs an enqueue, a claim and a release. The rest is for polls.
    outcome.check(calls_per_lease <= 3.5, || {
        format!("{calls_per_lease:.2} commands per handover, more than 3.5")
    });
    outcome.violations.extend(overlaps(&mut records));
    outcome.violations.extend(misordered_tokens(&mut records));
    Ok(())
}

/// Lets all waiters contend under MONITOR, which shows the order of the queue and of the grants.
async fn check_order_at_server(
    server: &RedisServer,
    pool: &mut WaiterPool,
    connection: &mut MultiplexedConnection,
    outcome: &mut Outcome,
) -> Result<()> {
    let monitor = Monitor::start(server.port())?;
    let records = pool.contend_for(ms(700)).await?;
    let commands = monitor.flush(connection).await?;
    let (queued, granted) = queued_and_granted(&commands);
    outcome.report("under MONITOR: queued and granted", queued.len());
    outcome.check(queued.len() > 100, || "too few waiters were queued to check their order".into());
    outcome.check(queued == granted, || {
        let at = queued.iter().zip(&granted).take_while(|(a, b)| a == b).count();
        format!("the order of service differs from the queue at {at} of {}", queued.len())
    });
    // The records of the holders must match the commands of the server.
    let tokens: HashMap<&str, u64> = records.iter().map(|r| (&*r.owner, r.token)).collect();
    let reported: Vec<u64> = granted.iter().filter_map(|o| tokens.get(&**o).copied()).collect();
    outcome.check(reported.is_sorted() && reported.len() == granted.len(), || {
        format!("{} grants, but the holders reported {}", granted.len(), reported.len())
    });
    Ok(())
}

/// Returns the owner ids that entered the queue, and those of them that got the lock.
fn queued_and_granted(commands: &[Command]) -> (Vec<String>, Vec<String>) {
    let owner = |value: &str| value.split(':').nth(1).unwrap_or_default().to_owned();
    let (mut queued, mut granted) = (Vec::new(), Vec::new());
    for command in commands.iter().filter(|c| c.in_script) {
        let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
        match words[..] {
            // Heartbeat members have no colon.
            ["ZADD", key, .., member] if key.contains("~fl1:q:") && member.contains(':') => {
                queued.push(owner(member));
            }
            ["SET", key, value, ..] if key == format!("fencelock:{NAME}") => {
                granted.push(owner(value));
            }
            _ => {}
        }
    }
    // An owner that found the lock free was never in the queue.
    granted.retain(|owner| queued.contains(owner));
    (queued, granted)
}
