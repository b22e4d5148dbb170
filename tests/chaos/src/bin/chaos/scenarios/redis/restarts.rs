//! Redis restarts or fails over while one client holds ten names, and another wants each of them.
//! Both have the default settings.
//!
//! A holder that finds out about its loss works for a moment longer. No rival may enter before that
//! work has ended, and no name may stay locked afterwards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use fencelock::{Client, ErrorKind, Lease, Lock, LockOptions};
use fencelock_chaos::clock::ms;
use fencelock_testkit::redis::sentinel::SERVICE;
use fencelock_testkit::redis::{RedisPair, RedisSentinel, RedisServer, wait_for_replicas};
use futures_util::future::{join_all, try_join_all};
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::errors;
use crate::outcome::Outcome;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Rounds for each event, each with new servers
    #[arg(long, default_value_t = 8)]
    rounds: u32,
}

const NAMES: u32 = 10;
/// The time from the event for which a holder works, unless it loses its lease.
const WORK: Duration = Duration::from_secs(7);
/// The longest time that a holder needs to stop. It exceeds the grace period of 1.5 s, so that only
/// the restored key can keep a rival out.
const MAX_STOP_MS: u64 = 3000;
/// The time for which a planned failover leaves the old primary in use.
const FAILOVER_MS: u64 = 1500;
/// The time after a release within which a rival must enter. It is far below the ttl of 30 s.
const MAX_GAP: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    EmptyRestart,
    OlderSnapshot,
    LaggingReplica,
    PlannedFailover,
}

impl Event {
    fn describe(self) -> &'static str {
        match self {
            Event::EmptyRestart => "Redis: the server restarts empty",
            Event::OlderSnapshot => "Redis: the server restarts from an older snapshot",
            Event::LaggingReplica => "Redis: a replica that lacks the locks takes over",
            Event::PlannedFailover => "Redis: grants and releases during `SENTINEL FAILOVER`",
        }
    }

    /// Starts the servers. Returns their URL, and a function that causes the event.
    fn prepare(self) -> (String, Box<dyn FnMut() + Send>) {
        match self {
            Event::EmptyRestart | Event::OlderSnapshot => {
                let mut server = RedisServer::start();
                if self == Event::OlderSnapshot {
                    server.query::<()>(&["SET", "older", "data"]);
                    server.query::<()>(&["SAVE"]);
                }
                let url = server.url();
                let restart = move || {
                    server.kill();
                    std::thread::sleep(ms(fastrand::u64(..2000)));
                    server.restart();
                    let has_snapshot: bool = server.query(&["EXISTS", "older"]);
                    assert_eq!(has_snapshot, self == Event::OlderSnapshot);
                };
                (url, Box::new(restart))
            }
            Event::LaggingReplica => {
                let mut pair = RedisPair::start();
                pair.detach_replica();
                (pair.url(), Box::new(move || pair.fail_over()))
            }
            Event::PlannedFailover => {
                let sentinel = RedisSentinel::start(1);
                wait_for_replicas(&mut sentinel.servers[0].blocking_connection(), "in sync", 1);
                // On a busy machine, the sentinels must not begin a failover of their own.
                sentinel.set_option("down-after-milliseconds", "5000");
                sentinel.set_option("failover-timeout", "30000");
                let url = sentinel.url();
                let fail_over = move || {
                    sentinel.query_sentinel::<()>(&["SENTINEL", "FAILOVER", SERVICE]);
                    let deadline = Instant::now() + WORK;
                    while !sentinel.all_name_primary(sentinel.servers[1].port()) {
                        assert!(Instant::now() < deadline, "the failover doesn't end");
                        std::thread::sleep(ms(50));
                    }
                };
                (url, Box::new(fail_over))
            }
        }
    }
}

/// The history of one name in one round.
struct Handover {
    was_lost: bool,
    has_overlap: bool,
    /// The time from the end of the holder's work until the rival entered.
    gap: Duration,
}

