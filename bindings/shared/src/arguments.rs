//! Converts the host's options, times and tokens. The core checks their ranges, before any I/O (G10).

use std::time::Duration;

use fencelock::option_table::{self, CLIENT, Kind, LOCK, Table, VARIABLES, Value};
use fencelock::{CallTimeout, ClientOptions, Error, ErrorKind, LockOptions, Result};

/// Converts the options of a lock from texts, in which each name is followed by its value.
///
/// A time is a number of milliseconds, and a flag is `true` or `false`. Texts can cross every
/// boundary, including JSON, which has no NaN. The name `job` stands for
/// [`LockOptions::job`], which users can't set.
///
/// # Errors
///
/// `InvalidArgument` for an unknown option or a value out of range.
pub fn lock_options(texts: &[impl AsRef<str>]) -> Result<LockOptions> {
    pairs(texts).try_fold(LockOptions::new(), |options, (name, text)| match name {
        "job" => Ok(options.job()),
        _ => set(&LOCK, options, name, text),
    })
}

/// Converts the options of a client, like [`lock_options`].
///
/// A host with its own environment passes its [`VARIABLES`] as a JSON object named `variables`.
pub fn client_options(language: &'static str, texts: &[impl AsRef<str>]) -> Result<ClientOptions> {
    let options = ClientOptions::new().language(language);
    pairs(texts).try_fold(options, |options, (name, text)| match name {
        "variables" => serde_json::from_str(text).map(|it| options.variables(it)).map_err(|_| {
            let text = format!("the variables {} must be strings", VARIABLES.join(" and "));
            Error::new(ErrorKind::InvalidArgument, text)
        }),
        _ => set(&CLIENT, options, name, text),
    })
}

fn pairs(texts: &[impl AsRef<str>]) -> impl Iterator<Item = (&str, &str)> {
    texts.as_chunks::<2>().0.iter().map(|[name, text]| (name.as_ref(), text.as_ref()))
}

fn set<O: Default>(table: &Table<O>, options: O, name: &str, text: &str) -> Result<O> {
    let value = match (table.kind(name)?, text.trim().parse()) {
        (Kind::Time, Ok(millis)) => Value::Seconds(seconds(millis)),
        (Kind::Count | Kind::CountOrAuto, Ok(count)) => Value::Count(count),
        (Kind::Flag, _) => Value::Flag(text == "true"),
        _ => Value::Text(text.to_owned()),
    };
    table.set(options, name, value)
}

/// Returns JSON with the kind of each option of a `client` and of a `lock`, for a host that checks
/// the types of values itself, and with the names of the `variables`.
pub fn option_kinds() -> String {
    let row = |(name, kind)| (name, format!("{kind:?}"));
    let (client, lock) = (CLIENT.kinds().map(row), LOCK.kinds().map(row));
    serde_json::json!({ "client": Vec::from_iter(client), "lock": Vec::from_iter(lock), "variables": VARIABLES })
        .to_string()
}

/// Converts the timeout of a call from milliseconds. The errors are those of [`lock_options`].
pub fn timeout(millis: Option<f64>) -> Result<CallTimeout> {
    Ok(millis.map(seconds).map(option_table::timeout).transpose()?.into())
}

/// Converts the ttl of a renewal from milliseconds. The errors are those of [`lock_options`].
pub fn ttl(millis: Option<f64>) -> Result<Option<Duration>> {
    millis.map(seconds).map(option_table::ttl).transpose()
}

/// A tiny number must not become zero, because a wait of zero has a different meaning.
fn seconds(millis: f64) -> f64 {
    Some(millis / 1e3).filter(|seconds| *seconds != 0.0).unwrap_or(millis)
}

/// Parses a token. Hosts pass it as decimal text, because their numbers have different ranges.
///
/// # Errors
///
/// `InvalidArgument` unless the text is a positive number that fits into a `u64`.
pub fn token(given: &str) -> Result<u64> {
    given.parse().ok().filter(|token| *token > 0).ok_or_else(|| {
        let text = "token must be a whole number from 1 to 2^64 - 1; pass the token that inspect shows for a holder";
        Error::new(ErrorKind::InvalidArgument, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_milliseconds_are_exact_and_never_overflow() {
        let after = |micros| Some(CallTimeout::After(Duration::from_micros(micros)));
        for (millis, expected) in [
            (0.0, after(0)),
            (-0.0, after(0)),
            (5e-324, after(1)),
            (1500.9, after(1_500_900)),
            (315_360_000_000.0, after(315_360_000_000_000)),
            (f64::MAX, None),
            (-5e-324, None),
            (f64::NAN, None),
            (f64::INFINITY, None),
        ] {
            assert_eq!(timeout(Some(millis)).ok(), expected, "{millis:?}");
        }
    }
}
