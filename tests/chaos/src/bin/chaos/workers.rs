//! Processes that acquire one lock in a loop while servers fail, and the checks of their leases.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use fencelock_chaos::agent::Agent;
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::records::{LeaseRecord, misordered_tokens, overlaps};
use fencelock_chaos::samples::Samples;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::errors;
use crate::outcome::Outcome;
use crate::roles::Event;

/// No fault explains a longer wait.
const HANG_TIMEOUT: Duration = Duration::from_secs(90);

/// The running processes.
pub(crate) struct Workers {
    events: Arc<Mutex<Events>>,
    stop: watch::Sender<bool>,
    readers: Vec<JoinHandle<Result<()>>>,
}

/// The events that the processes have sent.
#[derive(Default)]
struct Events {
    /// Each lease, with the result of its release.
    leases: Vec<(LeaseRecord, String)>,
    /// Number of failures by error code, with the last message.
    failures: BTreeMap<String, (u32, String)>,
}

impl Workers {
    /// Starts the processes. Returns when all are connected and `count` leases have been granted.
    pub(crate) async fn start(url: &str, name: &str, ttl: Duration, count: usize) -> Result<Self> {
        Self::launch(&[url, name, &ttl.as_millis().to_string()], count).await
    }

    /// Starts processes that release the lock and request it again without a pause.
    pub(crate) async fn start_busy(
        url: &str,
        name: &str,
        ttl: Duration,
        count: usize,
    ) -> Result<Self> {
        Self::launch(&[url, name, &ttl.as_millis().to_string(), "--busy"], count).await
    }

    async fn launch(arguments: &[&str], count: usize) -> Result<Self> {
        let mut agents = Vec::new();
        for _ in 0..count {
            agents.push(Agent::start(&[&["worker"], arguments].concat())?);
        }
        let (stop, _) = watch::channel(false);
        let events = Arc::<Mutex<Events>>::default();
        let mut readers = Vec::new();
        for mut agent in agents {
            agent.wait_until_ready().await?;
            readers.push(tokio::spawn(collect_events(agent, events.clone(), stop.subscribe())));
        }
        let workers = Workers { events, stop, readers };
        workers.wait_for_grants(now(), count).await?;
        Ok(workers)
    }

    /// Waits for `count` leases that began after an instant. Returns the start of the first one.
    pub(crate) async fn wait_for_grants(&self, since: u64, count: usize) -> Result<u64> {
        let start = Instant::now();
        loop {
            let mut grants: Vec<u64> = {
                let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
                events.leases.iter().map(|(record, _)| record.acquired).collect()
            };
            grants.retain(|at| *at > since);
            grants.sort_unstable();
            if grants.len() >= count {
                return Ok(grants[0]);
            }
            if start.elapsed() > HANG_TIMEOUT {
                bail!("no progress: fewer than {count} leases in {HANG_TIMEOUT:?}");
            }
            if self.readers.iter().any(JoinHandle::is_finished) {
                bail!("a worker has exited");
            }
            tokio::time::sleep(ms(5)).await;
        }
    }

    /// Stops the processes, checks all their leases, and publishes a row about this fault.
    pub(crate) async fn finish(self, fault: &str, times: u32, outcome: &mut Outcome) -> Result<()> {
        self.stop.send_replace(true);
        for reader in self.readers {
            reader.await.context("a reader")??;
        }
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let mut records = check_results(std::mem::take(&mut *events), outcome);
        let longest_gap_ms = check_records(&mut records, outcome);
        outcome.publish(fault, times, records.len(), Some(longest_gap_ms));
        Ok(())
    }
}

async fn collect_events(
    mut agent: Agent,
    events: Arc<Mutex<Events>>,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    loop {
        let event = tokio::select! {
            _ = stop.changed() => return Ok(()),
            event = agent.receive::<Event>(HANG_TIMEOUT * 2) => event,
        };
        let event = event.inspect_err(|error| errors::record("a worker", error))?;
        let mut events = events.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            Event::Released { record, release } => {
                if let Some(error) = release.error {
                    errors::record("release", error);
                }
                events.leases.push((record, release.code));
            }
            Event::AcquireFailed { code, error } => {
                errors::record("acquire", &error);
                let entry = events.failures.entry(code).or_default();
                *entry = (entry.0 + 1, error);
            }
            other => bail!("a worker sent {other:?}"),
        }
    }
}

/// Checks that acquires only failed for lack of a server. Returns the leases.
fn check_results(events: Events, outcome: &mut Outcome) -> Vec<LeaseRecord> {
    let mut release_codes: BTreeMap<&str, u32> = BTreeMap::new();
    for (_, release_code) in &events.leases {
        *release_codes.entry(release_code).or_default() += 1;
    }
    outcome.report("leases, by the result of their release", format!("{release_codes:?}"));
    outcome.report("acquires that failed", format!("{:?}", events.failures));
    for (code, (count, error)) in &events.failures {
        outcome.check(code == "UNAVAILABLE", || {
            format!("{count} acquires failed with {code}, which no fault explains: {error}")
        });
    }
    events.leases.into_iter().map(|(record, _)| record).collect()
}

/// Checks that leases don't overlap and that tokens increase. Returns the longest time without a
/// holder, in milliseconds.
fn check_records(records: &mut Vec<LeaseRecord>, outcome: &mut Outcome) -> f64 {
    records.sort_by_key(|record| record.token);
    let repeated = records.windows(2).filter(|pair| pair[0].token == pair[1].token).count();
    outcome.check(repeated == 0, || format!("{repeated} tokens were granted twice"));
    // Some leases ended before their holder could use them, so their times say nothing about the
    // order.
    records.retain(|record| record.acquired < record.ended);
    let overlapping = overlaps(records);
    outcome.report("overlaps", overlapping.len());
    outcome.violations.extend(overlapping);
    outcome.violations.extend(misordered_tokens(records));
    records.sort_by_key(|record| record.acquired);
    let gaps = records.windows(2).map(|pair| ms_between(pair[0].ended, pair[1].acquired));
    let longest = gaps.fold(0.0, f64::max);
    outcome.report("longest time without a holder", format!("{longest:.0} ms"));
    longest
}

/// The duration of each outage, and the delay from its end to the next grant, in milliseconds.
#[derive(Default)]
pub(crate) struct Recoveries {
    outages: Samples,
    grant_delays: Samples,
}

impl Recoveries {
    /// Records the instants of a fault, of the servers' recovery, and of the next grant.
    pub(crate) fn push(&mut self, fault: u64, recovered: u64, grant: u64) {
        self.outages.push(ms_between(fault, recovered));
        self.grant_delays.push(ms_between(recovered, grant));
    }

    /// Checks that each grant came within `max_delay` after the recovery.
    pub(crate) fn check(&self, max_delay: Duration, outcome: &mut Outcome) {
        outcome.report("outage", self.outages.summary("ms"));
        outcome.report("from the recovery to the next grant", self.grant_delays.summary("ms"));
        let limit = max_delay.as_millis() as f64;
        let late = self.grant_delays.values().iter().filter(|delay| **delay > limit).count();
        outcome.check(late == 0, || format!("{late} grants took longer than {max_delay:?}"));
    }
}
