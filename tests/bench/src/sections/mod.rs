//! The measurements. Each section returns the Markdown that a page shows.

pub(crate) mod backends;
pub(crate) mod peers;

use anyhow::{Context, Result};

/// Returns the URL of a running test server, such as `REDIS`. The URL lacks the `fl.` options of
/// the tests, so that fencelock runs with its defaults.
fn server_url(server: &str) -> Result<String> {
    let url = variable(&format!("FENCELOCK_TEST_{server}_URL"))?;
    Ok(url.split("&fl.").next().unwrap_or_default().to_owned())
}

/// Returns an environment variable that `run.sh` provides.
pub(crate) fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("{name} is not set; use tests/bench/run.sh"))
}
