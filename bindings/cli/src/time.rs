//! Durations, as people write and read them.

use std::time::Duration;

use fencelock::option_table::to_duration;

/// Parses a number with an optional unit. The default is seconds, as in flock(1) and sleep(1).
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let expected = "a number with ms, s, m, h, d or no unit (seconds), such as 0.5, 30s or 2h";
    let split = text.find(|c: char| c.is_ascii_alphabetic() && !matches!(c, 'e' | 'E'));
    let (number, unit) = text.split_at(split.unwrap_or(text.len()));
    let factor = match unit {
        "ms" => 1e-3,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        "d" => 86400.0,
        _ => return Err(format!("expected {expected}")),
    };
    let time = number.parse().ok().and_then(|number: f64| to_duration(number * factor));
    time.ok_or_else(|| format!("expected {expected}"))
}

/// Formats a duration for people, with about three digits.
pub(crate) fn format(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..60 => format!("{:.1} s", time.as_secs_f64()),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86400 => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
        _ => format!("{} d {} h", seconds / 86400, seconds / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g10_durations_are_parsed_and_invalid_ones_are_rejected() {
        for (text, millis) in [
            ("0", Some(0)),
            ("1", Some(1000)),
            ("0.5", Some(500)),
            (".007", Some(7)),
            ("1e1", Some(10_000)),
            ("1.5s", Some(1500)),
            ("250ms", Some(250)),
            ("2m", Some(120_000)),
            ("1h", Some(3_600_000)),
            ("1d", Some(86_400_000)),
            ("", None),
            ("s", None),
            ("-1", None),
            ("-1s", None),
            ("abc", None),
            ("5 s", None),
            ("5y", None),
            ("5S", None),
            ("inf", None),
            ("nan", None),
            ("1s2", None),
        ] {
            assert_eq!(parse(text).ok().map(|d| d.as_millis()), millis, "{text:?}");
        }
    }

    #[test]
    fn durations_are_formatted_with_about_three_digits() {
        for (millis, text) in [
            (7, "7 ms"),
            (1500, "1.5 s"),
            (59_960, "60.0 s"),
            (61_000, "1 min 1 s"),
            (3_660_000, "1 h 1 min"),
            (90_000_000, "1 d 1 h"),
        ] {
            assert_eq!(format(Duration::from_millis(millis)), text);
        }
    }
}
