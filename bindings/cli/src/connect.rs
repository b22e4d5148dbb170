//! Choosing the URL of the locks, and connecting to it.

use std::env::{self, VarError};

use fencelock::{Client, ClientOptions};

use crate::exit::{CliError, USAGE};

const URL_VARIABLE: &str = "FENCELOCK_URL";
const EXAMPLES: &str = "such as redis://host/, or file:///var/tmp/fencelock for one machine";

/// Returns the URL from the option, else from the environment.
///
/// There is no default. A job that has lost its URL would otherwise exclude no other host.
pub(crate) fn url(option: Option<String>) -> Result<String, CliError> {
    let (url, origin) = match option {
        Some(url) => (url, "--url"),
        None => match env::var(URL_VARIABLE) {
            Ok(url) => (url, URL_VARIABLE),
            Err(VarError::NotPresent) => {
                let text = format!("no URL given; set --url or {URL_VARIABLE}, {EXAMPLES}");
                return Err(CliError::new(USAGE, text));
            }
            Err(VarError::NotUnicode(_)) => {
                return Err(CliError::new(USAGE, format!("{URL_VARIABLE} is not UTF-8")));
            }
        },
    };
    if url.is_empty() {
        return Err(CliError::new(USAGE, format!("{origin} is empty; give a URL, {EXAMPLES}")));
    }
    if url.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case("memory:")) {
        return Err(CliError::new(
            USAGE,
            "memory: locks nothing here, as each command is a process of its own; use file:///dir",
        ));
    }
    Ok(url)
}

/// Connects to the backend with one handshake.
pub(crate) async fn connect(url: &str) -> Result<Client, CliError> {
    Ok(Client::connect_with(url, ClientOptions::new().language("shell")).await?)
}
