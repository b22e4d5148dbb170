//! Tests of the resends to a server whose replies are expected to be slow, with MongoDB's times.

use std::ops::Range;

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

/// Returns when and how a call fails if no request gets a reply, and the backend has no primary
/// during these milliseconds.
fn without_primary(timeout: u64, job_wait: u64, outage: Range<u64>) -> (u128, String) {
    let (request_timeout, min_wait) = (ms(10_000), ms(job_wait));
    let config = WaitConfig { request_timeout, min_wait, ..config(Some(ms(timeout))) };
    let (mut wait, mut now) = (WaitMachine::new(config, AcquireMode::Enqueue, at(0)), at(0));
    let mut event = Event::Started { jitter: 0.0 };
    for _ in 0..MAX_STEPS {
        let is_down = (at(outage.start)..at(outage.end)).contains(&now);
        wait.set_known_outage(is_down.then(|| Error::unavailable("no primary")), now);
        (event, now) = match wait.handle(event, now) {
            Action::Wait(_, until) => (Event::Timer, until),
            Action::Fail(error) => return (at(0).until(now).as_millis(), error.to_string()),
            action => panic!("no answer isn't {action:?}"),
        };
    }
    panic!("it never gives up");
}

#[test]
fn g4_a_call_that_cannot_be_sent_ends_at_its_timeout_but_a_job_waits() {
    for (timeout, job_wait, outage, end, cause) in [
        (0, 0, 0..60_000, 1_000, "no primary"),
        (5_000, 0, 0..60_000, 5_000, "no primary"),
        (5_000, 0, 3_000..60_000, 5_000, "no primary"),
        (0, 5_000, 0..60_000, 10_000, "no primary"),
        (0, 30_000, 0..60_000, 30_000, "no primary"),
        // With a new primary, the request is in flight, and gets its whole time.
        (1_000, 0, 0..900, 10_000, "raise request_timeout"),
        // A planned switch doesn't fail a call that is already waiting for a slow reply.
        (0, 0, 1_900..2_800, 10_000, "raise request_timeout"),
    ] {
        let (ended, error) = without_primary(timeout, job_wait, outage);
        assert!(ended == end && error.contains(cause), "{timeout}: {ended} ms, {error}");
    }
}
