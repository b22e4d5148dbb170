//! Locks many names on `memory:`, one after the other. A free lock without waiters takes no memory.

use std::time::Instant;

use anyhow::Result;
use fencelock::Client;
use fencelock_chaos::process::resident_bytes;

use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 1_000_000)]
    names: u32,
}

/// Memory that the allocator may add by itself.
const MAX_GROWTH_BYTES: u64 = 2 << 20;

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let client = Client::connect("memory:").await?;
    let start = Instant::now();
    let mut sizes = Vec::new();
    for i in 0..options.names {
        client.lock(&format!("order/{i}"))?.acquire().await?.release().await?;
        if (i + 1) % (options.names / 10).max(1) == 0 {
            sizes.push(resident_bytes()?);
        }
    }
    let took = start.elapsed().as_secs_f64();
    let (first, last) = (sizes[0], sizes[sizes.len() - 1]);
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let mut outcome = Outcome::default();
    outcome.report("acquired and released, each a new name", options.names);
    outcome.report("time per name", format!("{:.2} µs", took * 1e6 / f64::from(options.names)));
    outcome.report(
        "memory after a tenth, after all",
        format!("{:.1} MiB, {:.1} MiB", mib(first), mib(last)),
    );
    outcome.check(last <= first + MAX_GROWTH_BYTES, || format!("memory grows: {sizes:?}"));
    Ok(outcome)
}
