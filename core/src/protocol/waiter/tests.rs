//! Tests of the waiting rules, with plain numbers as instants.

use super::*;
use crate::error::ErrorKind;
use crate::protocol::timing::Validity;

const TTL: Duration = ms(30_000);
/// The claim window of this ttl minus its margin: 5 s - (50 ms + 2 ms).
const WINDOW: Duration = ms(4_948);

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(0).plus(ms(1_000_000 + millis))
}

fn limits(timeout: Option<Duration>) -> Limits {
    Limits {
        name: Name::new("a").unwrap(),
        ttl: TTL,
        pace: PollSchedule::FAST,
        timeout,
        connect: ms(5_000),
        request: ms(2_000),
    }
}

/// Returns a wait that sent its first look at 0.
fn asked(limits: Limits, first: AcquireMode, jitter: Duration) -> Wait {
    let mut wait = Wait::new(limits, first, at(0));
    let action = wait.on(Event::Begun { jitter }, at(0));
    assert!(matches!(action, Action::Wait(Some(mode), _) if mode == first), "{action:?}");
    wait
}

fn waiting() -> Wait {
    asked(limits(None), AcquireMode::Enqueue, ms(0))
}

fn queued(min_token: u64) -> Event {
    let queued = Queued { remaining: Some(TTL), min_token, first: false, foreign: false };
    Event::Answer(Ok(AcquireReply::Queued(queued)))
}

fn granted(token: u64, term: Validity) -> Event {
    Event::Answer(Ok(AcquireReply::Granted(Token::new(token).unwrap(), term)))
}

fn push(token: u64) -> Event {
    Event::Notification(Notification::Granted(token))
}

fn no_answer() -> Event {
    Event::Answer(Err(Error::unavailable("refused")))
}

#[track_caller]
fn assert_holds(action: Action, token: u64, sent: u64, deadline: u64, handed_over: bool) {
    let Action::Hold(grant) = action else { panic!("it doesn't hold: {action:?}") };
    let token = Token::new(token).unwrap();
    assert_eq!(grant, Grant { token, sent: at(sent), deadline: at(deadline), handed_over });
}

#[track_caller]
fn assert_waits(action: Action, look: Option<AcquireMode>, until: u64) {
    let Action::Wait(sent, instant) = action else { panic!("it doesn't wait: {action:?}") };
    assert_eq!((sent, instant), (look, at(until)));
}

