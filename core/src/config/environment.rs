//! Reads the environment variables that move the locks, so that all languages read them alike.

use std::env;

use super::settings::BackendKind;
use super::slips::{check_place, trim_blanks};
use crate::error::{Error, Result};
use crate::options::ClientOptions;
use crate::options::table::CLIENT;

const PREFIX: &str = "FENCELOCK_PREFIX";
const COLLECTION: &str = "FENCELOCK_COLLECTION";

/// The names of the variables that each `connect` reads.
pub const VARIABLES: [&str; 2] = [PREFIX, COLLECTION];

impl ClientOptions {
    /// Fills in the prefix and the collection from their variables, unless the code has set them.
    pub(crate) fn or_variables(mut self, url: &ClientOptions, kind: BackendKind) -> Result<Self> {
        if self.prefix.is_none()
            && let Some(prefix) = self.variable(PREFIX)?
        {
            let alone = ClientOptions::new().prefix(&prefix);
            check(PREFIX, "prefix", &prefix, url.prefix.as_deref(), alone, kind)?;
            self.prefix = Some(prefix);
        }
        // A test only has to change the URL to `memory:`, which shares no lock with another process.
        if self.collection.is_none()
            && kind != BackendKind::Memory
            && let Some(name) = self.variable(COLLECTION)?.filter(|it| !trim_blanks(it).is_empty())
        {
            let alone = ClientOptions::new().collection(&name);
            check(COLLECTION, "collection", &name, url.collection.as_deref(), alone, kind)?;
            self.collection = Some(name);
        }
        Ok(self)
    }

    fn variable(&self, name: &str) -> Result<Option<String>> {
        if let Some(variables) = &self.variables {
            return Ok(variables.get(name).cloned());
        }
        let value = env::var_os(name).map(|value| value.into_string()).transpose();
        value.map_err(|_| Error::invalid(format!("the variable {name} is not UTF-8")))
    }
}

/// Checks a variable like the option that `alone` has, and adds the variable's name to an error.
fn check(
    variable: &str,
    option: &str,
    value: &str,
    in_url: Option<&str>,
    alone: ClientOptions,
    kind: BackendKind,
) -> Result<()> {
    if let Some(in_url) = in_url {
        // Whichever won, a service that only has the other one would lock other keys.
        return (in_url == value).then_some(()).ok_or_else(|| {
            Error::invalid(format!(
                "the variable {variable} differs from the URL's fl.{option}; remove one of them, or \
                 set the option {option} in your code, which overrides both"
            ))
        });
    }
    CLIENT
        .check_texts(&alone)
        .and_then(|()| check_place(option, value))
        .and_then(|()| alone.into_settings(kind).map(drop))
        .map_err(|error| error.and(format_args!(" (from the variable {variable})")))
}
