//! Choosing the URL of the locks, and connecting to it.

use std::env;
use std::ffi::OsString;

use fencelock::{Client, ClientOptions, trim_blanks};

use crate::exit::{CliError, USAGE};

const URL_VARIABLE: &str = "FENCELOCK_URL";
const EXAMPLES: &str = "such as redis://host/, or file:///var/tmp/fencelock for one machine";

/// Returns the URL from the option, else from the environment.
///
/// There is no default. A job that has lost its URL would otherwise exclude no other host.
pub(crate) fn url(option: Option<String>) -> Result<String, CliError> {
    let (url, origin) = match option {
        Some(url) => (url, "--url"),
        None => match variable(URL_VARIABLE)? {
            Some(url) => (url, URL_VARIABLE),
            None => {
                let text = format!("no URL given; set --url or {URL_VARIABLE}, {EXAMPLES}");
                return Err(CliError::new(USAGE, text));
            }
        },
    };
    if trim_blanks(&url).is_empty() {
        return Err(CliError::new(USAGE, format!("{origin} is empty; give a URL, {EXAMPLES}")));
    }
    if has_scheme(&url, "memory") {
        return Err(CliError::new(
            USAGE,
            "memory: only locks within one process, and each command is a separate process; use \
             file:///dir",
        ));
    }
    Ok(url)
}

/// Connects to the backend with one handshake, and with the login from the environment.
pub(crate) async fn connect(url: &str) -> Result<Client, CliError> {
    connect_with(url, ClientOptions::new()).await
}

/// Leaves the connection to the first acquire, which waits for the server as long as in an outage.
pub(crate) async fn connect_lazily(url: &str) -> Result<Client, CliError> {
    connect_with(url, ClientOptions::new().lazy(!has_scheme(url, "file"))).await
}

async fn connect_with(url: &str, options: ClientOptions) -> Result<Client, CliError> {
    let mut options = options.language("shell");
    // `file:` has no login, so the variables must be meant for other commands of this shell.
    if !has_scheme(url, "file") {
        options = options
            .username(variable("FENCELOCK_USERNAME")?.unwrap_or_default())
            .password(variable("FENCELOCK_PASSWORD")?.unwrap_or_default());
    }
    Ok(Client::connect_with(url, options).await?)
}

fn has_scheme(url: &str, scheme: &str) -> bool {
    trim_blanks(url).split_once(':').is_some_and(|(found, _)| found.eq_ignore_ascii_case(scheme))
}

fn variable(name: &str) -> Result<Option<String>, CliError> {
    let value = env::var_os(name).map(OsString::into_string).transpose();
    value.map_err(|_| CliError::new(USAGE, format!("{name} is not UTF-8")))
}
