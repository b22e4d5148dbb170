//! Tests of grants that arrive as messages.

use super::*;

const POLL: Option<AcquireMode> = Some(AcquireMode::Poll);

fn queued_above(floor: u64) -> Event {
    let queued =
        Queued { remaining: Some(TTL), first: true, foreign: false, push_floor: Some(floor) };
    Event::Reply(Ok(AcquireReply::Queued(queued)))
}

fn pushed(token: u64) -> Event {
    Event::Notification(Notification::Granted(Token::new(token).unwrap()))
}

/// Returns a wait whose request at 0 has found it queued, with all later tokens above 6.
fn ready(ttl: Duration) -> WaitMachine {
    let mut wait = started(WaitConfig { ttl, ..config(None) }, AcquireMode::Enqueue, 0.0);
    wait.handle(queued_above(6), at(10));
    wait
}

#[test]
fn g2_a_pushed_grant_counts_from_the_last_request_if_that_is_recent() {
    assert_holds(ready(TTL).handle(pushed(7), at(250)), 7, 0, 29_698);
    assert_waits(ready(TTL).handle(pushed(7), at(251)), POLL, 2_251);
    assert_holds(ready(ms(900)).handle(pushed(7), at(90)), 7, 0, 889);
    assert_waits(ready(ms(900)).handle(pushed(7), at(91)), POLL, 391);
}

#[test]
fn g1_a_push_from_before_the_last_request_is_only_a_hint() {
    assert_waits(ready(TTL).handle(pushed(6), at(20)), POLL, 2_020);
}

#[test]
fn g1_a_waiter_claims_unless_its_last_reply_allows_a_push() {
    for reply in [queued(), transient_error()] {
        let mut wait = ready(TTL);
        wait.handle(push(), at(20));
        wait.handle(reply, at(30));
        assert_waits(wait.handle(pushed(7), at(40)), POLL, 2_040);
    }
}

#[test]
fn g2_a_push_that_overtakes_a_reply_waits_for_it() {
    let mut wait = ready(TTL);
    wait.handle(push(), at(1_000));
    assert_waits(wait.handle(pushed(7), at(1_010)), None, 3_000);
    assert_holds(wait.handle(queued_above(6), at(1_020)), 7, 1_000, 30_698);
}

#[test]
fn g1_a_later_notification_replaces_a_push() {
    let mut wait = waiting();
    wait.handle(pushed(7), at(10));
    wait.handle(push(), at(11));
    assert_waits(wait.handle(queued_above(6), at(20)), POLL, 2_020);
}
