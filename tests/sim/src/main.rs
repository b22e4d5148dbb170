//! Runs many seeds on all cores, or prints the history of one; see `tests/README.md`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Instant;

use fencelock_sim::{Excuse, Mode, Topology, simulate};

/// With the system's allocator, a third of the time goes to `malloc` and `free`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The sums over the histories of one topology.
#[derive(Default)]
struct Totals {
    seeds: u64,
    outages: u64,
    requests: u64,
    grants: u64,
    commits: u64,
    excuses: BTreeMap<Excuse, u64>,
}

fn main() -> ExitCode {
    // `simulate` returns the message of each panic.
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(seed) = setting("SEED") {
        let result = simulate(seed, Mode::Trace).inspect_err(|failure| println!("{failure}"));
        return finish(result.is_err().into());
    }
    let first = setting("FROM").unwrap_or_else(|| fastrand::u64(..1_000_000) * 100_000_000);
    let end = setting("SEEDS").map_or(u64::MAX, |count| first + count);
    let minutes = setting("MINUTES").unwrap_or(if end == u64::MAX { 1 } else { 1_000_000 });
    let max_failures = setting("FAILURES").unwrap_or(1);
    let cores = thread::available_parallelism().map_or(1, usize::from) as u64;
    let threads = setting("THREADS").unwrap_or(cores);
    let (start, next) = (Instant::now(), AtomicU64::new(first));
    let results = Mutex::new((BTreeMap::<Topology, Totals>::new(), 0));
    let run_seeds = || {
        while start.elapsed().as_secs() < minutes * 60
            && let seed = next.fetch_add(1, Relaxed)
            && seed < end
        {
            let result = simulate(seed, Mode::Quiet);
            let (totals, failures) = &mut *results.lock().expect("no thread panics");
            match result {
                Ok(report) => {
                    let totals = totals.entry(Topology::of(seed)).or_default();
                    totals.seeds += 1;
                    totals.outages += report.outages;
                    totals.requests += report.requests;
                    totals.grants += report.grants;
                    totals.commits += report.commits;
                    for (excuse, uses) in report.excuses {
                        *totals.excuses.entry(excuse).or_default() += uses;
                    }
                }
                Err(failure) => {
                    println!("{failure}");
                    *failures += 1;
                }
            }
            if *failures >= max_failures {
                return;
            }
        }
    };
    thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run_seeds))));
    let (totals, failures) = results.into_inner().expect("no thread panics");
    let count = next.into_inner().min(end) - first;
    println!("FROM={first} SEEDS={count}: {:.0?} on {threads} threads\n", start.elapsed());
    println!("| Servers | Seeds | Outages | Requests | Leases | Transactions |");
    println!("|---|--:|--:|--:|--:|--:|");
    for (topology, Totals { seeds, outages, requests, grants, commits, .. }) in &totals {
        println!("| {topology:?} | {seeds} | {outages} | {requests} | {grants} | {commits} |");
    }
    println!("\n| Excuse for a second holder | Uses |\n|---|--:|");
    for excuse in Excuse::ALL {
        let uses: u64 = totals.values().filter_map(|totals| totals.excuses.get(&excuse)).sum();
        println!("| {excuse:?} | {uses} |");
    }
    finish(failures)
}

fn finish(failures: u64) -> ExitCode {
    println!("\n{failures} broken promises");
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Reads a number from the environment.
fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    text.parse().ok().or_else(|| {
        eprintln!("{name} is {text:?}; expected a whole number");
        std::process::exit(2)
    })
}
