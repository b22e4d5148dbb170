//! The scenarios for ZooKeeper only.

mod expired_session;
mod isolated_server;
mod takeover;

use anyhow::Result;

use crate::outcome::Outcome;

#[derive(clap::Subcommand)]
pub(crate) enum Scenario {
    /// Lets the sessions of holders and waiters expire: no overlap, and waiters queue again
    ExpiredSession(expired_session::Options),
    /// Cuts the holder's server off: the holder finds out before the next grant
    IsolatedServer(isolated_server::Options),
}

impl Scenario {
    pub(crate) async fn run(self) -> Result<Outcome> {
        match self {
            Scenario::ExpiredSession(options) => expired_session::run(options).await,
            Scenario::IsolatedServer(options) => isolated_server::run(options).await,
        }
    }
}
