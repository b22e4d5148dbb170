//! One client holds many leases over a slow connection. Its watchdog must renew them all in time.

use std::time::{Duration, Instant};

use anyhow::Result;
use fencelock::{Client, Lease, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_chaos::process::{cpu_seconds, resident_bytes};
use fencelock_testkit::proxy::Proxy;
use fencelock_testkit::redis::{RedisServer, calls};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::errors;
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 10_000)]
    leases: u32,
    #[arg(long, default_value_t = 5000)]
    ttl_ms: u64,
    #[arg(long, default_value_t = 25)]
    hold_s: u64,
    /// Delay added in each direction
    #[arg(long, default_value_t = 25)]
    delay_ms: u64,
}

/// Returns the number of concurrent acquires. It is small, because leases reuse the memory of
/// finished acquires and would seem to need less.
fn concurrency(leases: u32) -> usize {
    (leases as usize / 100).max(50)
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port());
    proxy.delay(ms(options.delay_ms));
    let mut connection = server.connection().await?;
    let client = Client::connect(&proxy.redis_url()).await?;
    let ttl = Duration::from_millis(options.ttl_ms);

    // The memory of requests in flight must not count, so the first leases come before the
    // measurement. They stay held, so that later leases can't reuse their memory.
    let concurrency = concurrency(options.leases);
    let warm_up = acquire(&client, "warm_up", concurrency as u32, ttl, concurrency).await?;

    let memory = resident_bytes()?;
    let start = Instant::now();
    let mut leases = acquire(&client, "many", options.leases, ttl, concurrency).await?;
    let acquiring = start.elapsed();
    let bytes_per_lease = resident_bytes()?.saturating_sub(memory) as f64 / leases.len() as f64;
    leases.extend(warm_up);

    let pid = std::process::id();
    let (cpu, server_cpu) = (cpu_seconds(pid)?, cpu_seconds(server.pid())?);
    let renewals = calls(&mut connection, &["evalsha"]).await?;
    let start = Instant::now();
    tokio::time::sleep(Duration::from_secs(options.hold_s)).await;
    let held_for = start.elapsed().as_secs_f64();
    let share = (cpu_seconds(pid)? - cpu) / held_for * 100.0;
    let server_share = (cpu_seconds(server.pid())? - server_cpu) / held_for * 100.0;
    let renewals = calls(&mut connection, &["evalsha"]).await? - renewals;
    let lost = leases.iter().filter(|lease| !lease.is_held()).count();
    let shortest = leases.iter().map(Lease::remaining).min().unwrap_or_default();

    let start = Instant::now();
    let count = leases.len();
    let failed = stream::iter(leases)
        .map(async |lease| lease.release().await.err())
        .buffer_unordered(500)
        .filter_map(std::future::ready)
        .inspect(|error| errors::record("release", error))
        .count()
        .await;
    let mut outcome = Outcome::default();
    outcome.report(
        "leases, ttl, held for, delay added",
        format!(
            "{count}, {} s, {held_for:.0} s, {}+{} ms",
            ttl.as_secs_f64(),
            options.delay_ms,
            options.delay_ms
        ),
    );
    outcome.report("acquired in, released in", format!("{acquiring:.1?}, {:.1?}", start.elapsed()));
    outcome.report("lost", lost);
    outcome.report("shortest remaining time of a lease", format!("{shortest:.1?}"));
    outcome.report("renewals per lease and ttl/3", {
        let intervals = held_for / (ttl.as_secs_f64() / 3.0);
        format!("{:.2}", renewals as f64 / count as f64 / intervals)
    });
    outcome
        .report("share of a core, client / server", format!("{share:.1} % / {server_share:.1} %"));
    outcome.report("memory per lease", format!("{bytes_per_lease:.0} bytes"));
    outcome.check(lost == 0 && failed == 0, || {
        format!("{lost} leases were lost, {failed} could not be released")
    });
    Ok(outcome)
}

async fn acquire(
    client: &Client,
    name: &str,
    count: u32,
    ttl: Duration,
    concurrency: usize,
) -> Result<Vec<Lease>> {
    let locks = (0..count).map(|i| {
        let lock = client.lock_with(&format!("{name}-{i}"), LockOptions::new().ttl(ttl));
        async move { anyhow::Ok(lock?.acquire_timeout(ms(60_000)).await?) }
    });
    stream::iter(locks).buffer_unordered(concurrency).try_collect().await
}
