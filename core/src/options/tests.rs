//! Tests of the allowed values of options.

use super::range::to_duration;
use super::table::{CLIENT, Kind, LOCK, Value};
use super::*;
use crate::config::settings::BackendKind;

const DAY: Duration = Duration::from_secs(24 * 3600);
const MAX_LIMIT: u32 = 1_000_000;

fn code<T>(result: Result<T>) -> &'static str {
    result.err().map_or("ok", |e| e.kind().code())
}

#[test]
fn g10_ttl_and_max_hold_are_checked_and_truncated_to_milliseconds() {
    let ms = Duration::from_millis;
    let settings = ClientOptions::new().into_settings(BackendKind::Memory).unwrap();
    for (ttl, expected) in [
        (Duration::ZERO, "INVALID_ARGUMENT"),
        (Duration::from_nanos(1), "INVALID_ARGUMENT"),
        (ms(99), "INVALID_ARGUMENT"),
        (ms(100), "ok"),
        (ms(1500), "ok"),
        (DAY, "ok"),
        (DAY + ms(1), "INVALID_ARGUMENT"),
        (Duration::from_millis(1 << 53), "INVALID_ARGUMENT"),
        (Duration::MAX, "INVALID_ARGUMENT"),
    ] {
        assert_eq!(code(LockOptions::new().ttl(ttl).validate(&settings)), expected, "{ttl:?}");
    }
    let truncated =
        LockOptions::new().ttl(Duration::from_micros(1_500_900)).validate(&settings).unwrap();
    assert_eq!(truncated.ttl, ms(1500));
    let lock = LockOptions::new().ttl(ms(200));
    assert_eq!(code(lock.clone().max_hold(ms(99)).validate(&settings)), "INVALID_ARGUMENT");
    assert_eq!(lock.clone().max_hold(ms(100)).validate(&settings).unwrap().ttl, ms(200));
    assert_eq!(code(lock.clone().metadata("a\nb").validate(&settings)), "INVALID_ARGUMENT");
    assert_eq!(code(lock.metadata("x".repeat(257)).validate(&settings)), "INVALID_ARGUMENT");
}

#[test]
fn g10_limits_and_min_hold_are_checked_against_what_the_backend_supports() {
    use BackendKind::{File, Memory, MongoDb, Quorum, Redis, ZooKeeper};
    let lock = LockOptions::new;
    for (options, kinds, expected) in [
        (lock().limit(0), &[Memory] as &[BackendKind], "INVALID_ARGUMENT"),
        (lock().limit(1), &[Memory, File, Redis, Quorum, MongoDb, ZooKeeper], "ok"),
        (lock().limit(MAX_LIMIT), &[Memory, File, Redis, MongoDb, ZooKeeper], "ok"),
        (lock().limit(MAX_LIMIT + 1), &[Memory], "INVALID_ARGUMENT"),
        (lock().limit(1).shared(), &[Memory], "INVALID_ARGUMENT"),
        (lock().limit(2).shared(), &[Memory], "INVALID_ARGUMENT"),
        (lock().shared(), &[Quorum], "UNSUPPORTED"),
        (lock().min_hold(DAY), &[Memory, File, Redis, MongoDb], "ok"),
        (lock().min_hold(DAY + Duration::from_millis(100)), &[Memory], "INVALID_ARGUMENT"),
        (lock().min_hold(Duration::from_secs(31)), &[Quorum], "INVALID_ARGUMENT"),
        (lock().min_hold(Duration::from_secs(30)), &[Quorum], "ok"),
        (lock().min_hold(Duration::from_secs(1)), &[ZooKeeper], "UNSUPPORTED"),
    ] {
        for &kind in kinds {
            let settings = ClientOptions::new().into_settings(kind).unwrap();
            let validated = options.clone().validate(&settings);
            assert_eq!(code(validated), expected, "{kind}: {options:?}");
        }
    }
    let plain = ClientOptions::new().node_layout(NodeLayout::Plain);
    let plain = plain.into_settings(ZooKeeper).unwrap();
    assert_eq!(code(lock().shared().validate(&plain)), "UNSUPPORTED");
}

