//! Tests of the limit of a local call's wait for room. Each call starts at 0.

use super::*;

const OVERLOAD: &str = "this client has more calls than the server answers";

fn local(timeout: Option<u64>, mode: AcquireMode) -> WaitMachine {
    WaitMachine::new(config(timeout.map(ms)), mode, at(0))
}

fn acquire(timeout: u64) -> WaitMachine {
    local(Some(timeout), AcquireMode::Enqueue)
}

/// Returns the news of a server that has just granted the lock to a call ahead.
fn grants(now: Instant) -> Contact {
    Contact::replied(now, false)
}

/// Checks a call that hasn't got its next step, as `Acquire::wait_locally` does.
fn check(
    wait: &mut WaitMachine,
    contact: &Contact,
    last_queued: Option<Instant>,
    now: Instant,
) -> Result<Instant> {
    wait.check_local_wait(contact, now.plus(ms(3_000)), now)?;
    wait.check_wait_for_room(last_queued, now)
}

/// Checks a call at each instant that it asks for. Returns its error and the time in milliseconds,
/// or `None` if it keeps waiting.
fn failure(
    wait: &mut WaitMachine,
    contact: impl Fn(Instant) -> Contact,
    last_queued: Option<Instant>,
    mut now: Instant,
) -> Option<(Error, u64)> {
    (0..MAX_STEPS).find_map(|_| {
        let next = check(wait, &contact(now), last_queued, now);
        next.map(|next| now = next).err().map(|error| (error, at(0).until(now).as_millis() as u64))
    })
}

/// Returns the time at which a call fails although the calls ahead keep getting grants.
#[track_caller]
fn time_of_overload(mut wait: WaitMachine, now: Instant) -> Option<u64> {
    let (error, time) = failure(&mut wait, grants, None, now)?;
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains(OVERLOAD), "{error}");
    assert_eq!(wait.leftover(), Leftover::None);
    Some(time)
}

/// Lets the call's timer fire late by `stall`, and returns that instant.
fn stall(wait: &mut WaitMachine, contact: impl Fn(Instant) -> Contact, stall: u64) -> Instant {
    let now = wait.owner.wake_at.plus(ms(stall));
    check(wait, &contact(now), None, now).unwrap();
    now
}

#[test]
fn the_limit_depends_on_the_mode_and_on_both_timeouts() {
    for (mode, timeout, request_timeout, limit) in [
        (AcquireMode::Enqueue, Some(1), 2_000, Some(2_000)),
        (AcquireMode::Enqueue, Some(1_000), 10_000, Some(10_000)),
        (AcquireMode::Enqueue, Some(5_000), 2_000, Some(5_000)),
        (AcquireMode::Enqueue, Some(600_000), 2_000, Some(600_000)),
        // `lock_all` has no time left for this name, but doesn't make a try.
        (AcquireMode::Enqueue, Some(0), 2_000, Some(2_000)),
        (AcquireMode::Try, Some(0), 2_000, Some(30_000)),
        (AcquireMode::Try, Some(0), 45_000, Some(45_000)),
        (AcquireMode::Enqueue, None, 2_000, None),
    ] {
        let config = WaitConfig { request_timeout: ms(request_timeout), ..config(timeout.map(ms)) };
        let wait = WaitMachine::new(config, mode, at(0));
        assert_eq!(time_of_overload(wait, at(0)), limit, "{mode:?}, {timeout:?}");
    }
}

#[test]
fn a_try_waits_locally_for_30_seconds_if_the_calls_ahead_get_replies() {
    let mut wait = local(Some(0), AcquireMode::Try);
    for now in (0..30_000).step_by(1_500) {
        let next = check(&mut wait, &grants(at(now)), None, at(now));
        assert_eq!(next.unwrap(), at((now + 2_000).min(30_000)));
    }
    assert_eq!(time_of_overload(wait, at(30_000)), Some(30_000));
}

#[test]
fn the_error_names_the_lock_the_server_and_the_wait() {
    let (error, _) = failure(&mut acquire(1_000), grants, None, at(0)).unwrap();
    let start = "lock \"a\": no request was sent to the server at db:1 within 2 s, because ";
    assert!(error.to_string().starts_with(&format!("{start}{OVERLOAD}; ")), "{error}");
}

