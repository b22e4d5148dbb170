//! Feeds mutated URLs, names, stored values and replies to the public API.
//!
//! No input may cause a panic or a hang, use much memory, or put a password in an error or a log
//! line. Each test runs a few fixed seeds, or a quarter of them in the quick tier. `FUZZ_SECONDS=n`
//! runs new seeds instead, and `SEED=n` runs only one.

#![cfg(all(
    feature = "memory",
    feature = "file",
    feature = "redis",
    feature = "mongodb",
    feature = "zookeeper"
))]
// A test that can't continue has failed. The lint's own exception covers only #[test] functions.
#![allow(clippy::unwrap_used)]

use std::error::Error;
use std::fmt::{Debug, Write};
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

use fastrand::Rng;
use fencelock::{Client, Lease, LockOptions};
use futures_util::FutureExt;
use tokio::time::timeout;
use tracing::{Event, Metadata, Subscriber, field::Field, span};

#[allow(dead_code, unused_imports, unused_macros, reason = "shared with the contract tests")]
#[path = "../common/mod.rs"]
mod common;
mod mutate;
mod replies;
mod stored;
mod text;

/// A part of every password. Messages must not contain it.
const SECRET: &str = "hunter2";
const MAX_MEMORY_MIB: u64 = 300;
/// The time after which a call is cancelled. Some calls would otherwise retry for a whole ttl.
const PATIENCE: Duration = Duration::from_secs(2);

/// The panics and leaked passwords of all threads.
static FINDINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs `case` once for each seed, and fails at the first finding.
async fn fuzz(fixed_seeds: u64, mut case: impl AsyncFnMut(&mut Rng)) {
    // One test runs at a time, because findings and memory belong to the whole process.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = TURN.lock().await;
    record_panics_and_logs();
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let is_quick = std::env::var("FENCELOCK_TEST_TIER").as_deref() == Ok("quick");
    let start = Instant::now();
    let seeds: Box<dyn Iterator<Item = u64>> = match (variable("SEED"), variable("FUZZ_SECONDS")) {
        (Some(seed), _) => Box::new([seed].into_iter()),
        (None, Some(seconds)) => Box::new(
            (fastrand::u64(..1 << 48)..).take_while(move |_| start.elapsed().as_secs() < seconds),
        ),
        (None, None) if is_quick => Box::new(0..fixed_seeds.div_ceil(4)),
        (None, None) => Box::new(0..fixed_seeds),
    };
    let mut count = 0;
    for seed in seeds {
        FINDINGS.lock().unwrap().clear();
        let mut rng = Rng::with_seed(seed);
        let run = AssertUnwindSafe(common::expect_soon("the end of the case", case(&mut rng)));
        // The panic hook records a failure.
        let _ = run.catch_unwind().await;
        let findings = FINDINGS.lock().unwrap().join("\n");
        assert!(findings.is_empty(), "SEED={seed} repeats this failure:\n{findings}");
        assert!(peak_memory_mib() < MAX_MEMORY_MIB, "SEED={seed}: {} MiB", peak_memory_mib());
        count += 1;
    }
    println!("{count} seeds in {:.1?}, at most {} MiB", start.elapsed(), peak_memory_mib());
}

/// Returns the most memory that this process has used, or 0 on a system other than Linux.
fn peak_memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    kib.map_or(0, |kib| kib.parse::<u64>().unwrap() / 1024)
}

fn record_panics_and_logs() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FINDINGS.lock().unwrap().push(panic.to_string());
            print(panic);
        }));
        tracing::subscriber::set_global_default(LogChecker).unwrap();
    });
}

fn check_message(message: &str) {
    if message.to_lowercase().contains(SECRET) {
        FINDINGS.lock().unwrap().push(format!("a message shows the password: {message}"));
    }
}

/// Checks the log lines of all levels, including those of the drivers.
struct LogChecker;

impl Subscriber for LogChecker {
    fn event(&self, event: &Event<'_>) {
        let mut line = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| write!(line, "{value:?} ").unwrap());
        check_message(&line);
    }
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Makes a call, and checks all that a program could print about the result.
async fn call<T: Debug>(call: impl Future<Output = fencelock::Result<T>>) -> Option<T> {
    let result = timeout(PATIENCE, call).await.ok()?;
    check_message(&format!("{result:?}"));
    let error = result.as_ref().err().map(|error| error as &dyn Error);
    for error in std::iter::successors(error, |&error| error.source()) {
        check_message(&error.to_string());
    }
    result.ok()
}

/// Returns the options of an exclusive lock, a semaphore or a reader.
fn lock_options(rng: &mut Rng) -> LockOptions {
    let options = LockOptions::new().timeout(common::ms(10));
    match rng.u8(..5) {
        0 => options.limit(2),
        1 => options.shared(),
        2 => options.min_hold(Duration::from_secs(1)),
        _ => options,
    }
}

/// Makes random calls about one name. Any call may fail.
async fn make_random_calls(rng: &mut Rng, client: &Client, name: &str, mut leases: Vec<Lease>) {
    for _ in 0..8 {
        let Ok(lock) = client.lock_with(name, lock_options(rng)) else { continue };
        match (rng.u8(..10), leases.last()) {
            (0, _) => drop(call(client.inspect(name)).await),
            (1, _) => drop(call(client.list()).await),
            (2, _) => drop(call(client.guarantees()).await),
            (3, _) => drop(call(client.force_release(name)).await),
            (4, Some(lease)) => drop(call(lease.renew()).await),
            (5 | 6, Some(_)) => drop(call(leases.remove(0).release()).await),
            (7, _) => leases.extend(call(lock.try_acquire()).await),
            _ => leases.extend(call(lock.acquire()).await),
        }
    }
}