#[track_caller]
fn assert_fails(action: Action, kind: ErrorKind) {
    let Action::Fail(error) = action else { panic!("it doesn't fail: {action:?}") };
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn g2_a_grant_counts_from_the_send_instant_of_its_request() {
    let action = waiting().on(granted(7, Validity::FullTtl), at(900));
    assert_holds(action, 7, 0, 29_698, false);
}

#[test]
fn g2_a_backend_may_say_until_when_a_lease_lasts() {
    let term = Validity::Until(at(500));
    // The lease is as short as after a handover, so it is renewed as soon.
    assert_holds(waiting().on(granted(7, term), at(499)), 7, 0, 500, true);
    assert!(matches!(waiting().on(granted(7, term), at(500)), Action::BeginAgain));
}

#[test]
fn g1_a_grant_that_arrives_after_its_deadline_is_not_a_lease() {
    let mut wait = waiting();
    // The machine was suspended, so no time limit ended the request.
    assert!(matches!(wait.on(granted(7, Validity::FullTtl), at(29_698)), Action::BeginAgain));
    assert_eq!(wait.leftover(), Leftover::Place, "the lapsed lease must be released");
}

#[test]
fn g1_a_push_counts_from_the_last_answered_look_and_for_the_claim_window() {
    let mut wait = waiting();
    wait.on(queued(5), at(1));
    assert_holds(wait.on(push(5), at(1_500)), 5, 0, WINDOW.as_millis() as u64, true);
}

#[test]
fn g1_a_push_before_any_answer_waits_for_it() {
    let mut wait = waiting();
    assert_waits(wait.on(push(5), at(1)), None, 2_000);
    assert_holds(wait.on(queued(5), at(2)), 5, 0, 4_948, true);
}

#[test]
fn g1_a_push_with_a_token_below_the_floor_is_an_old_grant() {
    let mut wait = waiting();
    wait.on(push(5), at(1));
    assert_waits(wait.on(queued(6), at(3)), None, 2_003);
    assert_waits(wait.on(push(5), at(4)), None, 2_003);
    assert_holds(wait.on(push(6), at(5)), 6, 0, 4_948, true);
}

#[test]
fn g1_a_waiter_looks_again_when_less_than_a_third_of_the_claim_window_is_left() {
    let mut wait = waiting();
    wait.on(queued(5), at(1));
    assert_waits(wait.on(push(5), at(3_300)), Some(AcquireMode::Poll), 5_300);
    // The look finds the lease and extends it to a full ttl.
    let action = wait.on(granted(5, Validity::FullTtl), at(3_301));
    assert_holds(action, 5, 3_300, 3_300 + 29_698, false);
}

#[test]
fn g1_a_short_ttl_bounds_the_claim_window() {
    let limits = Limits { ttl: ms(1_000), ..limits(None) };
    let mut wait = asked(limits, AcquireMode::Enqueue, ms(0));
    wait.on(queued(5), at(1));
    assert_holds(wait.on(push(5), at(2)), 5, 0, 988, true);
}

#[test]
fn g4_waiters_look_every_two_seconds_and_jitter_only_lengthens() {
    let mut wait = asked(limits(None), AcquireMode::Enqueue, ms(150));
    assert_waits(wait.on(queued(1), at(1)), None, 2_151);
    assert_waits(wait.on(Event::Time, at(2_151)), Some(AcquireMode::Poll), 4_151);
}

#[test]
fn g4_a_change_during_a_look_causes_another_look() {
    let mut wait = waiting();
    assert_waits(wait.on(Event::Notification(Notification::Changed), at(1)), None, 2_000);
    assert_waits(wait.on(queued(1), at(2)), Some(AcquireMode::Poll), 2_002);
}

#[test]
fn g4_the_first_in_line_also_looks_when_the_holders_time_is_over() {
    for (left, next) in [(400, 402), (9_000, 2_001)] {
        let queued =
            Queued { remaining: Some(ms(left)), min_token: 1, first: true, foreign: false };
        let action = waiting().on(Event::Answer(Ok(AcquireReply::Queued(queued))), at(1));
        assert_waits(action, None, next);
    }
}

#[test]
fn g4_the_first_behind_a_foreign_holder_polls_less_and_less_often() {
    let foreign = Queued { remaining: None, min_token: 1, first: true, foreign: true };
    let (mut wait, mut now) = (waiting(), 0);
    for pause in [10, 20, 40, 80, 160, 200, 200] {
        let action = wait.on(Event::Answer(Ok(AcquireReply::Queued(foreign))), at(now));
        assert_waits(action, None, now + pause);
        now += pause;
        assert_waits(wait.on(Event::Time, at(now)), Some(AcquireMode::Poll), now + 2_000);
    }
}

#[test]
fn g4_a_waiter_asks_a_full_queue_again_after_two_seconds() {
    let mut wait = asked(limits(None), AcquireMode::Enqueue, ms(9));
    assert_waits(wait.on(Event::Answer(Ok(AcquireReply::Full)), at(1)), None, 2_010);
    assert_waits(wait.on(Event::Time, at(2_010)), Some(AcquireMode::Enqueue), 4_010);
}

#[test]
fn g4_errors_are_tried_again_with_growing_pauses() {
    let (mut wait, mut now) = (waiting(), 0);
    for pause in [20, 40, 80, 160, 320, 640, 1_280, 2_000] {
        assert_waits(wait.on(no_answer(), at(now)), None, now + pause);
        now += pause;
        let Action::Wait(look, _) = wait.on(Event::Time, at(now)) else { panic!() };
        assert_eq!(look, Some(AcquireMode::Enqueue));
    }
}

#[test]
fn g4_a_busy_server_gets_more_time_with_each_request_up_to_the_ttl() {
    let mut wait = asked(Limits { ttl: ms(300), ..limits(None) }, AcquireMode::Enqueue, ms(0));
    for (now, until) in [(100, 300), (300, 600), (600, 900)] {
        assert_waits(wait.on(Event::Time, at(now)), Some(AcquireMode::Enqueue), until);
    }
    assert_holds(wait.on(granted(7, Validity::FullTtl), at(700)), 7, 600, 895, false);
    let attempt = asked(Limits { ttl: ms(300), ..limits(None) }, AcquireMode::Try, ms(0));
    assert_eq!(attempt.request_limit(), ms(300));
}

#[test]
fn g5_an_owner_id_that_is_gone_begins_again_and_a_try_never_waits() {
    let mut wait = waiting();
    wait.on(queued(1), at(1));
    wait.on(Event::Time, at(2_001));
    assert!(matches!(
        wait.on(Event::Answer(Ok(AcquireReply::Gone)), at(2_002)),
        Action::BeginAgain
    ));
    assert_eq!(wait.leftover(), Leftover::None);
    let mut attempt = asked(limits(None), AcquireMode::Try, ms(0));
    assert!(matches!(attempt.on(Event::Answer(Ok(AcquireReply::Busy)), at(1)), Action::Busy));
    assert_eq!(attempt.leftover(), Leftover::None);
    assert_fails(
        asked(limits(None), AcquireMode::Try, ms(0)).on(no_answer(), at(1)),
        ErrorKind::Unavailable,
    );
}

#[test]
fn g7_a_request_without_an_answer_leaves_a_mark() {
    let mut wait = waiting();
    assert_eq!(wait.leftover(), Leftover::Place);
    assert_waits(wait.on(Event::Time, at(2_000)), Some(AcquireMode::Enqueue), 4_000);
    wait.on(Event::Answer(Ok(AcquireReply::Gone)), at(2_001));
    assert_eq!(wait.leftover(), Leftover::Unanswered);
}

#[test]
fn a_wait_that_got_an_answer_times_out_and_one_without_finds_the_backend_unavailable() {
    let mut wait = asked(limits(Some(ms(1_000))), AcquireMode::Enqueue, ms(0));
    assert_waits(wait.on(queued(1), at(1)), None, 1_000);
    assert_fails(wait.on(Event::Time, at(1_000)), ErrorKind::Timeout);
    let mut unheard = asked(limits(Some(ms(1_000))), AcquireMode::Enqueue, ms(0));
    assert_fails(unheard.on(Event::Time, at(1_000)), ErrorKind::Unavailable);
    let mut hasty = asked(limits(Some(ms(5))), AcquireMode::Enqueue, ms(0));
    assert_fails(hasty.on(Event::Time, at(5)), ErrorKind::Timeout);
    let mut refused = asked(limits(Some(ms(50))), AcquireMode::Enqueue, ms(0));
    refused.on(no_answer(), at(1));
    assert_fails(refused.on(Event::Time, at(50)), ErrorKind::Unavailable);
    let mut refused = asked(limits(None), AcquireMode::Enqueue, ms(0));
    refused.on(no_answer(), at(1));
    assert_fails(refused.on(Event::Time, at(5_000)), ErrorKind::Unavailable);
}

#[test]
fn a_waiter_tolerates_an_outage_of_30_seconds_once_it_was_answered() {
    let mut wait = waiting();
    wait.on(queued(1), at(0));
    wait.on(Event::Time, at(2_000));
    wait.on(no_answer(), at(2_000));
    let mut now = 2_000;
    while now < 32_000 {
        let Action::Wait(_, until) = wait.on(Event::Time, at(now)) else { panic!("at {now}") };
        now = at(0).until(until).as_millis() as u64;
    }
    assert_fails(wait.on(Event::Time, at(now)), ErrorKind::Unavailable);
    assert_eq!(now, 32_000);
}

#[test]
fn an_answer_that_arrived_while_the_process_was_stopped_counts() {
    let mut wait = asked(limits(Some(ms(60_000))), AcquireMode::Enqueue, ms(0));
    // The request timed out at 2 s, and the wait for a first answer at 5 s. But the process was
    // stopped.
    assert_waits(wait.on(Event::Time, at(7_000)), None, 7_050);
    assert_holds(wait.on(granted(7, Validity::FullTtl), at(7_001)), 7, 0, 29_698, false);
}
