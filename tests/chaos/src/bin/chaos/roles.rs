//! The child processes of the scenarios, and their messages.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Subcommand;
use fencelock::{Client, Lease, Lock, LockOptions, blocking};
use fencelock_chaos::agent::Parent;
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::records::LeaseRecord;
use serde::{Deserialize, Serialize};

/// The behaviour of a child process.
#[derive(Subcommand)]
pub(crate) enum Role {
    /// Acquires the lock on request, and then checks the lease every millisecond
    Holder { url: String, name: String, ttl_ms: u64 },
    /// Acquires the lock on request, holds it for a while, and reports the lease
    Waiter {
        url: String,
        name: String,
        ttl_ms: u64,
        hold_ms: u64,
        /// Uses a runtime with several threads
        #[arg(long)]
        threads: bool,
    },
    /// Acquires the lock in a loop, through every fault, and reports each lease
    Worker {
        url: String,
        name: String,
        ttl_ms: u64,
        /// Acquires and releases the lock without a pause
        #[arg(long)]
        busy: bool,
    },
    /// Increments a counter under the lock, and logs each lease, until it is killed
    Incrementer { url: String, name: String, ttl_ms: u64, ledger: PathBuf, counter: PathBuf },
}

/// A message from the scenario to a child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Instruction {
    Acquire,
}

/// A message from a child to the scenario.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Acquired {
        token: u64,
    },
    /// The result of a holder's first check after it was frozen.
    Thawed {
        gap_ms: f64,
        held: bool,
        lost: bool,
        release: ReleaseResult,
    },
    AcquireFailed {
        code: String,
        error: String,
    },
    Released {
        record: LeaseRecord,
        release: ReleaseResult,
    },
}

/// The result of a release in a child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseResult {
    /// `OK` or the code of the error.
    pub(crate) code: String,
    pub(crate) error: Option<String>,
}

impl From<fencelock::Result<()>> for ReleaseResult {
    fn from(result: fencelock::Result<()>) -> Self {
        let code = result.as_ref().map_or_else(|e| e.kind().code(), |()| "OK").to_owned();
        ReleaseResult { code, error: result.err().map(|error| error.to_string()) }
    }
}

