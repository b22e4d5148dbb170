//! The name, the kind and the range of each option.
//!
//! A binding passes names and values to [`Table::set`], so it knows no option, and a bad value gets
//! the same message in every language. The values of Rust's setters are checked by the same rows.

use std::ffi::OsStr;
use std::time::Duration;

use self::Rule::{Count, CountOrAuto, Flag, Text, Time, Word};
use super::range::{Counts, Texts, Times};
use super::{ClientOptions, LockOptions};
use crate::config::replicas::Replicas;
use crate::error::{Error, Result};
use crate::limits::{MAX_CREDENTIAL_BYTES, MAX_PATH_BYTES};

const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;
const DAY: u64 = 24 * HOUR;

pub(crate) const TIMEOUTS: Times = Times::millis(0, 3650 * DAY, "0 to 10 years");
pub(crate) const TTLS: Times = Times::millis(100, DAY, "100 ms to 24 h");
const MAX_HOLDS: Times = Times::at_least_millis(100, "a finite time of at least 100 ms");
const MIN_HOLDS: Times = Times::millis(0, DAY, "0 to 24 h");
const LIMITS: Counts = Counts::new(1, 1_000_000, "a whole number from 1 to 1,000,000");
const CLIENT_TIMEOUTS: Times = Times::millis(1, HOUR, "1 ms to 1 h");
/// With less, a quorum's server that loses its data twice could issue the same token again.
const LONGEST_TTLS: Times = Times::millis(3 * SECOND, DAY, "3 s to 24 h");
/// A holder must probe within the minute after which a server needs no grace period; see `run.lua`.
const GRACE_PERIODS: Times = Times::millis(0, 300 * SECOND, "0 to 5 min");
const REPLICAS: Counts = Counts::new(0, 100, "auto, or 0 to 100");
const PLACES: Texts = Texts::UpTo(MAX_PATH_BYTES);
const LOGINS: Texts = Texts::UpTo(MAX_CREDENTIAL_BYTES);

/// The options of a lock.
#[rustfmt::skip]
pub const LOCK: Table<LockOptions> = Table(&[
    ("timeout", Time(TIMEOUTS, |o| o.timeout, LockOptions::timeout)),
    ("ttl", Time(TTLS, |o| Some(o.ttl), LockOptions::ttl)),
    ("renew", Flag(LockOptions::renew)),
    ("max_hold", Time(MAX_HOLDS, |o| o.max_hold, LockOptions::max_hold)),
    ("min_hold", Time(MIN_HOLDS, |o| Some(o.min_hold).filter(|it| !it.is_zero()), LockOptions::min_hold)),
    ("limit", Count(LIMITS, |o| o.limit, LockOptions::limit)),
    ("shared", Flag(|o, is_shared| LockOptions { is_shared, ..o })),
    ("fair", Flag(LockOptions::fair)),
    ("metadata", Text(Texts::Labels, |o| text(o.metadata.as_deref()), LockOptions::metadata)),
    ("group", Text(Texts::Labels, |o| text(o.group.as_deref()), LockOptions::group)),
]);

/// The options of a client.
#[rustfmt::skip]
pub const CLIENT: Table<ClientOptions> = Table(&[
    ("prefix", Text(PLACES, |o| text(o.prefix.as_ref()), ClientOptions::prefix)),
    ("collection", Text(PLACES, |o| text(o.collection.as_ref()), ClientOptions::collection)),
    ("root", Text(PLACES, |o| text(o.root.as_ref()), ClientOptions::root)),
    ("node_layout", Word(|o, word| Ok(o.node_layout(word.parse()?)))),
    ("connect_timeout", Time(CLIENT_TIMEOUTS, |o| o.connect_timeout, ClientOptions::connect_timeout)),
    ("request_timeout", Time(CLIENT_TIMEOUTS, |o| o.request_timeout, ClientOptions::request_timeout)),
    ("lazy", Flag(ClientOptions::lazy)),
    ("replicas", CountOrAuto(REPLICAS, |o| o.replicas, ClientOptions::replicas)),
    ("restart_grace", Time(GRACE_PERIODS, |o| o.restart_grace, ClientOptions::restart_grace)),
    ("longest_ttl", Time(LONGEST_TTLS, |o| o.longest_ttl, ClientOptions::longest_ttl)),
    ("username", Text(LOGINS, |o| text(o.login.user.as_ref()), ClientOptions::username)),
    ("password", Text(LOGINS, |o| text(o.login.password.as_ref()), ClientOptions::password)),
    ("password_file", Text(Texts::Paths, |o| text(o.password_file.as_ref()), ClientOptions::password_file)),
    ("tls_ca", Text(Texts::Paths, |o| text(o.tls.ca.as_ref()), ClientOptions::tls_ca)),
    ("tls_cert", Text(Texts::Paths, |o| text(o.tls.cert.as_ref()), ClientOptions::tls_cert)),
    ("tls_key", Text(Texts::Paths, |o| text(o.tls.key.as_ref()), ClientOptions::tls_key)),
    ("sentinel_user", Text(LOGINS, |o| text(o.sentinel.user.as_ref()), ClientOptions::sentinel_user)),
    ("sentinel_password", Text(LOGINS, |o| text(o.sentinel.password.as_ref()), ClientOptions::sentinel_password)),
]);

