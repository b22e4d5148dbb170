//! Tests of a waiter whose server holds grants back after a restart or failover.

use super::*;

fn pause(millis: u64) -> Event {
    Event::Reply(Err(Error::unavailable("grants pause").mark_pause(ms(millis))))
}

#[test]
fn g4_a_try_outlasts_a_grace_period_that_follows_an_outage() {
    let mut wait = trying();
    let action = wait.handle(pause(1_500), at(1_900));
    assert!(matches!(action, Action::Wait(None, until) if until == at(3_400)), "{action:?}");
    wait.handle(Event::Timer, at(3_400));
    assert_holds(wait.handle(granted(7, Validity::FullTtl), at(3_401)), 7, 3_400, 33_098);
}

#[test]
fn g4_pauses_prolong_a_try_by_three_seconds_and_no_longer_timeout_at_all() {
    for (timeout, expected) in [(0, 5_000), (8_000, 8_000)] {
        let mut wait = started(config(Some(ms(timeout))), AcquireMode::Enqueue, 0.0);
        let gave_up = (0..MAX_STEPS as u64).map(|step| step * 100).find(|now| {
            wait.handle(pause(100), at(*now));
            matches!(wait.handle(Event::Timer, at(now + 100)), Action::Fail(_))
        });
        assert_eq!(gave_up, Some(expected - 100));
    }
}

#[test]
fn g4_a_pause_does_not_shorten_the_outage_that_a_call_without_a_timeout_survives() {
    let mut wait = started(config(None), AcquireMode::Enqueue, 0.0);
    wait.handle(pause(2_500), at(0));
    let gave_up = (25..400).map(|step| step * 100).find(|now| {
        wait.handle(Event::Reply(Err(Error::unavailable("down"))), at(*now));
        matches!(wait.handle(Event::Timer, at(now + 100)), Action::Fail(_))
    });
    // The outage has begun at 2,500 ms.
    assert!(gave_up.is_some_and(|at| (32_500..33_500).contains(&at)), "{gave_up:?}");
}
