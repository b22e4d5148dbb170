//! The ranges of options, and the messages for a value outside of them (G10).

use std::ffi::OsStr;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::limits::{MAX_LABEL_BYTES, MAX_PATH_BYTES, check_size};

/// The allowed numbers, including both ends.
pub(crate) struct Range<T> {
    min: T,
    pub(crate) max: T,
    /// The range in the words of a message.
    expected: &'static str,
}

pub(crate) type Times = Range<Duration>;
pub(super) type Counts = Range<u32>;

impl<T: PartialOrd> Range<T> {
    pub(super) const fn new(min: T, max: T, expected: &'static str) -> Self {
        Range { min, max, expected }
    }

    fn contains(&self, value: &T) -> bool {
        (&self.min..=&self.max).contains(&value)
    }

    pub(super) fn error(&self, name: &str, value: &str) -> Error {
        Error::invalid(format!("{name} is {value}; expected {}", self.expected))
    }
}

impl Times {
    pub(super) const fn millis(min: u64, max: u64, expected: &'static str) -> Self {
        Range::new(Duration::from_millis(min), Duration::from_millis(max), expected)
    }

    pub(super) const fn at_least_millis(min: u64, expected: &'static str) -> Self {
        Range::new(Duration::from_millis(min), Duration::MAX, expected)
    }

    pub(crate) fn check(&self, name: &str, time: Duration) -> Result<()> {
        if self.contains(&time) { Ok(()) } else { Err(self.error(name, &show(time))) }
    }

    pub(super) fn convert(&self, name: &str, seconds: f64) -> Result<Duration> {
        let time = to_duration(seconds).filter(|time| self.contains(time));
        time.ok_or_else(|| self.error(name, &show_seconds(seconds)))
    }
}

impl Counts {
    pub(super) fn check(&self, name: &str, count: u32) -> Result<()> {
        self.convert(name, count.into()).map(drop)
    }

    pub(super) fn convert(&self, name: &str, number: f64) -> Result<u32> {
        let count = Some(number as u32).filter(|it| f64::from(*it) == number && self.contains(it));
        count.ok_or_else(|| self.error(name, &show_number(number)))
    }
}

/// The allowed texts. No message quotes a text, because it may be a secret.
pub(super) enum Texts {
    /// Short lines, which `inspect` and metrics show.
    Labels,
    Paths,
    /// Any text of up to so many bytes.
    UpTo(usize),
}

impl Texts {
    pub(super) fn check(&self, name: &str, text: &OsStr) -> Result<()> {
        let size = text.len();
        let is_label =
            || size <= MAX_LABEL_BYTES && !text.to_string_lossy().contains(char::is_control);
        match self {
            Texts::Labels if is_label() => Ok(()),
            Texts::Labels => Err(Error::invalid(format!(
                "{name} has {size} bytes; expected up to {MAX_LABEL_BYTES} bytes of UTF-8 without control characters"
            ))),
            Texts::Paths => check_size(&format!("the path in {name}"), size, MAX_PATH_BYTES),
            Texts::UpTo(limit) => check_size(name, size, *limit),
        }
    }
}

/// Converts seconds to a duration, exact to the microsecond: 1.1 becomes 1100 ms, although no `f64`
/// is exactly 1.1. Returns `None` for NaN, and for an infinite or negative number.
///
/// A positive number never becomes zero, because a wait of zero has a different meaning.
pub fn to_duration(seconds: f64) -> Option<Duration> {
    // The cast saturates at a value that is still above every limit.
    let micros = ((seconds * 1e6).round() as u64).max(u64::from(seconds > 0.0));
    (seconds.is_finite() && seconds >= 0.0).then(|| Duration::from_micros(micros))
}

/// Returns a time as the messages about options show it.
pub(crate) fn show(time: Duration) -> String {
    show_seconds(time.as_secs_f64())
}

/// Rounds the number, so that the text doesn't depend on the unit in which a language has it.
fn show_seconds(seconds: f64) -> String {
    match seconds.abs() {
        0.0..1.0 => format!("{} ms", (seconds * 1e9).round() / 1e6),
        1.0..1e9 => format!("{} s", (seconds * 1e6).round() / 1e6),
        _ if seconds.is_finite() => format!("{} s", show_number(seconds)),
        _ => show_number(seconds),
    }
}

fn show_number(number: f64) -> String {
    if number.abs() < 1e15 { number.to_string() } else { format!("{number:.0e}") }
}