#[test]
fn a_busy_lock_times_out_before_the_limit() {
    let busy = |now| Contact::replied(now, true);
    let (error, time) = failure(&mut acquire(1_000), busy, None, at(0)).unwrap();
    assert_eq!((error.kind(), time), (ErrorKind::Timeout, 1_000));
}

#[test]
fn a_semaphore_is_busy_if_the_backend_has_queued_a_call_although_each_last_reply_is_a_grant() {
    let before_the_call = Instant::from_nanos(at(0).as_nanos() - 1);
    for (last_queued, expected) in [
        (at(2_000), ErrorKind::Timeout),
        (at(0), ErrorKind::Timeout),
        (before_the_call, ErrorKind::Unavailable),
    ] {
        let (error, time) = failure(&mut acquire(2_000), grants, Some(last_queued), at(0)).unwrap();
        assert_eq!((error.kind(), time), (expected, 2_000), "{last_queued:?}");
    }
}

#[test]
fn a_silent_server_is_no_overload() {
    let silent = |_| Contact::default();
    for (timeout, mode, end) in [
        (Some(0), AcquireMode::Try, 2_000),
        (Some(1_000), AcquireMode::Enqueue, 2_000),
        (Some(5_000), AcquireMode::Enqueue, 5_000),
        (None, AcquireMode::Enqueue, 30_000),
    ] {
        let (error, time) = failure(&mut local(timeout, mode), silent, None, at(0)).unwrap();
        assert!(error.to_string().contains("did not reply"), "{error}");
        assert_eq!(time, end);
    }
}

#[test]
fn a_silent_server_gets_the_time_of_all_stalls() {
    let (mut wait, before_the_call) = (acquire(1_000), |_| grants(at(0)));
    check(&mut wait, &grants(at(0)), None, at(0)).unwrap();
    let now = (0..4).map(|_| stall(&mut wait, before_the_call, 5_000)).last().unwrap();
    let (error, time) = failure(&mut wait, before_the_call, None, now).unwrap();
    assert!(error.to_string().contains("did not reply"), "{error}");
    assert!(time > 22_000, "{time}");
}

#[test]
fn the_limit_reports_the_failure_of_the_last_request_ahead() {
    let missing = Error::no_reply("the server at db:1", ms(2_000));
    for ahead in [missing, Error::unavailable("connection reset")] {
        for last_queued in [None, Some(at(1))] {
            let failing = |now| Contact { last_reply: Some(now), ..Contact::failed(&ahead) };
            let (error, time) = failure(&mut acquire(1_000), failing, last_queued, at(0)).unwrap();
            assert_eq!((error.kind(), time), (ErrorKind::Unavailable, 2_000));
            assert_eq!(error.to_string(), format!("lock \"a\": {ahead}; gave up after 2 s"));
        }
    }
}

#[test]
fn the_limit_forgets_a_failure_that_a_reply_has_followed() {
    let mut wait = acquire(1_000);
    check(&mut wait, &Contact::failed(&Error::unavailable("reset")), None, at(0)).unwrap();
    assert_eq!(time_of_overload(wait, at(1_000)), Some(2_000));
}

#[test]
fn a_call_that_gets_its_step_at_the_limit_has_a_whole_request_timeout() {
    for (timeout, mode, limit) in
        [(1_000, AcquireMode::Enqueue, 2_000), (0, AcquireMode::Try, 30_000)]
    {
        let mut wait = local(Some(timeout), mode);
        wait.check_local_wait(&grants(at(limit)), Instant::NEVER, at(limit)).unwrap();
        let first = wait.handle(Event::Started { jitter: 0.0 }, at(limit));
        assert_waits(first, Some(mode), limit + 2_000);
        assert_fails(wait.handle(Event::Timer, at(limit + 2_000)), ErrorKind::Unavailable);
    }
}

#[test]
fn only_the_longest_stall_extends_the_limit() {
    // The grace is as long as the stall, but at most the request timeout.
    for (stalls, credit) in [
        (&[49][..], 0),
        (&[300], 600),
        (&[60_000], 62_000),
        (&[60_000, 100], 62_000),
        (&[100, 60_000], 62_000),
        (&[300, 300, 300], 600),
    ] {
        let mut wait = acquire(10_000);
        check(&mut wait, &grants(at(0)), None, at(0)).unwrap();
        let now = stalls.iter().map(|length| stall(&mut wait, grants, *length)).last().unwrap();
        assert_eq!(time_of_overload(wait, now), Some(10_000 + credit), "{stalls:?}");
    }
}
