//! Tests of the waiter's decisions, with plain numbers as instants.

use super::*;
use crate::error::ErrorKind;
use crate::protocol::timing::Validity;

mod edge_cases;
mod jobs;
mod pauses;
mod room;
mod slow_server;

const TTL: Duration = ms(30_000);
/// A wait that never ends fails its test after this many events.
const MAX_STEPS: usize = 10_000;

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(ms(1_000_000 + millis))
}

fn config(timeout: Option<Duration>) -> WaitConfig {
    WaitConfig {
        name: Name::new("a").unwrap(),
        server: "the server at db:1".into(),
        ttl: TTL,
        schedule: PollSchedule::FAST,
        timeout,
        connect_timeout: ms(5_000),
        request_timeout: ms(2_000),
        retry_interval: ms(2_000),
        min_wait: Duration::ZERO,
    }
}

/// Returns a wait that sent its first attempt at 0.
fn started(config: WaitConfig, first: AcquireMode, jitter: f64) -> WaitMachine {
    let mut wait = WaitMachine::new(config, first, at(0));
    let action = wait.handle(Event::Started { jitter }, at(0));
    assert!(matches!(action, Action::Wait(Some(mode), _) if mode == first), "{action:?}");
    wait
}

fn trying() -> WaitMachine {
    started(config(Some(ms(0))), AcquireMode::Try, 0.0)
}

fn waiting() -> WaitMachine {
    started(config(None), AcquireMode::Enqueue, 0.0)
}

fn queued() -> Event {
    let queued = Queued { remaining: Some(TTL), first: false, foreign: false };
    Event::Reply(Ok(AcquireReply::Queued(queued)))
}

fn granted(token: u64, validity: Validity) -> Event {
    Event::Reply(Ok(AcquireReply::Granted(Token::new(token).unwrap(), validity)))
}

fn push() -> Event {
    Event::Notification(Notification::Changed)
}

fn transient_error() -> Event {
    Event::Reply(Err(Error::unavailable("connection reset")))
}

#[track_caller]
fn assert_holds(action: Action, token: u64, sent: u64, deadline: u64) {
    let Action::Hold(grant) = action else { panic!("it doesn't hold: {action:?}") };
    let token = Token::new(token).unwrap();
    assert_eq!(grant, Grant { token, sent: at(sent), deadline: at(deadline) });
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
    assert_holds(action, 7, 0, 29_698);
}

