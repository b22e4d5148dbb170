//! Choosing the URL of the locks, and connecting to it.

use std::env::{self, VarError};

use fencelock::{Client, ClientOptions};

use crate::exit::{CliError, USAGE};

const URL_VARIABLE: &str = "FENCELOCK_URL";

/// Returns the URL from the option, else from the environment, else for files of this machine.
pub(crate) fn url(option: Option<String>) -> Result<String, CliError> {
    let url = match option {
        // A script passes an empty URL if it forgot to set a variable. It wants a lock between
        // hosts, so a lock on this machine alone would be the worst result.
        Some(url) if url.is_empty() => {
            return Err(CliError::new(
                USAGE,
                "--url is empty; leave it out to use files of this machine",
            ));
        }
        Some(url) => url,
        None => match env::var(URL_VARIABLE) {
            Ok(url) if !url.is_empty() => url,
            Ok(_) | Err(VarError::NotPresent) => local_file_url(),
            Err(VarError::NotUnicode(_)) => {
                return Err(CliError::new(USAGE, format!("{URL_VARIABLE} is not UTF-8")));
            }
        },
    };
    if url.get(..7).is_some_and(|scheme| scheme.eq_ignore_ascii_case("memory:")) {
        return Err(CliError::new(
            USAGE,
            "memory: locks nothing here, as each command is a process of its own; use file:///dir",
        ));
    }
    Ok(url)
}

/// Returns the URL for files of this machine. It is the same in a shell, in cron and in a service.
/// The files are not below /tmp, because many services have a private /tmp.
fn local_file_url() -> String {
    format!("file:///var/tmp/fencelock-{}", rustix::process::geteuid().as_raw())
}

/// Connects to the backend with one handshake.
pub(crate) async fn connect(url: &str) -> Result<Client, CliError> {
    Ok(Client::connect_with(url, ClientOptions::new().language("shell")).await?)
}
