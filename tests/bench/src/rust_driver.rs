//! The [driver](crate::driver) for fencelock in Rust.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use fencelock::{Client, Lock, blocking};
use fencelock_chaos::agent::Parent;
use fencelock_chaos::clock::{ms, now};
use tokio::runtime::Runtime;

pub(crate) fn run(runtime: &Runtime, url: &str, lock: &str) -> Result<()> {
    match lock {
        "fencelock" => runtime.block_on(run_async(url)),
        "fencelock-blocking" => run_blocking(runtime, url),
        other => bail!("unknown lock {other}"),
    }
}

/// Returns the nanoseconds of each of `count` cycles of acquire and release.
pub(crate) async fn cycles(lock: &Lock, count: u64) -> Result<Vec<u64>> {
    let mut nanos = Vec::new();
    for _ in 0..count {
        let start = Instant::now();
        lock.acquire().await?.release().await?;
        nanos.push(start.elapsed().as_nanos() as u64);
    }
    Ok(nanos)
}

async fn run_async(url: &str) -> Result<()> {
    let mut parent = Parent::connect()?;
    let lock = Client::connect(url).await?.lock("bench/rust")?;
    let mut lease = None;
    while let Some((command, number)) = parent.receive::<(String, u64)>().await? {
        match &*command {
            "cycles" => Parent::send(&cycles(&lock, number).await?)?,
            "acquire" => {
                let requested = now();
                lease = Some(lock.acquire().await?);
                Parent::send(&(requested, now()))?;
            }
            "release" => {
                tokio::time::sleep(ms(number)).await;
                let released = now();
                lease.take().context("the lock is not held")?.release().await?;
                Parent::send(&released)?;
            }
            other => bail!("unknown command {other}"),
        }
    }
    Ok(())
}

fn run_blocking(runtime: &Runtime, url: &str) -> Result<()> {
    let mut parent = Parent::connect()?;
    let client = blocking::Client::connect(url)?;
    let lock = client.lock("bench/rust-blocking")?;
    while let Some((command, count)) = runtime.block_on(parent.receive::<(String, u64)>())? {
        ensure!(command == "cycles", "unknown command {command}");
        let mut nanos = Vec::new();
        for _ in 0..count {
            let start = Instant::now();
            lock.acquire()?.release()?;
            nanos.push(start.elapsed().as_nanos() as u64);
        }
        Parent::send(&nanos)?;
    }
    Ok(())
}