pub(crate) async fn run(options: Options) -> Result<Outcome> {
    use Event::*;
    let (mut outcome, rounds) = (Outcome::default(), options.rounds);
    // The series run at the same time, because each mostly waits.
    let series = [EmptyRestart, OlderSnapshot, LaggingReplica, PlannedFailover].map(|event| {
        let run = async move {
            let mut handovers = Vec::new();
            for _ in 0..rounds {
                handovers.extend(run_round(event).await?);
            }
            anyhow::Ok(handovers)
        };
        (event, tokio::spawn(run))
    });
    for (event, handovers) in series {
        let (fault, handovers) = (event.describe(), handovers.await??);
        let lost = handovers.iter().filter(|it| it.was_lost).count();
        let gap = handovers.iter().map(|it| it.gap).max().unwrap_or_default();
        outcome.report(fault, "");
        outcome.report("  leases lost", format!("{lost} of {}", handovers.len()));
        outcome.report("  overlaps", handovers.iter().filter(|it| it.has_overlap).count());
        outcome.report("  longest time without a holder", format!("{gap:.1?}"));
        for handover in &handovers {
            outcome.check(!handover.has_overlap, || format!("{fault}: a second holder entered"));
        }
        let expected = if event == PlannedFailover { 0 } else { handovers.len() };
        outcome.check(lost == expected, || format!("{fault}: {lost} losses, not {expected}"));
        outcome.check(gap <= MAX_GAP, || format!("{fault}: a name stayed locked for {gap:.1?}"));
        outcome.publish(fault, rounds, handovers.len() * 2, Some(gap.as_secs_f64() * 1e3));
    }
    Ok(outcome)
}

async fn run_round(event: Event) -> Result<Vec<Handover>> {
    let (url, mut cause_event) = block_in_place(|| event.prepare());
    let (holder, rival) = (Client::connect(&url).await?, Client::connect(&url).await?);
    let mut contests = Vec::new();
    for number in 0..NAMES {
        let name = format!("name-{number}");
        let lock = match number % 3 {
            0 => holder.lock(&name)?,
            1 => holder.lock_with(&name, LockOptions::new().renew(false))?,
            _ => holder.lock_all([format!("also-{number}"), name.clone()])?,
        };
        // In a planned failover, half of the names are granted, and the others are released.
        let is_late = event == Event::PlannedFailover && number % 2 == 0;
        let lease = if is_late { None } else { Some(lock.acquire().await?) };
        contests.push(Contest { lock, lease, rival: rival.lock(&name)?, tries: number % 4 < 2 });
    }
    let start = Instant::now() + ms(fastrand::u64(..500));
    let fault = async move {
        sleep_until(start).await;
        // The function owns the servers, which must outlive the contests.
        spawn_blocking(move || (cause_event(), cause_event)).await
    };
    let contests = try_join_all(contests.into_iter().map(|contest| contest.run(event, start)));
    let (servers, handovers) = tokio::join!(fault, contests);
    let (_servers, handovers) = (servers?, handovers?);
    let left = rival.list().await?;
    ensure!(left.is_empty(), "{}: locks are left: {left:?}", event.describe());
    join_all([holder.close(), rival.close()]).await;
    Ok(handovers)
}

/// A holder and a rival for one name.
struct Contest {
    lock: Lock,
    /// The holder's lease, unless it is only acquired during the event.
    lease: Option<Lease>,
    rival: Lock,
    /// True if the rival repeats `try_acquire`, instead of waiting in the queue.
    tries: bool,
}

impl Contest {
    async fn run(self, event: Event, start: Instant) -> Result<Handover> {
        let during_failover = start + ms(fastrand::u64(..FAILOVER_MS));
        let (lease, end) = match self.lease {
            Some(lease) if event == Event::PlannedFailover => (lease, during_failover),
            Some(lease) => (lease, start + WORK),
            None => {
                sleep_until(during_failover).await;
                (self.lock.acquire().await?, start + WORK)
            }
        };
        let is_working = AtomicBool::new(true);
        let work = async {
            if timeout(end - Instant::now(), lease.lost()).await.is_ok() {
                sleep(ms(fastrand::u64(..MAX_STOP_MS))).await;
            }
            is_working.store(false, Ordering::Relaxed);
            let stopped = Instant::now();
            match lease.release().await.inspect_err(|error| errors::record("release", error)) {
                Err(error) if error.kind() != ErrorKind::Lost => Err(error),
                Err(error) if event == Event::PlannedFailover => {
                    eprintln!("a planned failover has cost a lease: {error}");
                    Ok((stopped, true))
                }
                released => Ok((stopped, released.is_err())),
            }
        };
        let enter = async {
            let lease = loop {
                match if self.tries {
                    self.rival.try_acquire().await
                } else {
                    self.rival.acquire().await
                } {
                    Ok(lease) => break lease,
                    Err(error) if !self.tries || start.elapsed() > WORK * 10 => return Err(error),
                    Err(error) => {
                        errors::record("try_acquire", error);
                        sleep(ms(20)).await;
                    }
                }
            };
            let entry = (Instant::now(), is_working.load(Ordering::Relaxed));
            lease.release().await.map(|()| entry)
        };
        let ((stopped, was_lost), (entered, has_overlap)) = tokio::try_join!(work, enter)?;
        Ok(Handover { was_lost, has_overlap, gap: entered - stopped })
    }
}
