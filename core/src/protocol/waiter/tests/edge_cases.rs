//! Tests of exact limits, and of rare orders of events.

use super::*;

fn rejected() -> Event {
    Event::Reply(Err(Error::invalid("rejected")))
}

#[test]
fn a_waiter_reports_its_start_and_its_queue_entry() {
    let mut wait = waiting();
    assert_eq!((wait.started(), wait.is_queued()), (at(0), false));
    wait.handle(queued(), at(1));
    assert!(wait.is_queued());
}

#[test]
fn g7_a_rejected_request_needs_a_cleanup_only_after_an_earlier_one() {
    for (earlier, expected) in [
        (Event::Timer, Leftover::None),
        (queued(), Leftover::Entry),
        (granted(7, Validity::FullTtl), Leftover::Entry),
        (transient_error(), Leftover::Unanswered),
    ] {
        let mut wait = waiting();
        wait.handle(earlier, at(16_000));
        wait.handle(push(), at(16_000));
        assert_fails(wait.handle(rejected(), at(16_000)), ErrorKind::InvalidArgument);
        assert_eq!(wait.leftover(), expected);
    }
}

#[test]
fn g2_a_grant_is_only_repeated_after_half_its_ttl_and_with_time_for_the_reply() {
    for (arrival, holds) in [(750, true), (751, false), (1_000, true)] {
        let config = WaitConfig { ttl: ms(1_500), ..config(Some(ms(2_000))) };
        let mut wait = started(config, AcquireMode::Enqueue, 0.0);
        let action = wait.handle(granted(7, Validity::FullTtl), at(arrival));
        assert_eq!(matches!(action, Action::Hold(_)), holds, "at {arrival}");
    }
}

#[test]
fn a_long_timeout_leaves_time_to_repeat_the_first_request() {
    let config = WaitConfig { ttl: ms(300), ..config(Some(ms(2_001))) };
    assert_eq!(started(config, AcquireMode::Enqueue, 0.0).request_timeout(), ms(100));
}

#[test]
fn g4_the_next_poll_depends_on_the_holders_expiry_and_the_jitter() {
    for (schedule, first, left, next) in [
        (PollSchedule::FAST, true, 2_099, 2_100),
        (PollSchedule::FAST, true, 2_100, 2_100),
        (PollSchedule::FAST, true, 2_050, 2_051),
        (PollSchedule::FAST, false, 0, 10),
        (PollSchedule::FAST, false, 1_999, 2_074),
        (PollSchedule::SLOW, false, 2_000, 10_500),
    ] {
        let mut wait = started(WaitConfig { schedule, ..config(None) }, AcquireMode::Enqueue, 0.5);
        let queued = Queued { remaining: Some(ms(left)), first, foreign: false };
        assert_waits(
            wait.handle(Event::Reply(Ok(AcquireReply::Queued(queued))), at(0)),
            None,
            next,
        );
    }
}

#[test]
fn g7_the_last_stretch_at_a_full_queue_begins_at_half_the_timeout() {
    let mut wait = started(config(Some(ms(300))), AcquireMode::Enqueue, 0.0);
    assert_waits(wait.handle(Event::Reply(Ok(AcquireReply::Full)), at(150)), None, 300);
}

#[test]
fn an_older_reply_does_not_replace_a_newer_one() {
    let mut contact = Contact::replied(at(2), true);
    contact.merge(&Contact::replied(at(1), false));
    assert_eq!((contact.last_reply, contact.is_busy), (Some(at(2)), true));
}

#[test]
fn an_overdue_local_waiter_checks_for_a_reply_less_and_less_often() {
    let mut wait = WaitMachine::new(config(Some(ms(100))), AcquireMode::Enqueue, at(0));
    for (now, next) in [(0, 100), (100, 110), (110, 120), (120, 130), (130, 145)] {
        let check = wait.check_local_wait(&Contact::default(), Instant::NEVER, at(now));
        assert_eq!(check.unwrap(), at(next));
    }
}

#[test]
fn a_local_waiter_gets_a_reply_to_its_first_attempt_but_not_after_a_restart() {
    let mut wait = WaitMachine::new(config(Some(ms(100))), AcquireMode::Enqueue, at(0));
    wait.check_local_wait(&Contact::replied(at(0), true), Instant::NEVER, at(0)).unwrap();
    let start = || Event::Started { jitter: 0.0 };
    assert_waits(wait.handle(start(), at(90)), Some(AcquireMode::Enqueue), 2_090);
    wait.handle(queued(), at(91));
    assert_waits(wait.handle(start(), at(92)), Some(AcquireMode::Enqueue), 100);
}

#[test]
fn a_late_first_reply_does_not_hide_that_a_local_waiter_found_the_lock_busy() {
    for (is_busy, expected) in [(true, ErrorKind::Timeout), (false, ErrorKind::Unavailable)] {
        let mut wait = WaitMachine::new(config(Some(ms(1_000))), AcquireMode::Enqueue, at(0));
        wait.check_local_wait(&Contact::replied(at(0), is_busy), at(0), at(0)).unwrap();
        let first = wait.handle(Event::Started { jitter: 0.0 }, at(0));
        assert_waits(first, Some(AcquireMode::Enqueue), 2_000);
        assert_fails(wait.handle(Event::Timer, at(2_000)), expected);
    }
}

