//! The log that the processes write while they hold the lock.

use anyhow::{Context, Result};
use fencelock_chaos::clock::ms_between;
use fencelock_chaos::records::{LeaseRecord, misordered_tokens, overlaps};

use super::Kill;

/// One lease.
pub(crate) struct Entry {
    pub(crate) pid: u32,
    pub(crate) token: u64,
    pub(crate) entered: u64,
    /// The instant of the exit and the new counter value, which is 0 if the lease was lost.
    pub(crate) exited: Option<(u64, u64)>,
}

pub(crate) struct Ledger {
    /// The entries in the order in which the processes entered.
    pub(crate) entries: Vec<Entry>,
}

impl Ledger {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut entries: Vec<Entry> = Vec::new();
        for line in text.lines() {
            let (action, numbers) =
                line.split_once(' ').context("a ledger line has only one word")?;
            let numbers: Vec<u64> = numbers.split(' ').map(str::parse).collect::<Result<_, _>>()?;
            let [at, pid, token, count] = numbers[..] else {
                anyhow::bail!("invalid ledger line: {line}")
            };
            if action == "enter" {
                entries.push(Entry { pid: pid as u32, token, entered: at, exited: None });
            } else if let Some(entry) = entries.iter_mut().rev().find(|e| e.token == token) {
                entry.exited = Some((at, count));
            }
        }
        Ok(Ledger { entries })
    }

    /// Returns the process that holds the lock now.
    pub(crate) fn holder(&self) -> Option<u32> {
        self.entries.last().filter(|e| e.exited.is_none()).map(|e| e.pid)
    }

    /// Returns the longest time without a holder after each kill, in ms. A gap ends with the next
    /// kill. The second list has the violations.
    pub(crate) fn check(&self, kills: &[Kill]) -> (Vec<f64>, Vec<String>) {
        let end = |e: &Entry| match e.exited {
            Some((at, _)) => at,
            // The process was killed as the holder, or still held the lock at the end of the run.
            None => kills.iter().find(|k| k.victims.contains(&e.pid)).map_or(u64::MAX, |k| k.at),
        };
        let mut records: Vec<LeaseRecord> = self
            .entries
            .iter()
            .map(|e| LeaseRecord {
                token: e.token,
                owner: e.pid.to_string(),
                requested: 0,
                acquired: e.entered,
                ended: end(e),
            })
            .collect();
        let mut violations = overlaps(&mut records);
        violations.extend(misordered_tokens(&mut records));

        let counts: Vec<u64> = self
            .entries
            .iter()
            .filter_map(|e| e.exited)
            .map(|(_, n)| n)
            .filter(|n| *n > 0)
            .collect();
        if let Some(pair) = counts.windows(2).find(|pair| pair[0] >= pair[1]) {
            violations.push(format!("an update was lost: {} and then {}", pair[0], pair[1]));
        }
        let lost = self.entries.iter().filter(|e| matches!(e.exited, Some((_, 0)))).count();
        if lost > 0 {
            violations.push(format!("{lost} leases were lost without any fault"));
        }

        let mut gaps = vec![0.0; kills.len()];
        for pair in self.entries.windows(2) {
            let gap = ms_between(end(&pair[0]), pair[1].entered);
            if let Some(kill) = kills.iter().rposition(|k| k.at <= pair[1].entered) {
                gaps[kill] = f64::max(gaps[kill], gap);
            }
        }
        (gaps, violations)
    }
}