#[test]
fn g10_waits_are_at_most_ten_years() {
    let check = |timeout| code(CallTimeout::from(timeout).or(None));
    assert_eq!(check(None), "ok");
    assert_eq!(check(Some(Duration::ZERO)), "ok");
    assert_eq!(check(Some(3650 * DAY)), "ok");
    assert_eq!(check(Some(3651 * DAY)), "INVALID_ARGUMENT");
    assert_eq!(check(Some(Duration::MAX)), "INVALID_ARGUMENT");
}

#[test]
fn g10_seconds_are_exact_and_never_overflow() {
    for (seconds, expected) in [
        (0.0, Some(0)),
        (-0.0, Some(0)),
        (1e-9, Some(1)),
        (5e-324, Some(1)),
        (0.1 + 0.2, Some(300_000)),
        (1.1, Some(1_100_000)),
        (1.5, Some(1_500_000)),
        (0.0996, Some(99_600)),
        (9_007_199_254.75, Some(9_007_199_254_750_000)),
        (1e300, Some(u64::MAX.into())),
        (-1e-9, None),
        (f64::NAN, None),
        (f64::INFINITY, None),
        (f64::NEG_INFINITY, None),
    ] {
        assert_eq!(to_duration(seconds).map(|it| it.as_micros()), expected, "{seconds:?}");
    }
}

#[test]
fn g10_a_message_shows_the_value_and_the_range() {
    let (max_hold, limit) =
        ("a finite time of at least 100 ms", "a whole number from 1 to 1,000,000");
    for (name, value, shown, expected) in [
        ("max_hold", Value::Seconds(-1.0), "-1 s", max_hold),
        ("max_hold", Value::Seconds(0.01), "10 ms", max_hold),
        ("max_hold", Value::Seconds(f64::INFINITY), "inf", max_hold),
        ("ttl", Value::Seconds(0.0999), "99.9 ms", "100 ms to 24 h"),
        ("ttl", Value::Seconds(86400.001), "86400.001 s", "100 ms to 24 h"),
        ("ttl", Value::Seconds(1e300), "1e300 s", "100 ms to 24 h"),
        ("timeout", Value::Seconds(f64::NAN), "NaN", "0 to 10 years"),
        ("limit", Value::Count(-3.0), "-3", limit),
        ("limit", Value::Count(1.5), "1.5", limit),
        ("limit", Value::Count(4_294_967_297.0), "4294967297", limit),
    ] {
        let error = LOCK.set(LockOptions::new(), name, value).unwrap_err();
        assert_eq!(error.to_string(), format!("{name} is {shown}; expected {expected}"));
    }
}

#[test]
fn g10_a_setter_and_a_name_get_the_same_message() {
    let settings = ClientOptions::new().into_settings(BackendKind::Memory).unwrap();
    let (lock, long) = (LockOptions::new, 3651 * DAY + Duration::from_millis(7));
    for (options, name, value) in [
        (lock().timeout(long), "timeout", Value::Seconds(315_446_400.007)),
        (lock().ttl(Duration::from_micros(99_900)), "ttl", Value::Seconds(0.0999)),
        (lock().max_hold(Duration::ZERO), "max_hold", Value::Seconds(0.0)),
        (lock().min_hold(2 * DAY), "min_hold", Value::Seconds(172_800.0)),
        (lock().limit(0), "limit", Value::Count(0.0)),
    ] {
        let by_name = LOCK.set(lock(), name, value).unwrap_err().to_string();
        assert_eq!(options.validate(&settings).unwrap_err().to_string(), by_name);
    }
}

/// Catches a row that calls the setter of another option.
#[test]
fn each_row_sets_an_option_of_its_own() {
    fn count_outcomes<O: Default + std::fmt::Debug>(table: &table::Table<O>) -> usize {
        let mut seen = std::collections::HashSet::from([format!("{:?}", O::default())]);
        // The output of `Debug` hides which of the credentials are set.
        for (name, kind) in table.kinds().filter(|row| !row.0.ends_with("password")) {
            let value = match kind {
                Kind::Time => Value::Seconds(7.0),
                Kind::Count | Kind::CountOrAuto => Value::Count(7.0),
                Kind::Flag => Value::Flag(name != "renew"),
                Kind::Text => Value::Text("kazoo".to_owned()),
            };
            let options = table.set(O::default(), name, value).unwrap();
            assert!(seen.insert(format!("{options:?}")), "{name}");
        }
        seen.len()
    }
    assert!(count_outcomes(&LOCK) > 10 && count_outcomes(&CLIENT) > 10);
}
