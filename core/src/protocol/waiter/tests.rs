//! Tests of the waiter's decisions, with plain numbers as instants.

use super::*;
use crate::error::ErrorKind;

const TTL: Duration = ms(30_000);
/// The claim window of this ttl minus its margin: 5 s - (50 ms + 2 ms).
const WINDOW: Duration = ms(4_948);

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(ms(1_000_000 + millis))
}

fn config(timeout: Option<Duration>) -> WaitConfig {
    WaitConfig {
        name: Name::new("a").unwrap(),
        ttl: TTL,
        schedule: PollSchedule::FAST,
        timeout,
        connect_timeout: ms(5_000),
        request_timeout: ms(2_000),
    }
}

/// Returns a wait that sent its first attempt at 0.
fn started(config: WaitConfig, first: AcquireMode, jitter: f64) -> WaitMachine {
    let mut wait = WaitMachine::new(config, first, at(0));
    let action = wait.handle(Event::Started { jitter }, at(0));
    assert!(matches!(action, Action::Wait(Some(mode), _) if mode == first), "{action:?}");
    wait
}

fn waiting() -> WaitMachine {
    started(config(None), AcquireMode::Enqueue, 0.0)
}

fn queued(min_token: u64) -> Event {
    let queued = Queued { remaining: Some(TTL), min_token, first: false, foreign: false };
    Event::Reply(Ok(AcquireReply::Queued(queued)))
}

fn granted(token: u64, validity: Validity) -> Event {
    Event::Reply(Ok(AcquireReply::Granted(Token::new(token).unwrap(), validity)))
}

fn push(token: u64) -> Event {
    Event::Notification(Notification::Changed)
}

fn transient_error() -> Event {
    Event::Reply(Err(Error::unavailable("connection reset")))
}

#[track_caller]
fn assert_holds(action: Action, token: u64, sent: u64, deadline: u64, handed_over: bool) {
    let Action::Hold(grant) = action else { panic!("it doesn't hold: {action:?}") };
    let token = Token::new(token).unwrap();
    assert_eq!(grant, Grant { token, sent: at(sent), deadline: at(deadline), handed_over });
}

#[track_caller]
fn assert_waits(action: Action, mode: Option<AcquireMode>, until: u64) {
    let Action::Wait(sent, instant) = action else { panic!("it doesn't wait: {action:?}") };
    assert_eq!((sent, instant), (mode, at(until)));
}

