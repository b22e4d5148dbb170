//! The report of a run: the codes, and whether they are unique.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::worker::Draw;

/// The result of a run.
pub(crate) struct Report {
    backend: String,
    locked: bool,
    /// Sorted in the order of acquisition, or by code if there is no lock.
    draws: Vec<Draw>,
}

impl Report {
    pub(crate) fn new(backend: String, locked: bool, mut draws: Vec<Draw>) -> Self {
        draws.sort_by_key(|draw| (draw.token, draw.code));
        Report { backend, locked, draws }
    }

    fn distinct_codes(&self) -> usize {
        self.draws.iter().map(|draw| draw.code).collect::<BTreeSet<_>>().len()
    }

    /// Returns true if each holder drew a greater code than the previous holder.
    fn codes_rise(&self) -> bool {
        self.draws.is_sorted_by(|a, b| a.token < b.token && a.code < b.code)
    }

    /// Returns true if the codes are unique and increasing. Without the lock, duplicates are
    /// expected.
    pub(crate) fn is_correct(&self) -> bool {
        !self.locked || self.distinct_codes() == self.draws.len() && self.codes_rise()
    }

    fn longest_wait(&self) -> Duration {
        self.draws.iter().map(|draw| draw.waited).max().unwrap_or_default()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (threads, different) = (self.draws.len(), self.distinct_codes());
        writeln!(f, "Order codes: {threads} threads, {}", self.backend)?;
        for draw in &self.draws {
            match draw.token {
                Some(token) => writeln!(f, "{}  token {token}", draw.code)?,
                None => writeln!(f, "{}", draw.code)?,
            }
        }
        writeln!(f, "drawn       {threads}")?;
        writeln!(f, "different   {different}")?;
        if !self.locked {
            let duplicates = threads - different;
            return write!(
                f,
                "WITHOUT THE LOCK_NAME: {duplicates} of {threads} orders got a code that was taken"
            );
        }
        writeln!(f, "longest     {:.2} ms of waiting", self.longest_wait().as_secs_f64() * 1e3)?;
        let rise = if self.codes_rise() { "rise" } else { "DO NOT RISE" };
        writeln!(f, "codes       {rise} in the order of the grants")?;
        if self.is_correct() {
            write!(f, "OK: every order has a code of its own")
        } else {
            write!(f, "FAILED: see the figures above")
        }
    }
}