pub(crate) fn run(role: Role) -> Result<()> {
    let mut builder = match &role {
        Role::Waiter { threads: true, .. } | Role::Holder { .. } | Role::Worker { .. } => {
            tokio::runtime::Builder::new_multi_thread()
        }
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = builder.enable_all().build()?;
    runtime.block_on(async {
        match role {
            Role::Holder { url, name, ttl_ms } => {
                tokio::task::spawn_blocking(move || {
                    let handle = tokio::runtime::Handle::current();
                    holder(&handle, &url, &name, ms(ttl_ms))
                })
                .await?
            }
            Role::Waiter { url, name, ttl_ms, hold_ms, .. } => {
                waiter(&url, &name, ms(ttl_ms), hold_ms).await
            }
            Role::Worker { url, name, ttl_ms, busy } => worker(&url, &name, ms(ttl_ms), busy).await,
            Role::Incrementer { url, name, ttl_ms, ledger, counter } => {
                let lock = connect(&url, &name, ms(ttl_ms)).await?;
                incrementer(&lock, &ledger, &counter).await
            }
        }
    })
}

async fn connect(url: &str, name: &str, ttl: Duration) -> Result<Lock> {
    Ok(Client::connect(url).await?.lock_with(name, LockOptions::new().ttl(ttl))?)
}

/// Holds the lock in a plain thread, so that no library code runs between the thaw and the first
/// check.
fn holder(handle: &tokio::runtime::Handle, url: &str, name: &str, ttl: Duration) -> Result<()> {
    let mut parent = Parent::connect()?;
    let client = blocking::Client::connect(url)?;
    let lock = client.lock_with(name, LockOptions::new().ttl(ttl))?;
    Parent::report_ready()?;
    while let Some(Instruction::Acquire) = handle.block_on(parent.receive())? {
        let lease = lock.acquire()?;
        Parent::send(&Event::Acquired { token: lease.token().get() })?;
        let mut last = now();
        loop {
            std::thread::sleep(ms(1));
            let before = now();
            let held = lease.is_held();
            let after = now();
            // The process may have been frozen during the check. Then `held` may be outdated, so
            // check again.
            if ms_between(before, after) < 300.0 {
                let gap_ms = ms_between(last, before);
                if gap_ms > 1000.0 || !held {
                    let lost = lease.is_lost();
                    let release = lease.release().into();
                    Parent::send(&Event::Thawed { gap_ms, held, lost, release })?;
                    break;
                }
                last = after;
            }
        }
    }
    Ok(())
}

async fn waiter(url: &str, name: &str, ttl: Duration, hold_ms: u64) -> Result<()> {
    let mut parent = Parent::connect()?;
    let lock = connect(url, name, ttl).await?;
    Parent::report_ready()?;
    while let Some(Instruction::Acquire) = parent.receive().await? {
        let requested = now();
        let lease = lock.acquire().await?;
        let acquired = now();
        let ended = hold(&lease, acquired, ms(hold_ms)).await;
        let release = lease.release().await.into();
        let record = LeaseRecord::new(&lease, requested, acquired, ended);
        Parent::send(&Event::Released { record, release })?;
    }
    Ok(())
}

/// Acquires the lock once, and reports the lease or the error.
async fn acquire_once(lock: &Lock, time: Duration) -> Result<()> {
    let requested = now();
    match lock.acquire().await {
        Ok(lease) => {
            let acquired = now();
            let ended = hold(&lease, acquired, time).await;
            let release = lease.release().await.into();
            let record = LeaseRecord::new(&lease, requested, acquired, ended);
            Parent::send(&Event::Released { record, release })
        }
        Err(error) => {
            let code = error.kind().code().to_owned();
            Parent::send(&Event::AcquireFailed { code, error: error.to_string() })
        }
    }
}

async fn worker(url: &str, name: &str, ttl: Duration, busy: bool) -> Result<()> {
    let mut parent = Parent::connect()?;
    let lock = connect(url, name, ttl).await?;
    Parent::report_ready()?;
    tokio::select! {
        // The worker runs until its parent closes the pipe.
        _ = parent.receive::<Instruction>() => Ok(()),
        failed = acquire_repeatedly(&lock, ttl, busy) => failed,
    }
}

/// Acquires the lock in a loop, until the parent is gone.
async fn acquire_repeatedly(lock: &Lock, ttl: Duration, busy: bool) -> Result<()> {
    loop {
        if busy {
            acquire_once(lock, Duration::ZERO).await?;
            continue;
        }
        // Sometimes holds the lock for so long that a fault can hit a renewal.
        let long = fastrand::u32(0..12) == 0;
        let time = if long { ttl.mul_f64(0.3 + fastrand::f64()) } else { ms(fastrand::u64(1..20)) };
        acquire_once(lock, time).await?;
        tokio::time::sleep(ms(fastrand::u64(0..20))).await;
    }
}

/// Keeps the lease for a while. Returns the last instant at which it was certainly held.
async fn hold(lease: &Lease, acquired: u64, time: Duration) -> u64 {
    let mut held_at = acquired;
    loop {
        // Read the clock before the check, because the lease may end right after it.
        let at = now();
        if !lease.is_held() {
            return held_at;
        }
        held_at = at;
        if ms_between(acquired, at) >= time.as_millis() as f64 {
            return held_at;
        }
        tokio::time::sleep(ms(2)).await;
    }
}

/// Adds one to an unguarded counter under the lock. Each line of the ledger is a single write, so
/// a kill leaves no partial lines.
async fn incrementer(
    lock: &Lock,
    ledger: &std::path::Path,
    counter: &std::path::Path,
) -> Result<()> {
    let _parent = Parent::connect()?;
    let mut ledger = std::fs::OpenOptions::new().append(true).open(ledger)?;
    let mut log = move |action: &str, token: u64, count: u64| {
        ledger.write_all(
            format!("{action} {} {} {token} {count}\n", now(), std::process::id()).as_bytes(),
        )
    };
    loop {
        let lease = lock.acquire().await?;
        let token = lease.token().get();
        if !lease.is_held() {
            continue;
        }
        log("enter", token, 0)?;
        let count: u64 = std::fs::read_to_string(counter)?.trim().parse()?;
        let hold = Duration::from_micros(fastrand::u64(500..30_000));
        let end = tokio::time::Instant::now() + hold;
        while tokio::time::Instant::now() < end && lease.is_held() {
            tokio::time::sleep(ms(1)).await;
        }
        if lease.is_held() {
            // Replaces the file in one step, so that a kill leaves either the old count or the new
            // one.
            let new = counter.with_extension(std::process::id().to_string());
            std::fs::write(&new, format!("{}\n", count + 1))?;
            std::fs::rename(&new, counter)?;
            log("exit", token, count + 1)?;
        } else {
            log("lost", token, 0)?;
        }
        // The parent reads no messages of this process, so it can't print the error later.
        if let Err(error) = lease.release().await {
            eprintln!("  agent {}: release: {error}", std::process::id());
        }
    }
}
