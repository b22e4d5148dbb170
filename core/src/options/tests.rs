//! Tests of the allowed values of options.

use super::*;
use crate::config::settings::BackendKind;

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
        (lock().limit(2).shared(), &[Memory], "INVALID_ARGUMENT"),
        (lock().shared(), &[Quorum], "UNSUPPORTED"),
        (lock().min_hold(DAY), &[Memory, File, Redis, MongoDb], "ok"),
        (lock().min_hold(DAY + *TTL_RANGE.start()), &[Memory], "INVALID_ARGUMENT"),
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
    assert_eq!(code(check_timeout(None)), "ok");
    assert_eq!(code(check_timeout(Some(Duration::ZERO))), "ok");
    assert_eq!(code(check_timeout(Some(MAX_TIMEOUT))), "ok");
    assert_eq!(code(check_timeout(Some(Duration::MAX))), "INVALID_ARGUMENT");
}
