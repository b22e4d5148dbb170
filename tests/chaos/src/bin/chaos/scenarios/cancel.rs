//! Acquires are cancelled at random moments, many with a request in flight. They must leave nothing
//! on the server, although their client stays connected.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use fencelock::{Client, Lock, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::RedisServer;

use super::leftovers;
use super::redis::monitor::Monitor;
use crate::deployment::{Backend, Deployment};
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    backend: Backend,
    /// Number of acquires to cancel
    #[arg(long, default_value_t = 300)]
    cancels: u32,
}

/// The delay in each direction, which makes many cancellations hit a request in flight.
const NETWORK_DELAY: Duration = ms(3);

pub(crate) async fn run(Options { backend, cancels }: Options) -> Result<Outcome> {
    let deployment = Deployment::start(backend);
    let (scheme, port, ttl) = match &deployment {
        Deployment::Redis(server) => ("redis", server.port(), ms(1_000)),
        Deployment::Zookeeper(ensemble) => ("zookeeper", ensemble.members[0].port(), ms(10_000)),
        Deployment::Mongodb(_) => bail!("this scenario has no check for leftovers in MongoDB"),
    };
    let direct_url = format!("{scheme}://127.0.0.1:{port}/");
    let proxy = Proxy::to(port);
    proxy.delay(NETWORK_DELAY);
    let holder = Client::connect(&direct_url).await?;
    let client = Client::connect(&format!("{scheme}://{}/", proxy.host())).await?;
    let names: Vec<_> = (0..10).map(|i| format!("name-{i}")).collect();
    let lock = |client: &Client, name: &str| client.lock_with(name, LockOptions::new().ttl(ttl));

    // Half of the names stay free.
    let busy_locks = names[..5].iter().map(|name| lock(&holder, name)).collect::<Result<_, _>>()?;
    let holder_task = tokio::spawn(hold_in_turn(busy_locks));
    let (mut cancelled, mut granted) = (0, 0);
    while cancelled < cancels {
        // The delays follow the server's current speed, so that some acquires are granted in time.
        let start = Instant::now();
        lock(&client, "never-cancelled")?.acquire().await?.release().await?;
        let max_cancel_delay = start.elapsed() * 2;
        let mut tasks = Vec::new();
        for _ in 0..10 {
            let lock = lock(&client, &names[fastrand::usize(..names.len())])?;
            let delay = max_cancel_delay.mul_f64(fastrand::f64());
            tasks.push(tokio::spawn(async move {
                // In Rust, dropping the future cancels it.
                let acquired = tokio::time::timeout(delay, lock.acquire()).await;
                matches!(acquired, Ok(Ok(lease)) if lease.release().await.is_ok())
            }));
        }
        for task in tasks {
            if task.await? { granted += 1 } else { cancelled += 1 }
        }
    }
    holder_task.abort();
    let _ = holder_task.await;
    holder.close().await;

    let mut outcome = Outcome::default();
    outcome.report("cancelled, granted in time", format!("{cancelled}, {granted}"));
    outcome.check(granted > 0, || "all acquires were cancelled long before a grant".into());
    if let Deployment::Redis(server) = &deployment {
        check_redis(server, &mut outcome).await?;
    } else {
        let session = zookeeper_client::Client::connect(&format!("127.0.0.1:{port}")).await?;
        leftovers::check_zookeeper(&session, &names, &mut outcome).await?;
    }
    let lease = lock(&client, &names[0])?.acquire().await;
    outcome.check(lease.is_ok(), || format!("the client no longer works: {lease:?}"));
    Ok(outcome)
}

/// Holds each lock for a moment, one after the other, forever.
async fn hold_in_turn(locks: Vec<Lock>) {
    for lock in locks.iter().cycle() {
        if let Ok(Some(lease)) = lock.try_acquire().await {
            tokio::time::sleep(ms(fastrand::u64(1..20))).await;
            let _ = lease.release().await;
        }
    }
}

/// Checks that Redis has no leftovers, and that the client sends nothing more.
async fn check_redis(server: &RedisServer, outcome: &mut Outcome) -> Result<()> {
    let mut connection = server.connection().await?;
    leftovers::check_redis(&mut connection, outcome).await?;
    let monitor = Monitor::start(server.port())?;
    tokio::time::sleep(ms(2_000)).await;
    let commands = monitor.flush(&mut connection).await?;
    outcome.report("commands in the next 2 s", commands.len());
    outcome.check(commands.is_empty(), || format!("the client sent {:?}", commands[0].words));
    let late = leftovers::redis_leftovers(&mut connection).await?;
    outcome.check(late.is_empty(), || format!("keys 2 s after the cleanup: {late:?}"));
    Ok(())
}
