//! The result of a scenario.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use fencelock::Lease;

const TABLE_HEADER: &str = "\
    | Fault | Times | Locks granted | Overlaps | Longest time without a holder |\n\
    |---|--:|--:|--:|--:|\n";
/// A few violations say as much as hundreds of the same kind.
const MAX_PRINTED_VIOLATIONS: usize = 10;

/// The figures of a scenario, and the violations of guarantees that it found.
#[derive(Default)]
pub(crate) struct Outcome {
    figures: Vec<(String, String)>,
    pub(crate) violations: Vec<String>,
    rows: Vec<TableRow>,
}

/// A row of the table in `core/docs/results.md`.
struct TableRow {
    fault: String,
    times: u32,
    grants: usize,
    /// The longest time without a holder.
    longest_gap_ms: Option<f64>,
}

impl Outcome {
    /// Adds a figure to the printed report.
    pub(crate) fn report(&mut self, label: impl Into<String>, value: impl ToString) {
        self.figures.push((label.into(), value.to_string()));
    }

    /// Records a violation unless the condition is true.
    pub(crate) fn check(&mut self, condition: bool, violation: impl FnOnce() -> String) {
        if !condition {
            self.violations.push(violation());
        }
    }

    /// Records a violation, with the cause of the loss, unless this holder still has its lease.
    pub(crate) fn check_held(&mut self, holder: &str, lease: &Lease) {
        if let Err(error) = lease.check() {
            self.violations.push(format!("{holder} lost its lease: {error}"));
        }
    }

    /// Adds a row to the published table.
    pub(crate) fn publish(
        &mut self,
        fault: &str,
        times: u32,
        grants: usize,
        longest_gap_ms: Option<f64>,
    ) {
        let fault = fault.to_owned();
        self.rows.push(TableRow { fault, times, grants, longest_gap_ms });
    }

    pub(crate) fn append_rows(&self, table: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(table)?;
        if file.metadata()?.len() == 0 {
            file.write_all(TABLE_HEADER.as_bytes())?;
        }
        for TableRow { fault, times, grants, longest_gap_ms } in &self.rows {
            let overlaps = self.violations.len();
            let gap = longest_gap_ms.map_or_else(String::new, |ms| format!("{:.1} s", ms / 1e3));
            writeln!(file, "| {fault} | {times} | {grants} | {overlaps} | {gap} |")?;
        }
        Ok(())
    }

    pub(crate) fn print(&self) {
        for (label, value) in &self.figures {
            println!("  {label:<58} {value}");
        }
        for violation in self.violations.iter().take(MAX_PRINTED_VIOLATIONS) {
            println!("  VIOLATION: {violation}");
        }
    }
}
