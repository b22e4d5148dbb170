//! A waiter takes the lock over from a holder that is cut off. The holder must find out first.

use std::time::Duration;

use anyhow::{Context, Result};
use fencelock::{Lease, Lock};
use fencelock_chaos::clock::{ms, ms_between, now};
use fencelock_chaos::samples::Samples;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::outcome::Outcome;

/// Far longer than any session here lasts.
const HANG_TIMEOUT: Duration = Duration::from_secs(40);

/// A holder and a waiter that waits behind it.
pub(crate) struct Takeover {
    token: u64,
    /// Returns the instant at which the holder was notified of the loss.
    lost: JoinHandle<u64>,
    /// Returns the instant at which `is_held` became false.
    unheld: JoinHandle<u64>,
    /// Returns the waiter's lease, and the instant of its grant.
    next: JoinHandle<Result<(Lease, u64)>>,
}

/// The milliseconds by which holders found out about their loss before the next grant.
#[derive(Default)]
pub(crate) struct SafetyMargins {
    lost: Vec<f64>,
    unheld: Vec<f64>,
    violations: Vec<String>,
}

impl Takeover {
    /// Acquires `holder`, and lets `next` wait.
    pub(crate) async fn start(holder: &Lock, next: &Lock) -> Result<Self> {
        let lease =
            timeout(HANG_TIMEOUT, holder.acquire()).await.context("the first acquire")??;
        let token = lease.token().get();
        let watch = lease.watch();
        let lost = tokio::spawn(async move {
            watch.ended().await;
            now()
        });
        let unheld = tokio::spawn(async move {
            while lease.is_held() {
                tokio::time::sleep(ms(1)).await;
            }
            now()
        });
        let next = next.clone();
        let next = tokio::spawn(async move {
            let lease = next.acquire().await?;
            let acquired = now();
            anyhow::Ok((lease, acquired))
        });
        Ok(Takeover { token, lost, unheld, next })
    }

    /// Waits for the next grant. The holder must be cut off already.
    pub(crate) async fn finish(self, margins: &mut SafetyMargins) -> Result<()> {
        let granted =
            timeout(HANG_TIMEOUT, self.next).await.context("the waiter never gets the lock")?;
        let (next, granted) = granted??;
        // These tasks would never end if the holder still believed in its lease.
        let ended =
            timeout(ms(5_000), async { anyhow::Ok((self.lost.await?, self.unheld.await?)) });
        match ended.await {
            Ok(ended) => {
                let (lost, unheld) = ended?;
                margins.lost.push(ms_between(lost, granted));
                margins.unheld.push(ms_between(unheld, granted));
                if lost >= granted {
                    margins.violations.push(format!(
                        "the loss was reported {:.1} ms after the next grant",
                        ms_between(granted, lost)
                    ));
                }
                if unheld >= granted {
                    margins.violations.push(format!(
                        "held {:.1} ms after the next grant",
                        ms_between(granted, unheld)
                    ));
                }
            }
            Err(_) => margins.violations.push("still held 5 s after the next grant".to_owned()),
        }
        if next.token().get() <= self.token {
            margins.violations.push(format!("token {} after {}", next.token().get(), self.token));
        }
        next.release().await.context("the waiter's release")
    }
}

impl SafetyMargins {
    pub(crate) fn merge(&mut self, other: SafetyMargins) {
        self.lost.extend(other.lost);
        self.unheld.extend(other.unheld);
        self.violations.extend(other.violations);
    }

    pub(crate) fn check(self, fault: &str, outcome: &mut Outcome) {
        outcome.report(format!("{fault}: takeovers"), self.lost.len());
        for (event, margins) in [("loss reported", self.lost), ("not held", self.unheld)] {
            let label = format!("{fault}: {event} before the next grant by");
            outcome.report(label, Samples::from_iter(margins).summary("ms"));
        }
        outcome
            .violations
            .extend(self.violations.into_iter().map(|violation| format!("{fault}: {violation}")));
    }
}
