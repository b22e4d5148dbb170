//! Tests of the watchdog's decisions about watches and hints.

use std::cell::Cell;

use super::*;
use crate::protocol::timing::WATCH_DELAY;

#[test]
fn only_a_lease_that_lasts_is_watched_and_its_end_drops_the_watch() {
    let mut entries = Entries { watch_delay: Some(WATCH_DELAY), ..Entries::default() };
    for number in 1..=2 {
        entries.add_lease(&lease(number, LockOptions::new()), at(0));
    }
    assert_eq!(entries.set_alarm(at(0)), at(250));
    let (watch, count) = (Arc::new(()), Cell::new(0));
    let begin = |_| Some(Box::new((watch.clone(), count.replace(count.get() + 1))) as _);
    entries.begin_watches(at(249), begin);
    entries.remove(owner(1));
    entries.begin_watches(at(250), begin);
    assert_eq!((count.get(), Arc::strong_count(&watch)), (1, 2));
    assert_eq!(entries.set_alarm(at(250)), at(10_000));
    entries.remove(owner(2));
    assert_eq!(Arc::strong_count(&watch), 1);
}

#[test]
fn g2_a_false_hint_starts_one_check_and_moves_no_deadline() {
    let held = lease(1, LockOptions::new().renew(false));
    let mut entries = entries(&held);
    entries.report(owner(1), Event::Hint, at(1_000));
    let round = one_renewal(&mut entries, at(1_000));
    deliver_reply(&mut entries, round, success(), 1_001);
    assert_eq!((held.deadline(), next(&entries)), (at(29_698), at(29_698)));
}

#[test]
fn g2_a_hint_during_a_request_waits_for_the_reply_and_then_asks_again() {
    let held = auto_renewed_lease();
    let mut entries = entries(&held);
    entries.report(owner(1), Event::Hint, at(1_000));
    let round = one_renewal(&mut entries, at(1_000));
    entries.report(owner(1), Event::Hint, at(1_001));
    assert!(entries.take_due_leases(at(1_002)).requests.is_empty());
    deliver_reply(&mut entries, round, success(), 1_003);
    let round = one_renewal(&mut entries, at(1_003));
    deliver_reply(&mut entries, round, Ok(RenewReply::Lost), 1_004);
    assert!(held.state_at(at(1_004)).is_lost());
}