#[test]
fn g2_a_backend_may_give_the_deadline_of_a_lease() {
    let validity = Validity::Until(at(500));
    assert_holds(waiting().handle(granted(7, validity), at(499)), 7, 0, 500);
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
fn g2_a_grant_with_less_than_half_its_ttl_is_requested_once_more() {
    let config = WaitConfig { ttl: ms(2_000), ..config(Some(ms(2_000))) };
    let grant = || granted(7, Validity::FullTtl);
    let mut hurried = started(config.clone(), AcquireMode::Enqueue, 0.0);
    assert_holds(hurried.handle(grant(), at(1_900)), 7, 0, 1_978);

    let mut patient = started(WaitConfig { timeout: None, ..config }, AcquireMode::Enqueue, 0.0);
    let action = patient.handle(grant(), at(1_900));
    assert!(matches!(action, Action::Wait(Some(AcquireMode::Enqueue), _)), "{action:?}");
    assert_holds(patient.handle(grant(), at(3_000)), 7, 1_900, 3_878);
}

#[test]
fn g2_a_push_only_wakes_the_waiter_whose_poll_takes_the_full_ttl() {
    let mut wait = waiting();
    wait.handle(queued(), at(1));
    assert_waits(wait.handle(push(), at(1_500)), Some(AcquireMode::Poll), 3_500);
    assert_holds(wait.handle(granted(5, Validity::FullTtl), at(1_501)), 5, 1_500, 1_500 + 29_698);
}

#[test]
fn g4_waiters_poll_every_two_seconds_plus_jitter() {
    let mut wait = started(config(None), AcquireMode::Enqueue, 0.75);
    assert_waits(wait.handle(queued(), at(1)), None, 2_151);
    assert_waits(wait.handle(Event::Timer, at(2_151)), Some(AcquireMode::Poll), 4_151);
}

#[test]
fn g4_a_change_during_an_attempt_causes_another_poll() {
    let mut wait = waiting();
    assert_waits(wait.handle(Event::Notification(Notification::Changed), at(1)), None, 2_000);
    assert_waits(wait.handle(queued(), at(2)), Some(AcquireMode::Poll), 2_002);
}

#[test]
fn g4_the_first_waiter_also_polls_when_the_holders_lease_expires() {
    for (left, next) in [(400, 402), (9_000, 2_001)] {
        let queued = Queued { remaining: Some(ms(left)), first: true, foreign: false };
        let action = waiting().handle(Event::Reply(Ok(AcquireReply::Queued(queued))), at(1));
        assert_waits(action, None, next);
    }
}

#[test]
fn g4_later_waiters_poll_within_a_second_after_the_holders_lease_expires() {
    for (left, next) in [(400, 451), (1_990, 2_001), (9_000, 2_001)] {
        let queued = Queued { remaining: Some(ms(left)), first: false, foreign: false };
        let action = waiting().handle(Event::Reply(Ok(AcquireReply::Queued(queued))), at(1));
        assert_waits(action, None, next);
    }
}

#[test]
fn g4_the_first_waiter_behind_a_foreign_holder_polls_less_and_less_often() {
    let foreign = Queued { remaining: None, first: true, foreign: true };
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
    for delay in [20, 40, 80, 160, 320, 640, 1_000, 1_000] {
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
    assert_holds(wait.handle(granted(7, Validity::FullTtl), at(700)), 7, 600, 895);
    let attempt =
        started(WaitConfig { ttl: ms(300), ..config(Some(ms(0))) }, AcquireMode::Try, 0.0);
    assert_eq!(attempt.request_timeout(), ms(300));
}

#[test]
fn g2_a_late_grant_counts_from_its_own_request() {
    let config = WaitConfig { request_timeout: ms(10_000), ..config(Some(ms(0))) };
    let mut wait = started(config, AcquireMode::Try, 0.0);
    assert_waits(wait.handle(Event::Timer, at(2_000)), Some(AcquireMode::Try), 4_000);
    let Event::Reply(grant) = granted(7, Validity::FullTtl) else { unreachable!() };
    assert_holds(wait.handle(Event::LateReply(at(0), grant), at(3_000)), 7, 0, 29_698);
    assert_eq!(wait.leftover(), Leftover::Unanswered);
}

#[test]
fn g5_an_owner_id_that_is_gone_restarts_and_a_try_never_waits() {
    let mut wait = waiting();
    wait.handle(queued(), at(1));
    wait.handle(Event::Timer, at(2_001));
    assert!(matches!(
        wait.handle(Event::Reply(Ok(AcquireReply::Gone)), at(2_002)),
        Action::Restart
    ));
    assert_eq!(wait.leftover(), Leftover::None);
    let mut attempt = trying();
    assert!(matches!(attempt.handle(Event::Reply(Ok(AcquireReply::Busy)), at(1)), Action::Busy));
    assert_eq!(attempt.leftover(), Leftover::None);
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
    for _ in 0..MAX_STEPS {
        let Action::Wait(_, until) = action else { break };
        now = until;
        action = wait.handle(Event::Timer, now);
    }
    assert_fails(action, ErrorKind::Unavailable);
    now
}

#[test]
fn the_first_attempt_gets_its_reply_whatever_the_timeout() {
    let short = || started(config(Some(ms(5))), AcquireMode::Enqueue, 0.0);
    let mut free = short();
    assert_waits(free.handle(Event::Timer, at(5)), None, 2_000);
    assert_holds(free.handle(granted(7, Validity::FullTtl), at(1_999)), 7, 0, 29_698);
    assert_fails(short().handle(queued(), at(30)), ErrorKind::Timeout);
    assert_fails(short().handle(Event::Timer, at(2_000)), ErrorKind::Unavailable);
}

#[test]
fn an_acquire_retries_until_its_timeout_or_for_30_seconds() {
    for (timeout, min_wait, end) in [
        (Some(ms(50)), 0, 2_000),
        (Some(ms(9_000)), 0, 9_000),
        (Some(ms(600_000)), 0, 600_000),
        (None, 0, 30_000),
        (Some(ms(50)), 5_000, 5_000),
        (Some(ms(600_000)), 5_000, 600_000),
        (None, 5_000, 30_000),
        (None, 60_000, 60_000),
    ] {
        let config = WaitConfig { min_wait: ms(min_wait), ..config(timeout) };
        let mut wait = started(config, AcquireMode::Enqueue, 0.0);
        let action = wait.handle(transient_error(), at(1));
        assert_eq!(time_of_unavailable(&mut wait, action), at(end));
    }
}

#[test]
fn a_queued_waiter_times_out_unless_an_outage_hides_the_lock() {
    let mut wait = started(config(Some(ms(1_000))), AcquireMode::Enqueue, 0.0);
    assert_waits(wait.handle(queued(), at(1)), None, 1_000);
    assert_fails(wait.handle(Event::Timer, at(1_000)), ErrorKind::Timeout);
    let mut wait = started(config(Some(ms(60_000))), AcquireMode::Enqueue, 0.0);
    let action = wait.handle(queued(), at(1));
    assert_eq!(time_of_unavailable(&mut wait, action), at(60_000));
}

#[test]
fn a_waiter_tolerates_an_outage_of_30_seconds_after_its_first_reply() {
    let mut wait = waiting();
    wait.handle(queued(), at(0));
    wait.handle(Event::Timer, at(2_000));
    let action = wait.handle(transient_error(), at(2_000));
    assert_eq!(time_of_unavailable(&mut wait, action), at(32_000));
}

#[test]
fn a_reply_that_arrived_while_the_process_was_stalled_counts() {
    let mut wait = started(config(Some(ms(60_000))), AcquireMode::Enqueue, 0.0);
    // The request timed out at 2 s, but the process was stalled.
    assert_waits(wait.handle(Event::Timer, at(7_000)), None, 9_000);
    assert_holds(wait.handle(granted(7, Validity::FullTtl), at(7_001)), 7, 0, 29_698);
}

#[test]
fn g4_a_waiter_outlasts_servers_that_recover_within_the_retry_budget() {
    let mut wait = waiting();
    let recovering = Event::Reply(Err(Error::unavailable("no votes").mark_recovering()));
    let action = wait.handle(recovering, at(1));
    assert_eq!(time_of_unavailable(&mut wait, action), at(35_000));
}

#[test]
fn a_stall_is_no_outage_of_the_backend() {
    let mut wait = waiting();
    assert_waits(wait.handle(transient_error(), at(0)), None, 20);
    let action = wait.handle(Event::Timer, at(7_020));
    assert_eq!(time_of_unavailable(&mut wait, action), at(37_000));

    let mut wait = waiting();
    wait.handle(queued(), at(0));
    wait.handle(Event::Timer, at(2_000));
    assert_waits(wait.handle(transient_error(), at(2_000)), None, 2_020);
    let action = wait.handle(Event::Timer, at(62_020));
    assert_eq!(time_of_unavailable(&mut wait, action), at(92_000));
}

#[test]
fn a_stall_barely_extends_the_timeout_of_a_queued_waiter() {
    let mut wait = started(config(Some(ms(3_000))), AcquireMode::Enqueue, 0.0);
    wait.handle(queued(), at(0));
    wait.handle(Event::Timer, at(2_000));
    assert_waits(wait.handle(Event::Timer, at(7_000)), None, 7_050);
    assert_fails(wait.handle(Event::Timer, at(7_050)), ErrorKind::Timeout);
}

#[test]
fn g8_a_try_is_repeated_within_the_request_timeout() {
    let mut wait = trying();
    assert_waits(wait.handle(transient_error(), at(1)), None, 21);
    assert_waits(wait.handle(Event::Timer, at(21)), Some(AcquireMode::Try), 2_000);
    assert!(matches!(wait.handle(Event::Reply(Ok(AcquireReply::Busy)), at(22)), Action::Busy));
    assert_eq!(wait.leftover(), Leftover::Unanswered);
}

#[test]
fn a_try_whose_grant_has_expired_does_not_report_a_busy_lock() {
    let action = trying().handle(granted(7, Validity::Until(at(1))), at(2));
    assert!(matches!(action, Action::Restart));
}

#[test]
fn a_try_gets_its_request_timeout_again_after_a_stall() {
    let mut wait = trying();
    assert_waits(wait.handle(transient_error(), at(7_000)), None, 7_020);
    assert_waits(wait.handle(Event::Timer, at(7_020)), Some(AcquireMode::Try), 9_000);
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
    for _ in 0..MAX_STEPS {
        match wait.check_local_wait(contact, now.plus(ms(3_000)), now) {
            Ok(next) => (now, contact) = (next, later),
            Err(error) => return (error.kind(), at(10).until(now).as_millis() as u64),
        }
    }
    panic!("the wait never ends");
}

#[test]
fn a_local_waiter_tells_a_busy_lock_from_an_outage() {
    let (silent, busy) = (Contact::default(), contact_after([queued()]));
    let poll = Event::Notification(Notification::Changed);
    let down = contact_after([queued(), poll, transient_error()]);
    for (timeout, first, later, expected) in [
        (Some(ms(60_000)), &busy, &busy, (ErrorKind::Timeout, 60_000)),
        (Some(ms(60_000)), &down, &busy, (ErrorKind::Timeout, 60_000)),
        (Some(ms(1_000)), &busy, &down, (ErrorKind::Timeout, 1_000)),
        (Some(ms(1_000)), &silent, &silent, (ErrorKind::Unavailable, 2_000)),
        (Some(ms(1_000)), &down, &down, (ErrorKind::Unavailable, 2_000)),
        (None, &silent, &silent, (ErrorKind::Unavailable, 30_000)),
        (None, &down, &down, (ErrorKind::Unavailable, 30_000)),
        (None, &busy, &down, (ErrorKind::Unavailable, 33_000)),
    ] {
        assert_eq!(local_failure(timeout, first, later), expected, "{first:?}, then {later:?}");
    }
}

#[test]
fn an_old_reply_does_not_hide_a_frozen_backend_from_a_local_waiter() {
    let contact = contact_after([queued()]);
    for (start, expected) in [(4_000, ErrorKind::Timeout), (4_300, ErrorKind::Unavailable)] {
        let mut wait = WaitMachine::new(config(Some(ms(3_000))), AcquireMode::Enqueue, at(start));
        let end = wait.check_local_wait(&contact, Instant::NEVER, at(start)).unwrap();
        assert_eq!(wait.check_local_wait(&contact, end, end).unwrap_err().kind(), expected);
    }
}