/// The options that only tune, each with the schemes on which it can't matter. Everywhere else, an
/// option is applied or rejected.
pub const ONLY_TUNES: &[(&str, &[&str])] = &[
    // These backends have no server to wait for.
    ("connect_timeout", &["memory:", "file:"]),
    ("request_timeout", &["memory:", "file:"]),
    ("lazy", &["memory:", "file:"]),
    // Their locks are always fair.
    ("fair", &["memory:", "file:"]),
];

fn text<T: AsRef<OsStr> + ?Sized>(value: Option<&T>) -> Option<&OsStr> {
    value.map(AsRef::as_ref)
}

/// Converts the timeout of a single call, which has the range of the option.
///
/// # Errors
///
/// `InvalidArgument` for a time out of range.
pub fn timeout(seconds: f64) -> Result<Duration> {
    TIMEOUTS.convert("timeout", seconds)
}

/// Converts the ttl of a single renewal, like [`timeout`].
pub fn ttl(seconds: f64) -> Result<Duration> {
    TTLS.convert("ttl", seconds)
}

/// The options of one type, each with its name.
pub struct Table<O: 'static>(&'static [(&'static str, Rule<O>)]);

/// The range of an option, and the functions that read it and set it.
enum Rule<O> {
    Time(Times, fn(&O) -> Option<Duration>, fn(O, Duration) -> O),
    Count(Counts, fn(&O) -> Option<u32>, fn(O, u32) -> O),
    CountOrAuto(Counts, fn(&O) -> Option<Replicas>, fn(O, Replicas) -> O),
    Flag(fn(O, bool) -> O),
    Text(Texts, fn(&O) -> Option<&OsStr>, fn(O, String) -> O),
    /// A text that the function parses.
    Word(fn(O, &str) -> Result<O>),
}

/// The type that an option has in the user's language.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    Time,
    Count,
    /// A count, or the text `auto`.
    CountOrAuto,
    Flag,
    Text,
}

/// The value of an option as the user gave it, so a number may be negative, fractional or NaN.
#[derive(Clone)]
#[allow(missing_docs)]
pub enum Value {
    Seconds(f64),
    Count(f64),
    Flag(bool),
    Text(String),
}

impl<O> Rule<O> {
    fn kind(&self) -> Kind {
        match self {
            Time(..) => Kind::Time,
            Count(..) => Kind::Count,
            CountOrAuto(..) => Kind::CountOrAuto,
            Flag(_) => Kind::Flag,
            Text(..) | Word(_) => Kind::Text,
        }
    }
}

impl<O: Default> Table<O> {
    /// Returns the name and the kind of each option.
    pub fn kinds(&self) -> impl Iterator<Item = (&'static str, Kind)> + use<O> {
        self.0.iter().map(|(name, rule)| (*name, rule.kind()))
    }

    /// Returns the kind of an option.
    ///
    /// # Errors
    ///
    /// `InvalidArgument` if there is no such option.
    pub fn kind(&self, name: &str) -> Result<Kind> {
        Ok(self.rule(name)?.kind())
    }

    /// Returns true if the option has no value by default, so that a user may pass "none" for it.
    pub fn may_be_none(&self, name: &str) -> bool {
        match self.rule(name) {
            Ok(Time(_, get, _)) => get(&O::default()).is_none(),
            Ok(Flag(_)) | Err(_) => false,
            Ok(Count(..) | CountOrAuto(..) | Text(..) | Word(_)) => true,
        }
    }

    /// Sets an option by its name.
    ///
    /// # Errors
    ///
    /// `InvalidArgument` for an unknown option, a value of another kind, or a number out of range.
    pub fn set(&self, options: O, name: &str, value: Value) -> Result<O> {
        Ok(match (self.rule(name)?, value) {
            (Time(range, _, set), Value::Seconds(it)) => set(options, range.convert(name, it)?),
            (Count(range, _, set), Value::Count(it)) => set(options, range.convert(name, it)?),
            (CountOrAuto(range, _, set), Value::Count(it)) => {
                set(options, range.convert(name, it)?.into())
            }
            (CountOrAuto(range, _, set), Value::Text(word)) => match word.trim() {
                "auto" => set(options, Replicas::Auto),
                _ => return Err(range.error(name, "invalid")),
            },
            (Flag(set), Value::Flag(flag)) => set(options, flag),
            (Text(_, _, set), Value::Text(text)) => set(options, text),
            (Word(set), Value::Text(word)) => set(options, word.trim())?,
            _ => return Err(Error::invalid(format!("{name} has a value of the wrong type"))),
        })
    }

    /// Checks that each time and each count is within its range.
    pub(crate) fn check_numbers(&self, options: &O) -> Result<()> {
        self.0.iter().try_for_each(|(name, rule)| match rule {
            Time(range, get, _) => get(options).map_or(Ok(()), |it| range.check(name, it)),
            Count(range, get, _) => get(options).map_or(Ok(()), |it| range.check(name, it)),
            CountOrAuto(range, get, _) => match get(options) {
                Some(Replicas::Count(count)) => range.check(name, count),
                _ => Ok(()),
            },
            Flag(_) | Text(..) | Word(_) => Ok(()),
        })
    }

    /// Checks each text. Call this before a parser works on one, or a message quotes it.
    pub(crate) fn check_texts(&self, options: &O) -> Result<()> {
        self.0.iter().try_for_each(|(name, rule)| match rule {
            Text(range, get, _) => get(options).map_or(Ok(()), |it| range.check(name, it)),
            _ => Ok(()),
        })
    }

    /// Returns the names that follow `fl.` in a URL.
    pub(crate) fn names_in_urls(&self) -> impl Iterator<Item = String> + use<O> {
        self.kinds().map(|(name, kind)| match kind {
            Kind::Time => format!("{name}_ms"),
            _ => name.to_owned(),
        })
    }

    /// Sets an option from a URL. Its range is checked later, because an option in code may win.
    pub(crate) fn set_from_url(&self, options: O, name: &str, value: &str) -> Result<O> {
        let Some(row) = self.names_in_urls().position(|it| it == name) else {
            // A password may follow a mistyped `=`.
            let name = name.split_inclusive('?').next().unwrap_or_default();
            let known = Vec::from_iter(self.names_in_urls()).join(", fl.");
            return Err(Error::invalid(format!(
                "unknown option fl.{name}; expected one of fl.{known}"
            )));
        };
        // After a mistyped separator, the value contains the next option, which may be a password.
        let invalid =
            |expected| Error::invalid(format!("option fl.{name} is invalid; expected {expected}"));
        // A `.properties` file keeps the spaces at the end of a line.
        let word = value.trim();
        let count = |expected| word.parse::<u32>().map_err(|_| invalid(expected));
        Ok(match &self.0[row].1 {
            Time(_, _, set) => {
                let millis = word.parse().map_err(|_| invalid("whole milliseconds"))?;
                set(options, Duration::from_millis(millis))
            }
            Count(_, _, set) => set(options, count("a whole number")?),
            CountOrAuto(_, _, set) if word == "auto" => set(options, Replicas::Auto),
            CountOrAuto(_, _, set) => set(options, count("auto or a whole number")?.into()),
            Flag(set) => set(options, word.parse().map_err(|_| invalid("true or false"))?),
            Text(_, _, set) => set(options, value.to_owned()),
            Word(set) => set(options, word)?,
        })
    }

    fn rule(&self, name: &str) -> Result<&'static Rule<O>> {
        let row = self.0.iter().find(|row| row.0 == name);
        row.map(|row| &row.1).ok_or_else(|| Error::invalid(format!("unknown option {name}")))
    }
}