#[track_caller]
fn assert_fails(action: Action, kind: ErrorKind) {
    let Action::Fail(error) = action else { panic!("it doesn't fail: {action:?}") };
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn g2_a_grant_counts_from_the_send_instant_of_its_request() {
    let action = waiting().handle(granted(7, Validity::FullTtl), at(900));
    assert_holds(action, 7, 0, 29_698, false);
}

#[test]
fn g2_a_backend_may_give_the_deadline_of_a_lease() {
    let validity = Validity::Until(at(500));
    // The lease is as short as after a handover, so it is renewed as soon.
    assert_holds(waiting().handle(granted(7, validity), at(499)), 7, 0, 500, true);
    assert!(matches!(waiting().handle(granted(7, validity), at(500)), Action::Restart));
}

#[test]
fn g1_a_grant_that_arrives_after_its_deadline_is_not_a_lease() {
    let mut wait = waiting();
    // The machine was suspended, so no timeout ended the request.
    assert!(matches!(wait.handle(granted(7, Validity::FullTtl), at(29_698)), Action::Restart));
    assert_eq!(wait.leftover(), Leftover::Entry, "the expired lease must be released");
}

#[test]
fn g1_a_push_lasts_for_the_claim_window_from_the_last_attempt_with_a_reply() {
    let mut wait = waiting();
    wait.handle(queued(5), at(1));
    assert_holds(wait.handle(push(5), at(1_500)), 5, 0, WINDOW.as_millis() as u64, true);
}

#[test]
fn g1_a_push_before_the_first_reply_counts_only_after_that_reply() {
    let mut wait = waiting();
    assert_waits(wait.handle(push(5), at(1)), None, 2_000);
    assert_holds(wait.handle(queued(5), at(2)), 5, 0, 4_948, true);
}

#[test]
fn g1_a_push_with_a_token_below_min_token_is_an_old_grant() {
    let mut wait = waiting();
    wait.handle(push(5), at(1));
    assert_waits(wait.handle(queued(6), at(3)), None, 2_003);
    assert_waits(wait.handle(push(5), at(4)), None, 2_003);
    assert_holds(wait.handle(push(6), at(5)), 6, 0, 4_948, true);
}

#[test]
fn g1_a_waiter_polls_when_less_than_a_third_of_the_claim_window_is_left() {
    let mut wait = waiting();
    wait.handle(queued(5), at(1));
    assert_waits(wait.handle(push(5), at(3_300)), Some(AcquireMode::Poll), 5_300);
    // The poll finds the lease and extends it to a full ttl.
    let action = wait.handle(granted(5, Validity::FullTtl), at(3_301));
    assert_holds(action, 5, 3_300, 3_300 + 29_698, false);
}

#[test]
fn g1_a_short_ttl_bounds_the_claim_window() {
    let config = WaitConfig { ttl: ms(1_000), ..config(None) };
    let mut wait = started(config, AcquireMode::Enqueue, 0.0);
    wait.handle(queued(5), at(1));
    assert_holds(wait.handle(push(5), at(2)), 5, 0, 988, true);
}

#[test]
fn g4_waiters_poll_every_two_seconds_plus_jitter() {
    let mut wait = started(config(None), AcquireMode::Enqueue, 0.75);
    assert_waits(wait.handle(queued(1), at(1)), None, 2_151);
    assert_waits(wait.handle(Event::Timer, at(2_151)), Some(AcquireMode::Poll), 4_151);
}

#[test]
fn g4_a_change_during_an_attempt_causes_another_poll() {
    let mut wait = waiting();
    assert_waits(wait.handle(Event::Notification(Notification::Changed), at(1)), None, 2_000);
    assert_waits(wait.handle(queued(1), at(2)), Some(AcquireMode::Poll), 2_002);
}

#[test]
fn g4_the_first_waiter_also_polls_when_the_holders_lease_expires() {
    for (left, next) in [(400, 402), (9_000, 2_001)] {
        let queued =
            Queued { remaining: Some(ms(left)), min_token: 1, first: true, foreign: false };
        let action = waiting().handle(Event::Reply(Ok(AcquireReply::Queued(queued))), at(1));
        assert_waits(action, None, next);
    }
}

#[test]
fn g4_later_waiters_poll_within_a_second_after_the_holders_lease_expires() {
    for (left, next) in [(400, 1_101), (1_900, 2_001), (9_000, 2_001)] {
        let queued =
            Queued { remaining: Some(ms(left)), min_token: 1, first: false, foreign: false };
        let action = waiting().handle(Event::Reply(Ok(AcquireReply::Queued(queued))), at(1));
        assert_waits(action, None, next);
    }
}

#[test]
fn g4_the_first_waiter_behind_a_foreign_holder_polls_less_and_less_often() {
    let foreign = Queued { remaining: None, min_token: 1, first: true, foreign: true };
    let (mut wait, mut now) = (waiting(), 0);
    for delay in [10, 20, 40, 80, 160, 200, 200] {
        let action = wait.handle(Event::Reply(Ok(AcquireReply::Queued(foreign))), at(now));
        assert_waits(action, None, now + delay);
        now += delay;
        assert_waits(wait.handle(Event::Timer, at(now)), Some(AcquireMode::Poll), now + 2_000);
    }
}

#[test]
fn g4_a_waiter_retries_a_full_queue_with_a_growing_delay() {
    let (mut wait, mut now) = (started(config(None), AcquireMode::Enqueue, 0.0), 0);
    for next in [200, 400, 800, 1_600, 3_200, 5_200, 7_200] {
        assert_waits(wait.handle(Event::Reply(Ok(AcquireReply::Full)), at(now)), None, next);
        assert_waits(wait.handle(Event::Timer, at(next)), Some(AcquireMode::Enqueue), next + 2_000);
        now = next;
    }
}

#[test]
fn g7_a_waiter_at_a_full_queue_sends_nothing_in_its_last_stretch() {
    let full = || Event::Reply(Ok(AcquireReply::Full));
    let mut wait = started(config(Some(ms(300))), AcquireMode::Enqueue, 0.0);
    assert_waits(wait.handle(full(), at(1)), None, 150);
    assert_waits(wait.handle(Event::Timer, at(150)), Some(AcquireMode::Enqueue), 300);
    assert_waits(wait.handle(full(), at(151)), None, 300);
    let action = wait.handle(Event::Timer, at(300));
    assert!(matches!(action, Action::Fail(error) if error.kind() == ErrorKind::Timeout));
    assert_eq!(wait.leftover(), Leftover::None);
}

#[test]
fn g4_jitter_shortens_each_backoff_by_up_to_a_half() {
    let mut wait = started(config(None), AcquireMode::Enqueue, 1.0);
    assert_waits(wait.handle(Event::Reply(Err(Error::unavailable("down"))), at(0)), None, 10);
    assert_waits(wait.handle(Event::Timer, at(10)), Some(AcquireMode::Enqueue), 2_010);
    assert_waits(wait.handle(Event::Reply(Ok(AcquireReply::Full)), at(10)), None, 110);
}

#[test]
fn g4_errors_are_retried_with_exponential_backoff() {
    let (mut wait, mut now) = (waiting(), 0);
    for delay in [20, 40, 80, 160, 320, 640, 1_280, 2_000] {
        assert_waits(wait.handle(transient_error(), at(now)), None, now + delay);
        now += delay;
        let Action::Wait(mode, _) = wait.handle(Event::Timer, at(now)) else { panic!() };
        assert_eq!(mode, Some(AcquireMode::Enqueue));
    }
}

#[test]
fn g4_a_busy_server_gets_more_time_with_each_request_up_to_the_ttl() {
    let mut wait = started(WaitConfig { ttl: ms(300), ..config(None) }, AcquireMode::Enqueue, 0.0);
    for (now, until) in [(100, 300), (300, 600), (600, 900)] {
        assert_waits(wait.handle(Event::Timer, at(now)), Some(AcquireMode::Enqueue), until);
    }
    assert_holds(wait.handle(granted(7, Validity::FullTtl), at(700)), 7, 600, 895, false);
    let attempt = started(WaitConfig { ttl: ms(300), ..config(None) }, AcquireMode::Try, 0.0);
    assert_eq!(attempt.request_timeout(), ms(300));
}

#[test]
fn g5_an_owner_id_that_is_gone_restarts_and_a_try_never_waits() {
    let mut wait = waiting();
    wait.handle(queued(1), at(1));
    wait.handle(Event::Timer, at(2_001));
    assert!(matches!(
        wait.handle(Event::Reply(Ok(AcquireReply::Gone)), at(2_002)),
        Action::Restart
    ));
    assert_eq!(wait.leftover(), Leftover::None);
    let mut attempt = started(config(None), AcquireMode::Try, 0.0);
    assert!(matches!(attempt.handle(Event::Reply(Ok(AcquireReply::Busy)), at(1)), Action::Busy));
    assert_eq!(attempt.leftover(), Leftover::None);
    assert_fails(
        started(config(None), AcquireMode::Try, 0.0).handle(transient_error(), at(1)),
        ErrorKind::Unavailable,
    );
}

#[test]
fn g7_an_unanswered_request_needs_a_tombstone() {
    let mut wait = waiting();
    assert_eq!(wait.leftover(), Leftover::Entry);
    assert_waits(wait.handle(Event::Timer, at(2_000)), Some(AcquireMode::Enqueue), 4_000);
    wait.handle(Event::Reply(Ok(AcquireReply::Gone)), at(2_001));
    assert_eq!(wait.leftover(), Leftover::Unanswered);
}

/// Fires each timer on time. Returns the instant at which the wait fails with `Unavailable`.
#[track_caller]
fn time_of_unavailable(wait: &mut WaitMachine, mut action: Action) -> Instant {
    let mut now = at(0);
    while let Action::Wait(_, until) = action {
        now = until;
        action = wait.handle(Event::Timer, now);
    }
    assert_fails(action, ErrorKind::Unavailable);
    now
}

#[test]
fn a_wait_ends_with_timeout_after_a_reply_and_with_unavailable_without_one() {
    let mut wait = started(config(Some(ms(1_000))), AcquireMode::Enqueue, 0.0);
    assert_waits(wait.handle(queued(1), at(1)), None, 1_000);
    assert_fails(wait.handle(Event::Timer, at(1_000)), ErrorKind::Timeout);
    let mut unanswered = started(config(Some(ms(1_000))), AcquireMode::Enqueue, 0.0);
    assert_fails(unanswered.handle(Event::Timer, at(1_000)), ErrorKind::Unavailable);
    let mut short = started(config(Some(ms(5))), AcquireMode::Enqueue, 0.0);
    assert_fails(short.handle(Event::Timer, at(5)), ErrorKind::Timeout);
    let mut failing = started(config(Some(ms(50))), AcquireMode::Enqueue, 0.0);
    failing.handle(transient_error(), at(1));
    assert_fails(failing.handle(Event::Timer, at(50)), ErrorKind::Unavailable);
    let mut failing = started(config(None), AcquireMode::Enqueue, 0.0);
    let action = failing.handle(transient_error(), at(1));
    assert_eq!(time_of_unavailable(&mut failing, action), at(5_000));
}

#[test]
fn a_waiter_tolerates_an_outage_of_30_seconds_after_its_first_reply() {
    let mut wait = waiting();
    wait.handle(queued(1), at(0));
    wait.handle(Event::Timer, at(2_000));
    wait.handle(transient_error(), at(2_000));
    let mut now = 2_000;
    while now < 32_000 {
        let Action::Wait(_, until) = wait.handle(Event::Timer, at(now)) else { panic!("at {now}") };
        now = at(0).until(until).as_millis() as u64;
    }
    assert_fails(wait.handle(Event::Timer, at(now)), ErrorKind::Unavailable);
    assert_eq!(now, 32_000);
}

#[test]
fn a_reply_that_arrived_while_the_process_was_stalled_counts() {
    let mut wait = started(config(Some(ms(60_000))), AcquireMode::Enqueue, 0.0);
    // The request timed out at 2 s, and the connect timeout ended at 5 s. But the process was
    // stalled.
    assert_waits(wait.handle(Event::Timer, at(7_000)), None, 9_000);
    assert_holds(wait.handle(granted(7, Validity::FullTtl), at(7_001)), 7, 0, 29_698, false);
}

#[test]
fn g2_any_grant_for_less_than_a_full_ttl_is_renewed_early() {
    for (until, is_short) in [(29_697, true), (29_698, false)] {
        let action = waiting().handle(granted(7, Validity::Until(at(until))), at(1));
        assert_holds(action, 7, 0, until, is_short);
    }
}

#[test]
fn g4_a_waiter_outlasts_servers_that_recover_within_the_retry_budget() {
    let mut wait = waiting();
    let recovering = Event::Reply(Err(Error::unavailable("no votes").mark_recovering()));
    let action = wait.handle(recovering, at(1));
    assert_eq!(time_of_unavailable(&mut wait, action), at(35_001));
}

#[test]
fn a_stall_is_no_outage_of_the_backend() {
    let mut wait = waiting();
    assert_waits(wait.handle(transient_error(), at(0)), None, 20);
    let action = wait.handle(Event::Timer, at(7_020));
    assert_eq!(time_of_unavailable(&mut wait, action), at(12_000));

    let mut wait = waiting();
    wait.handle(queued(1), at(0));
    wait.handle(Event::Timer, at(2_000));
    assert_waits(wait.handle(transient_error(), at(2_000)), None, 2_020);
    let action = wait.handle(Event::Timer, at(62_020));
    assert_eq!(time_of_unavailable(&mut wait, action), at(92_000));
}

#[test]
fn a_stall_barely_extends_the_timeout_of_the_caller() {
    let mut wait = started(config(Some(ms(3_000))), AcquireMode::Enqueue, 0.0);
    let action = wait.handle(Event::Timer, at(7_000));
    assert_eq!(time_of_unavailable(&mut wait, action), at(7_050));
}

#[test]
fn a_try_is_repeated_only_right_after_a_stall() {
    let mut wait = started(config(None), AcquireMode::Try, 0.0);
    assert_waits(wait.handle(transient_error(), at(7_000)), None, 7_020);
    assert_waits(wait.handle(Event::Timer, at(7_020)), Some(AcquireMode::Try), 9_020);
    assert_fails(wait.handle(transient_error(), at(9_000)), ErrorKind::Unavailable);
}

/// Returns what a waiter on the backend reports after these events, one each millisecond.
fn contact_after(events: impl IntoIterator<Item = Event>) -> Contact {
    let (mut wait, mut contact) = (waiting(), Contact::default());
    for (time, event) in (1..).zip(events) {
        wait.handle(event, at(time));
        contact.merge(&wait.take_news());
    }
    contact
}

/// Checks a local waiter at each instant that it asks for, and returns its error and the time.
fn local_failure(timeout: Option<Duration>, first: &Contact, later: &Contact) -> (ErrorKind, u64) {
    let mut wait = WaitMachine::new(config(timeout), AcquireMode::Enqueue, at(10));
    let (mut now, mut contact) = (at(10), first);
    loop {
        match wait.check_local_wait(contact, now.plus(ms(3_000)), now) {
            Ok(next) => (now, contact) = (next, later),
            Err(error) => return (error.kind(), at(10).until(now).as_millis() as u64),
        }
    }
}

#[test]
fn a_local_waiter_tells_a_busy_lock_from_an_outage() {
    let (silent, busy) = (Contact::default(), contact_after([queued(5)]));
    let poll = Event::Notification(Notification::Changed);
    let down = contact_after([queued(5), poll, transient_error()]);
    for (timeout, first, later, expected) in [
        (Some(ms(60_000)), &busy, &busy, (ErrorKind::Timeout, 60_000)),
        (Some(ms(60_000)), &down, &busy, (ErrorKind::Timeout, 60_000)),
        (Some(ms(1_000)), &busy, &down, (ErrorKind::Timeout, 1_000)),
        (Some(ms(1_000)), &silent, &silent, (ErrorKind::Unavailable, 1_000)),
        (Some(ms(1_000)), &down, &down, (ErrorKind::Unavailable, 1_000)),
        (None, &silent, &silent, (ErrorKind::Unavailable, 5_000)),
        (None, &down, &down, (ErrorKind::Unavailable, 5_000)),
        (None, &busy, &down, (ErrorKind::Unavailable, 33_000)),
    ] {
        assert_eq!(local_failure(timeout, first, later), expected, "{first:?}, then {later:?}");
    }
}

#[test]
fn an_old_reply_does_not_hide_a_frozen_backend_from_a_local_waiter() {
    let contact = contact_after([queued(5)]);
    for (start, expected) in [(4_000, ErrorKind::Timeout), (4_300, ErrorKind::Unavailable)] {
        let mut wait = WaitMachine::new(config(Some(ms(1_000))), AcquireMode::Enqueue, at(start));
        let end = wait.check_local_wait(&contact, Instant::NEVER, at(start)).unwrap();
        assert_eq!(wait.check_local_wait(&contact, end, end).unwrap_err().kind(), expected);
    }
}

#[test]
fn a_try_has_one_request_timeout_for_its_local_wait_and_its_request() {
    let mut wait = WaitMachine::new(config(None), AcquireMode::Try, at(10));
    for now in [10, 1_500] {
        let next = wait.check_local_wait(&contact_after([queued(5)]), at(9_000), at(now));
        assert_eq!(next.unwrap(), at(2_010));
    }
    let action = wait.handle(Event::Started { jitter: 0.0 }, at(1_500));
    assert_waits(action, Some(AcquireMode::Try), 2_010);
    assert_fails(wait.handle(Event::Timer, at(2_010)), ErrorKind::Unavailable);
}
