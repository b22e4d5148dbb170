//! The server is frozen at a random moment while a lease is held.
//!
//! The server expires the lock one ttl after it ran the last renewal, and MONITOR shows that time.
//! The client counts from the moment when it sent the renewal, so its lease must end earlier.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fencelock::{Client, Lease, LockOptions};
use fencelock_chaos::clock::{ms, wall_micros};
use fencelock_chaos::samples::Samples;
use fencelock_testkit::redis::RedisServer;
use futures_util::future::try_join_all;

use super::monitor::{Command, Monitor};
use crate::outcome::Outcome;
use crate::roles::result_code;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Times that the server is frozen
    #[arg(long, default_value_t = 50)]
    times: u32,
    /// Number of servers that are frozen at the same time
    #[arg(long, default_value_t = 5)]
    parallel: u32,
}

const TTL: Duration = ms(1000);
const KEY: &str = "fencelock:frozen";

/// The result of one freeze. Times are in milliseconds before the server's expiry.
struct Freeze {
    /// The latest time until which the lease claimed to be held.
    unheld: f64,
    /// Time at which the task that waited for `lost` woke up.
    woken: f64,
    /// Result of the release, which must be `LOST`.
    release: String,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    let each = options.times.div_ceil(options.parallel);
    let series = try_join_all((0..options.parallel).map(|_| run_series(each))).await?;
    let freezes: Vec<Freeze> = series.into_iter().flatten().collect();

    let mut outcome = Outcome::default();
    let unheld: Samples = freezes.iter().map(|freeze| freeze.unheld).collect();
    let woken: Samples = freezes.iter().map(|freeze| freeze.woken).collect();
    outcome.report("freezes", freezes.len());
    outcome.report("the lease ended before the server's expiry by", unheld.summary("ms"));
    outcome.report("lost() returned before the server's expiry by", woken.summary("ms"));
    for Freeze { unheld, release, .. } in freezes {
        outcome.check(unheld > 0.0, || format!("held until {:.1} ms after the expiry", -unheld));
        outcome.check(release == "LOST", || format!("the release returned {release}"));
    }
    Ok(outcome)
}

async fn run_series(times: u32) -> Result<Vec<Freeze>> {
    let server = RedisServer::start();
    let monitor = Monitor::start(server.port())?;
    let client = Client::connect(&server.url()).await?;
    let lock = client.lock_with("frozen", LockOptions::new().ttl(TTL))?;
    let mut freezes = Vec::new();
    for _ in 0..times {
        let lease = lock.acquire().await?;
        tokio::time::sleep(ms(fastrand::u64(0..1500))).await;
        ensure!(lease.is_held(), "the lease was lost before any fault");
        server.freeze();
        freezes.push(watch(lease, &monitor).await?);
        server.thaw();
    }
    Ok(freezes)
}

/// Watches a lease while its server is frozen.
async fn watch(lease: Lease, monitor: &Monitor) -> Result<Freeze> {
    let (unheld, woken) = tokio::join!(
        async {
            // The clock is read before the lease, so a stall of this task can't look like a lease
            // that lasted too long.
            let mut held_until = 0;
            loop {
                let end = wall_micros() + lease.remaining().as_micros() as u64;
                if !lease.is_held() {
                    break held_until;
                }
                held_until = held_until.max(end);
                tokio::time::sleep(ms(1)).await;
            }
        },
        async {
            lease.lost().await;
            wall_micros()
        }
    );
    let release = result_code(&lease.release().await);
    let last = monitor.take().into_iter().rev().find(resets_ttl);
    // The server truncates its clock to whole milliseconds. The expiry may therefore be up to 1 ms
    // earlier than the stamp suggests.
    let expiry = last.context("no grant seen")?.at + TTL.as_micros() as u64 - 1000;
    let before = |at: u64| (expiry as i64 - at as i64) as f64 / 1e3;
    Ok(Freeze { unheld: before(unheld), woken: before(woken), release })
}

/// Returns true if this command gives the lock a full ttl.
fn resets_ttl(command: &Command) -> bool {
    let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
    matches!(words[..], ["SET" | "set", KEY, ..] | ["PEXPIRE" | "pexpire", KEY, ..])
}