#[test]
fn an_error_of_its_own_request_outweighs_that_a_local_waiter_found_the_lock_busy() {
    let mut wait = WaitMachine::new(config(Some(ms(1_000))), AcquireMode::Enqueue, at(0));
    wait.check_local_wait(&Contact::replied(at(0), true), at(0), at(0)).unwrap();
    wait.handle(Event::Started { jitter: 0.0 }, at(0));
    assert_fails(wait.handle(transient_error(), at(2_000)), ErrorKind::Unavailable);
}

#[test]
fn a_reply_shows_a_busy_lock_until_the_next_reply_is_overdue() {
    for (start, is_busy) in [(4_199, true), (4_200, false)] {
        let mut wait = WaitMachine::new(config(Some(ms(0))), AcquireMode::Enqueue, at(start));
        let check =
            wait.check_local_wait(&Contact::replied(at(0), true), Instant::NEVER, at(start));
        assert_eq!(check.is_err(), is_busy, "at {start}");
    }
}

#[test]
fn an_outage_of_a_whole_request_timeout_hides_a_busy_lock() {
    for (start, expected) in [(1_000, ErrorKind::Unavailable), (1_001, ErrorKind::Timeout)] {
        let mut timeouts = Timeouts::new(config(Some(ms(3_000))), at(0));
        timeouts.record_busy();
        timeouts.record_failure(Error::unavailable("down"), at(start));
        assert_eq!(timeouts.take_error(at(3_000)).unwrap().kind(), expected);
    }
}

/// Returns the error of a wait whose requests get no more replies.
fn error_in_silence(mut wait: WaitMachine, mut now: Instant) -> String {
    loop {
        match wait.handle(Event::Timer, now) {
            Action::Wait(_, until) => now = until,
            Action::Fail(error) => return error.to_string(),
            action => panic!("{action:?}"),
        }
    }
}

#[test]
fn a_missing_reply_names_the_server_and_the_whole_wait() {
    for (timeout, waited) in [(Some(ms(0)), "2 s"), (Some(ms(12_000)), "12 s"), (None, "30 s")] {
        let error = error_in_silence(started(config(timeout), AcquireMode::Enqueue, 0.0), at(0));
        let start = format!("lock \"a\": the server at db:1 did not reply within {waited}; ");
        assert!(error.starts_with(&start), "{error}");
    }
}

#[test]
fn a_queued_waiter_tells_the_silence_from_its_whole_wait() {
    let mut wait = started(config(Some(ms(12_000))), AcquireMode::Enqueue, 0.0);
    wait.handle(queued(), at(1_000));
    let error = error_in_silence(wait, at(1_000));
    assert!(error.contains("within 11 s; gave up after 12 s; "), "{error}");
}

#[test]
fn a_local_waiter_reports_its_own_wait_but_keeps_the_error_of_a_backend() {
    for (error, text) in [
        (Error::no_reply("the server at db:1", ms(2_000)), "did not reply within 12 s"),
        (Error::unavailable("connection refused"), "connection refused; gave up after 12 s"),
    ] {
        let mut wait = WaitMachine::new(config(Some(ms(12_000))), AcquireMode::Enqueue, at(0));
        let check = wait.check_local_wait(&Contact::failed(&error), Instant::NEVER, at(12_000));
        assert!(check.unwrap_err().to_string().contains(text), "{text}");
    }
}

/// Returns a wait whose first grant came after its ttl, and which has sent a second attempt.
fn after_expired_grant(timeout: Option<u64>, mode: AcquireMode) -> WaitMachine {
    let config = WaitConfig { ttl: ms(1_000), ..config(timeout.map(ms)) };
    let mut wait = started(config, mode, 0.0);
    assert!(matches!(wait.handle(granted(1, Validity::FullTtl), at(1_500)), Action::Restart));
    let action = wait.handle(Event::Started { jitter: 0.0 }, at(1_500));
    assert!(matches!(action, Action::Wait(Some(_), _)), "{action:?}");
    wait
}

#[test]
fn g4_a_call_without_time_does_not_report_its_expired_grant_as_another_holder() {
    for (timeout, mode, reply) in [
        (0, AcquireMode::Try, Event::Reply(Ok(AcquireReply::Busy))),
        (1_000, AcquireMode::Enqueue, queued()),
        (1_000, AcquireMode::Enqueue, Event::Reply(Ok(AcquireReply::Full))),
    ] {
        let action = after_expired_grant(Some(timeout), mode).handle(reply, at(1_510));
        let Action::Fail(error) = action else { panic!("{action:?}") };
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().starts_with("lock \"a\": the lease expired before"), "{error}");
    }
}

#[test]
fn g4_a_try_gets_the_lock_with_its_second_attempt_after_an_expired_grant() {
    let mut wait = after_expired_grant(Some(0), AcquireMode::Try);
    assert!(matches!(wait.handle(granted(2, Validity::FullTtl), at(1_510)), Action::Hold(_)));
}

#[test]
fn g4_a_call_with_time_left_believes_the_replies_after_an_expired_grant() {
    let mut wait = after_expired_grant(Some(5_000), AcquireMode::Enqueue);
    assert!(matches!(wait.handle(queued(), at(1_510)), Action::Wait(None, _)));
    wait.handle(push(), at(4_990));
    let Action::Fail(error) = wait.handle(queued(), at(5_000)) else { panic!("no timeout") };
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");

    // A resume has no timeout, and `Busy` tells it that the detached lease has ended.
    let mut resume = after_expired_grant(None, AcquireMode::Enqueue);
    assert!(matches!(resume.handle(Event::Reply(Ok(AcquireReply::Busy)), at(1_510)), Action::Busy));
}
