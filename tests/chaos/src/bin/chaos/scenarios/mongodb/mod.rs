//! The scenarios for MongoDB only.

mod faults;
mod isolated_primary;

use anyhow::Result;

use crate::outcome::Outcome;

#[derive(clap::Subcommand)]
pub(crate) enum Scenario {
    /// Freezes, steps down and kills the primary, and freezes the secondaries: no overlap
    Faults(faults::Options),
    /// Cuts the primary off from the other members: it grants nothing
    IsolatedPrimary(isolated_primary::Options),
}

impl Scenario {
    pub(crate) async fn run(self) -> Result<Outcome> {
        match self {
            Scenario::Faults(options) => faults::run(options).await,
            Scenario::IsolatedPrimary(options) => isolated_primary::run(options).await,
        }
    }
}
