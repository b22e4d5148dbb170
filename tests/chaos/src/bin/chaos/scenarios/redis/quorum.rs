//! Processes contend for a lock on independent Redis servers. Some servers are frozen, emptied or
//! cut off, but never more than a minority at once. An emptied server counts as failed until it
//! votes again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock_chaos::clock::{ms, now};
use fencelock_testkit::Network;
use fencelock_testkit::redis::RedisServer;
use tokio::task::block_in_place;

use crate::outcome::Outcome;
use crate::workers::{Recoveries, Workers};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of servers: 3 or 5
    #[arg(long, default_value_t = 3)]
    servers: usize,
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[arg(long, default_value_t = 8)]
    processes: usize,
    /// Hold the lock for up to 20 ms, and sometimes for longer, so that leases are renewed
    #[arg(long)]
    hold: bool,
}

const TTL: Duration = ms(2_000);
/// Time during which a server that lost its data doesn't vote.
const RESTART_DELAY: Duration = ms(3_000);
/// The node number of all clients in the network.
const CLIENTS_NODE: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Freeze,
    Kill,
    Partition,
}

const FAULTS: [Fault; 3] = [Fault::Freeze, Fault::Kill, Fault::Partition];

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let network = Arc::new(Network::new());
    let mut hosts = Vec::new();
    let mut servers = Vec::new();
    for number in 0..options.servers {
        let server = block_in_place(RedisServer::start);
        hosts.push(network.route(CLIENTS_NODE, number, server.port()));
        servers.push((number, server));
    }
    let url = format!(
        "redis-quorum://{}/?fl.longest_ttl_ms={}",
        hosts.join(","),
        RESTART_DELAY.as_millis()
    );
    let workers = if options.hold {
        Workers::start(&url, "contended", TTL, options.processes).await?
    } else {
        Workers::start_busy(&url, "contended", TTL, options.processes).await?
    };
    let workers = Arc::new(workers);
    // Each task has its own servers and disturbs only one of them at a time. All tasks together
    // disturb a minority.
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let minority = options.servers / 2;
    let mut tasks = Vec::new();
    for first in 0..minority {
        let belongs_to_task = |(number, _): &(usize, RedisServer)| number % minority == first;
        let (own, others) = servers.into_iter().partition(belongs_to_task);
        servers = others;
        tasks.push(tokio::spawn(inject_faults(own, network.clone(), workers.clone(), end)));
    }
    let mut outcome = Outcome::default();
    let mut recoveries = Recoveries::default();
    let mut faults = Vec::new();
    for task in tasks {
        for (fault, injected, next_grant) in task.await?? {
            recoveries.push(injected, injected, next_grant);
            faults.push(fault);
        }
    }
    for kind in FAULTS {
        outcome.report(format!("{kind:?}"), faults.iter().filter(|fault| **fault == kind).count());
    }
    recoveries.check(TTL + ms(1_000), &mut outcome);
    let Some(workers) = Arc::into_inner(workers) else { unreachable!("the tasks have ended") };
    let fault = format!("{} separate Redis servers: a minority fails", options.servers);
    workers.finish(&fault, faults.len() as u32, &mut outcome).await?;
    Ok(outcome)
}

/// Injects one fault after the other. Returns each with its instant, and that of the next grant.
async fn inject_faults(
    mut servers: Vec<(usize, RedisServer)>,
    network: Arc<Network>,
    workers: Arc<Workers>,
    end: Instant,
) -> Result<Vec<(Fault, u64, u64)>> {
    let mut log = Vec::new();
    while Instant::now() < end {
        let (number, server) = {
            let which = fastrand::usize(..servers.len());
            &mut servers[which]
        };
        let fault = FAULTS[fastrand::usize(..FAULTS.len())];
        let time = ms(fastrand::u64(100..2_500));
        let injected = now();
        match fault {
            Fault::Freeze => block_in_place(|| server.freeze()),
            Fault::Kill => server.kill(),
            Fault::Partition => network.cut(CLIENTS_NODE, *number),
        }
        log.push((fault, injected, workers.wait_for_grants(injected, 3).await?));
        tokio::time::sleep(time).await;
        match fault {
            Fault::Freeze => server.thaw(),
            Fault::Partition => network.restore(CLIENTS_NODE, *number),
            Fault::Kill => {
                block_in_place(|| server.restart());
                tokio::time::sleep(RESTART_DELAY + ms(500)).await;
            }
        }
        tokio::time::sleep(ms(fastrand::u64(100..500))).await;
    }
    Ok(log)
}
