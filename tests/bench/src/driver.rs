//! A driver is a process that operates one lock, in any language.
//!
//! Its arguments are a URL and the kind of lock. It reads commands as lines of JSON, and replies to
//! each with one line. All times are nanoseconds of the system's monotonic clock.
//!
//! | Command | Reply |
//! |---|---|
//! | `["cycles",n]` | the duration of each of n cycles of acquire and release |
//! | `["acquire",0]` | the times before and after the acquire |
//! | `["release",ms]` | the time before the release, which follows a delay of `ms` |
//!
//! The drivers in Node and C only know `cycles`.

use std::time::Duration;

use anyhow::{Result, ensure};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::samples::Samples;
use tokio::process::Command;

use crate::sections::variable;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const HANDOVERS_PER_TURN: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Language {
    Rust,
    Python,
    Node,
    Java,
    C,
}

pub(crate) struct Driver(Agent);

impl Language {
    /// Starts one of the benchmark's programs, such as `driver`.
    pub(crate) fn start(self, program: &str, arguments: &[&str]) -> Result<Agent> {
        let source = |file: &str| format!("{}/{file}", env!("CARGO_MANIFEST_DIR"));
        let (command, first) = match self {
            Language::Rust => return Agent::start(&[&[program], arguments].concat()),
            Language::Python => {
                (variable("FENCELOCK_BENCH_PYTHON")?, vec![source(program) + ".py"])
            }
            Language::Node => ("node".into(), vec![source(program) + ".mjs"]),
            Language::Java => {
                let class_path =
                    source("java/target/classes:") + &source("java/target/dependency/*");
                let class = program[..1].to_uppercase() + &program[1..];
                let first = ["--enable-native-access=ALL-UNNAMED", "-cp", &class_path, &class];
                ("java".into(), first.map(String::from).into())
            }
            Language::C => (variable("FENCELOCK_BENCH_C")?, Vec::new()),
        };
        Agent::spawn(Command::new(command).args(first).args(arguments))
    }
}

impl Driver {
    pub(crate) fn start(language: Language, url: &str, lock: &str) -> Result<Self> {
        language.start("driver", &[url, lock]).map(Driver)
    }

    /// Returns the microseconds of each of `count` cycles of acquire and release.
    pub(crate) async fn cycles(&mut self, count: u64) -> Result<Samples> {
        self.0.send(&("cycles", count)).await?;
        let nanos: Vec<u64> = self.0.receive(REPLY_TIMEOUT).await?;
        Ok(nanos.into_iter().map(|nanos| nanos as f64 / 1e3).collect())
    }
}

/// Passes a lock back and forth. Returns the microseconds from each call of release to the return
/// of the other driver's acquire.
///
/// A driver only acquires again when the other one has the lock. Most peers grant the lock to the
/// first request, which would always come from the driver that has just released it.
pub(crate) async fn handovers(drivers: &mut [Driver; 2]) -> Result<Samples> {
    let [Driver(holder), Driver(waiter)] = drivers;
    let (mut holder, mut waiter) = (holder, waiter);
    holder.send(&("acquire", 0)).await?;
    holder.receive::<(u64, u64)>(REPLY_TIMEOUT).await?;
    let mut samples = Samples::default();
    for _ in 0..HANDOVERS_PER_TURN {
        waiter.send(&("acquire", 0)).await?;
        // redis-py polls every 100 ms. A fixed delay would always end at the same point between two
        // polls.
        holder.send(&("release", fastrand::u32(20..120))).await?;
        let released: u64 = holder.receive(REPLY_TIMEOUT).await?;
        let (requested, acquired): (u64, u64) = waiter.receive(REPLY_TIMEOUT).await?;
        ensure!(acquired > released, "both drivers held the lock");
        if requested < released {
            samples.push((acquired - released) as f64 / 1e3);
        }
        std::mem::swap(&mut holder, &mut waiter);
    }
    holder.send(&("release", 0)).await?;
    holder.receive::<u64>(REPLY_TIMEOUT).await?;
    ensure!(!samples.is_empty(), "no driver had to wait for the lock");
    Ok(samples)
}
