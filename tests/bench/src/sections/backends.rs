//! The backends next to Redis: the speed table in `backends/README.md`.

use anyhow::Result;
use fencelock::{Client, Lock};
use fencelock_chaos::clock::ms;
use fencelock_chaos::records::handover_times;
use fencelock_chaos::waiter_pool::WaiterPool;

use super::server_url;
use crate::comparison::Turns;
use crate::rust_driver;

const WAITERS: u32 = 8;

struct Backend {
    title: &'static str,
    free_lock: Lock,
    cycles_per_turn: u64,
    waiters: WaiterPool,
    cycles: Turns,
    handovers: Turns,
}

impl Backend {
    async fn connect(title: &'static str, url: &str, cycles_per_turn: u64) -> Result<Self> {
        // Each waiter has its own process, but `memory:` only works within one process.
        let processes = if url == "memory:" { 1 } else { WAITERS };
        Ok(Backend {
            title,
            free_lock: Client::connect(url).await?.lock("bench/free")?,
            cycles_per_turn,
            waiters: WaiterPool::start(url, "bench/contended", processes, WAITERS / processes)
                .await?,
            cycles: Turns::default(),
            handovers: Turns::default(),
        })
    }
}

pub(crate) async fn measure(rounds: u32) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let file_url = format!("file://{}", folder.path().join("locks").display());
    let mut backends = [
        Backend::connect("`memory:`", "memory:", 300).await?,
        Backend::connect("`file:`", &file_url, 300).await?,
        Backend::connect("Redis", &server_url("REDIS")?, 300).await?,
        Backend::connect("MongoDB", &server_url("MONGODB")?, 20).await?,
        Backend::connect("ZooKeeper", &server_url("ZOOKEEPER")?, 60).await?,
    ];
    for round in 0..=rounds {
        for backend in &mut backends {
            let nanos = rust_driver::cycles(&backend.free_lock, backend.cycles_per_turn).await?;
            let mut records = backend.waiters.contend_for(ms(300)).await?;
            // The first round warms up.
            if round > 0 {
                backend.cycles.push(nanos.into_iter().map(|nanos| nanos as f64 / 1e3).collect());
                backend.handovers.push(handover_times(&mut records));
            }
        }
    }

    let [_, _, redis, ..] = &backends;
    let cells = |cell: &dyn Fn(&Backend) -> String| backends.each_ref().map(cell).join(" | ");
    Ok(format!(
        "| Time, with Redis as 1 | {} |\n\
         |---|--:|--:|--:|--:|--:|\n\
         | Acquire and release | {} |\n\
         | Handover among {WAITERS} waiters | {} |\n\n\
         Redis took {:.0} µs and {:.0} µs.\n",
        cells(&|backend| backend.title.to_owned()),
        cells(&|backend| rounded(backend.cycles.ratio_to(&redis.cycles))),
        cells(&|backend| rounded(backend.handovers.ratio_to(&redis.handovers))),
        redis.cycles.samples().median(),
        redis.handovers.samples().median(),
    ))
}

/// Formats a ratio with few digits, because the others differ from run to run.
fn rounded(ratio: f64) -> String {
    match ratio {
        ..0.095 => format!("{ratio:.2}"),
        ..0.95 => format!("{ratio:.1}"),
        _ => format!("{ratio:.0}"),
    }
}
