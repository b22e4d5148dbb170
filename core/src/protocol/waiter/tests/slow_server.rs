//! Tests of the resends to a server whose replies are expected to be slow, with MongoDB's times.

use super::*;

/// Returns the instants of the first three resends, in milliseconds, if no reply ever arrives.
fn resends(ttl: u64, expected: u64) -> [u128; 3] {
    let (schedule, request_timeout) = (PollSchedule::SLOW, ms(10_000));
    let config = WaitConfig { ttl: ms(ttl), schedule, request_timeout, ..config(None) };
    let mut wait = WaitMachine::new(config, AcquireMode::Enqueue, at(0));
    wait.expect_reply_within(ms(expected));
    let mut action = wait.handle(Event::Started { jitter: 0.0 }, at(0));
    [(); 3].map(|()| {
        let Action::Wait(Some(_), due) = action else { panic!("it sent nothing: {action:?}") };
        action = wait.handle(Event::Timer, due);
        at(0).until(due).as_millis()
    })
}

#[test]
fn only_the_first_resend_waits_for_a_late_reply() {
    assert_eq!(resends(30_000, 5_000), [5_000, 7_000, 9_000]);
}

#[test]
fn fast_replies_bring_no_resend_forward() {
    assert_eq!(resends(30_000, 0), [2_000, 4_000, 6_000]);
    assert_eq!(resends(30_000, 10), [2_000, 4_000, 6_000]);
}

#[test]
fn g5_a_waiter_with_a_short_ttl_still_resends_before_its_queue_entry_expires() {
    assert_eq!(resends(9_000, 5_000), [3_000, 5_000, 7_000]);
    assert_eq!(resends(3_000, 5_000), resends(3_000, 0));
}
