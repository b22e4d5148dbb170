//! Tests of a turn in its local queue, with plain numbers as instants.

use super::*;
use crate::protocol::local_queue::{Call, Ending, LocalQueue, NextStep, Stage};

type Queue = LocalQueue<CallNumber>;

fn at(millis: u64) -> Instant {
    Instant::default().plus(Duration::from_millis(millis))
}

fn key() -> TurnKey {
    TurnKey::new(Duration::from_secs(30), None)
}

fn turn(deadline: u64, arrival: u64) -> Turn {
    let grant = Grant { token: Token::new_clamped(100), sent: at(0), deadline: at(deadline) };
    Turn::new(key(), 0, grant, at(arrival))
}

/// Returns a queue in which call 0 holds the token 100. The waiters are numbered from 1.
fn held_with(waiters: &[Option<TurnKey>]) -> Queue {
    let mut queue = Queue::new(at(0));
    queue.turn = Some(turn(30_000, 0));
    for (number, &turn_key) in (1..).zip(waiters) {
        let (started, deadline) = (at(0), Instant::NEVER);
        let call = Call { number, limit: 1, burst: 4, is_try: false, turn_key, started, deadline };
        queue.join(call, || number, started);
    }
    queue
}

/// Like [`held_with`], but call 1 has the offer.
fn offered_with(waiters: &[Option<TurnKey>]) -> Queue {
    let mut queue = held_with(waiters);
    assert!(queue.pass_on(0, at(0)));
    assert_eq!(queue.advance(at(0)), [(1, NextStep::Claim)]);
    queue
}

#[test]
fn g3_sixteen_callers_get_the_tokens_of_one_block_in_order() {
    let mut queue = held_with(&[Some(key()); 20]);
    for number in 1..16 {
        assert_eq!(queue.advance(at(0)), []);
        assert!(queue.pass_on(number - 1, at(0)));
        assert_eq!(queue.advance(at(0)), [(number, NextStep::Claim)]);
        assert_eq!(queue.claim(number, at(0)), Token::new(100 + number));
    }
    assert!(!queue.pass_on(15, at(0)));
    queue.leave(15, Ending::GaveUp, at(0));
    assert_eq!(queue.advance(at(0)), [(16, NextStep::Send)]);
}

#[test]
fn g1_only_the_holder_passes_the_grant_on_and_only_one_waiter_claims_it() {
    let mut queue = offered_with(&[Some(key()); 3]);
    assert_eq!(queue.claim(2, at(0)), None);
    assert!(queue.claim(1, at(0)).is_some());
    assert_eq!(queue.claim(1, at(0)), None);
    assert!(!queue.pass_on(0, at(0)));
}

#[test]
fn g2_a_turn_ends_after_100_ms_or_a_tenth_of_its_grant() {
    for (deadline, arrival, end) in [(30_000, 0, 100), (30_000, 500, 600), (100, 4, 10)] {
        assert!(turn(deadline, arrival).free(0, at(end - 1)));
        assert!(!turn(deadline, arrival).free(0, at(end)));
    }
    assert!(!turn(30_000, 3_000).free(0, at(3_000)));
}

#[test]
fn g4_an_offer_ends_with_its_turn() {
    let mut queue = offered_with(&[Some(key())]);
    assert!(queue.has_offer());
    assert_eq!([queue.take_alarm(), queue.take_alarm()], [Some(at(100)), None]);
    assert_eq!(queue.claim(1, at(100)), None);
    queue.advance(at(100));
    assert!(!queue.has_offer());
}

#[test]
fn a_lock_without_waiters_sets_no_alarm_and_keeps_no_grant() {
    let mut queue = held_with(&[]);
    assert_eq!(queue.take_alarm(), None);
    assert!(!queue.pass_on(0, at(0)));
}

#[test]
fn g7_the_offer_moves_on_if_its_waiter_gives_up() {
    let mut queue = offered_with(&[Some(key()); 2]);
    queue.leave(1, Ending::GaveUp, at(0));
    assert_eq!(queue.advance(at(0)), [(2, NextStep::Claim)]);
    queue.leave(2, Ending::GaveUp, at(0));
    queue.advance(at(0));
    assert!(queue.is_empty());
}

#[test]
fn g5_a_client_queues_one_unfair_waiter_and_only_after_its_turn() {
    let mut queue = held_with(&[Some(key()); 3]);
    assert_eq!(queue.advance(at(99)), []);
    assert_eq!(queue.advance(at(100)), [(1, NextStep::Send)]);
    queue.update(1, Stage::Queued, at(2_000));
    assert_eq!(queue.advance(at(101)), []);
}

#[test]
fn g5_a_turn_skips_no_waiter_with_other_options() {
    for (ttl, metadata) in [(5, None), (30, Some("job"))] {
        let other = TurnKey::new(Duration::from_secs(ttl), metadata);
        assert!(!held_with(&[Some(other), Some(key())]).pass_on(0, at(0)));
    }
}

#[test]
fn g3_a_fair_waiter_goes_to_the_backend_and_its_grant_ends_the_turn() {
    let mut queue = offered_with(&[Some(key()), None, Some(key())]);
    queue.claim(1, at(0));
    assert_eq!(queue.advance(at(0)), [(2, NextStep::Send)]);
    queue.leave(2, Ending::Granted, at(0));
    assert!(!queue.pass_on(1, at(0)));
}

#[test]
fn an_unfair_waiter_queues_behind_a_fair_one_and_behind_one_that_leaves() {
    for (ahead, stage) in [(None, Stage::Queued), (Some(key()), Stage::Leaving)] {
        let mut queue = held_with(&[ahead, Some(key())]);
        queue.advance(at(100));
        queue.update(1, stage, at(2_000));
        assert_eq!(queue.advance(at(100)), [(2, NextStep::Send)]);
    }
}

#[test]
fn g5_a_turn_ends_for_an_earlier_waiter_on_the_backend_unless_it_leaves_or_is_silent() {
    for (stage, due, is_passed) in [
        (Stage::Unanswered, 2_000, false),
        (Stage::Queued, 2_000, false),
        (Stage::Leaving, 2_000, true),
        (Stage::Queued, 0, true),
    ] {
        let mut queue = held_with(&[None, Some(key())]);
        queue.turn = Some(turn(30_000, 1_000));
        queue.update(1, stage, at(due));
        assert_eq!(queue.pass_on(0, at(1_000)), is_passed, "{stage:?} until {due}");
    }
}

#[test]
fn a_try_on_the_backend_ends_no_turn() {
    let mut queue = held_with(&[]);
    for (number, is_try) in [(1, true), (2, false)] {
        let (turn_key, started, deadline) = (Some(key()), at(0), Instant::NEVER);
        let call = Call { number, limit: 1, burst: 4, is_try, turn_key, started, deadline };
        queue.join(call, || number, started);
    }
    assert!(queue.pass_on(0, at(0)));
}
