//! Tests of the lock operations, with plain numbers as instants.

use super::*;
use crate::backend::testing::{expect_granted, expect_queued, ms};

/// An environment whose clock moves and whose clients die only on request.
#[derive(Default)]
struct FrozenEnv {
    now: Instant,
    last_token: u64,
    dead: Vec<ClientId>,
    woken: Vec<OwnerId>,
}

impl LockRecordContext for FrozenEnv {
    fn now(&self) -> Instant {
        self.now
    }
    fn next_token(&mut self) -> Token {
        self.last_token += 1;
        Token::new_clamped(self.last_token)
    }
    fn is_alive(&mut self, client: ClientId) -> bool {
        !self.dead.contains(&client)
    }
    fn on_lock_changed(&mut self, to: &Owner) {
        self.woken.push(to.id);
    }
    fn on_revoked(&mut self, _: &Owner) {}
}

fn owner(limit: u32) -> Owner {
    let (id, client) = (OwnerId::random(), ClientId::random());
    Owner { id, client, ttl: ms(100), limit, metadata: "".into(), missed_claim: false }
}

#[test]
fn g4_a_cooldown_wakes_each_waiter_that_becomes_the_first() {
    for limit in [1, NO_LIMIT] {
        let (mut record, env) = (LockRecord::default(), &mut FrozenEnv::default());
        let holder = owner(limit);
        let [impatient, dead, first, second, third, last] = [1; 6].map(owner);
        for owner in [&holder, &impatient, &dead, &first, &second, &third, &last] {
            record.acquire(owner.clone(), AcquireMode::Enqueue, env);
        }
        record.release(impatient.id, None, Duration::ZERO, env);
        env.dead.push(dead.client);
        record.release(holder.id, None, ms(50), env);
        record.acquire(last.clone(), AcquireMode::Poll, env);
        assert_eq!(env.woken, [first.id]);
        record.release(first.id, None, Duration::ZERO, env);
        env.dead.push(second.client);
        record.acquire(last, AcquireMode::Poll, env);
        assert_eq!(env.woken, [first.id, second.id, third.id]);
        let reply = expect_queued(record.acquire(third, AcquireMode::Poll, env));
        assert_eq!((reply.first, reply.remaining), (true, Some(ms(50))));
    }
}

#[test]
fn g4_each_silent_client_costs_one_claim_window() {
    for limit in [1, NO_LIMIT] {
        let (mut record, env) = (LockRecord::default(), &mut FrozenEnv::default());
        let [holder, first, second, live] =
            [1, limit, 1, 1].map(|limit| Owner { ttl: ms(30_000), ..owner(limit) });
        let [third, fourth] =
            [&first, &second].map(|owner| Owner { id: OwnerId::random(), ..owner.clone() });
        for owner in [&holder, &first, &second, &third, &fourth, &live] {
            record.acquire(owner.clone(), AcquireMode::Enqueue, env);
        }
        env.now = env.now.plus(ms(1_500));
        record.release(holder.id, None, Duration::ZERO, env);
        assert_eq!(env.woken, [first.id, live.id, fourth.id, third.id]);
        for _ in 0..2 {
            let reply = expect_queued(record.acquire(live.clone(), AcquireMode::Poll, env));
            assert_eq!(reply.remaining, Some(ms(1_000)));
            env.now = env.now.plus(ms(1_000));
        }
        expect_granted(record.acquire(live, AcquireMode::Poll, env));
        assert_eq!(record.acquire(first, AcquireMode::Poll, env), AcquireReply::Gone);
    }
}

#[test]
fn g5_a_waiter_that_missed_a_claim_keeps_its_entry_and_gets_the_waiter_ttl() {
    let (mut record, env) = (LockRecord::default(), &mut FrozenEnv::default());
    let [holder, first, rival] = [1; 3].map(|limit| Owner { ttl: ms(30_000), ..owner(limit) });
    let slow = Owner { id: OwnerId::random(), missed_claim: true, ..first.clone() };
    for owner in [&holder, &first, &slow, &rival] {
        record.acquire(owner.clone(), AcquireMode::Enqueue, env);
    }
    record.release(holder.id, None, Duration::ZERO, env);
    assert_eq!(env.woken, [first.id], "a busy lock wakes only one waiter");
    for pause in [1_000, 5_999] {
        env.now = env.now.plus(ms(pause));
        expect_queued(record.acquire(rival.clone(), AcquireMode::Poll, env));
    }
    expect_granted(record.acquire(slow, AcquireMode::Poll, env));
    assert_eq!(record.holders.iter().next().unwrap().until, env.now.plus(ms(30_000)));
}

#[test]
fn g5_readers_keep_their_reservations_while_their_client_keeps_claiming() {
    let (mut record, env) = (LockRecord::default(), &mut FrozenEnv::default());
    let writer = owner(1);
    let readers = [NO_LIMIT; 5].map(|limit| Owner { client: writer.client, ..owner(limit) });
    for owner in [&writer].into_iter().chain(&readers) {
        record.acquire(owner.clone(), AcquireMode::Enqueue, env);
    }
    record.release(writer.id, None, Duration::ZERO, env);
    for reader in readers {
        env.now = env.now.plus(ms(90));
        expect_granted(record.acquire(reader, AcquireMode::Poll, env));
    }
}

#[test]
fn g1_no_late_request_shortens_a_lease() {
    let requester = owner(1);
    let id = requester.id;
    let (mut record, env) = (LockRecord::default(), &mut FrozenEnv::default());
    expect_granted(record.acquire(requester.clone(), AcquireMode::Enqueue, env));
    record.renew(id, ms(900), env);
    record.renew(id, requester.ttl, env);
    expect_granted(record.acquire(requester, AcquireMode::Poll, env));
    assert_eq!(record.holders.iter().next().unwrap().until, env.now().plus(ms(900)));
}

/// Returns a lock that these owners have asked for, in order.
fn requested_by(owners: &[&Owner]) -> (LockRecord, FrozenEnv) {
    let (mut record, mut env) = (LockRecord::default(), FrozenEnv::default());
    for &owner in owners {
        record.acquire(owner.clone(), AcquireMode::Enqueue, &mut env);
    }
    (record, env)
}

fn at(millis: u64) -> Instant {
    Instant::default().plus(ms(millis))
}

fn first_lease_of(owner: &Owner) -> Predecessor {
    Predecessor { owner: owner.id, token: Token::new_clamped(1), needs_tombstone: false }
}

#[test]
fn g6_only_the_owner_renews_transfers_or_releases_and_only_before_the_expiry() {
    let [holder, stranger] = [1; 2].map(owner);
    for (caller, now, is_valid) in
        [(&holder, 99, true), (&holder, 100, false), (&stranger, 0, false)]
    {
        let held = || requested_by(&[&holder]).0;
        let env = &mut FrozenEnv { now: at(now), ..FrozenEnv::default() };
        let renewed = held().renew(caller.id, ms(100), env) != RenewReply::Lost;
        let moved = held().transfer(first_lease_of(caller), owner(1), env) != AcquireReply::Busy;
        let released = held().release(caller.id, None, ms(0), env) == ReleaseReply::Released;
        assert_eq!([renewed, moved, released], [is_valid; 3], "at {now}");
    }
}

#[test]
fn g6_a_release_with_another_token_reports_a_loss() {
    for (token, expected) in [(1, ReleaseReply::Released), (2, ReleaseReply::Lost)] {
        let holder = owner(1);
        let (record, env) = &mut requested_by(&[&holder]);
        assert_eq!(record.release(holder.id, Token::new(token), ms(0), env), expected);
    }
}

#[test]
fn g1_a_cooldown_is_no_lease_and_outlives_its_client() {
    let holder = owner(1);
    let (record, env) = &mut requested_by(&[&holder]);
    record.release(holder.id, None, ms(50), env);
    assert_eq!(record.renew(holder.id, ms(100), env), RenewReply::Lost);
    assert_eq!(record.transfer(first_lease_of(&holder), owner(1), env), AcquireReply::Busy);
    assert_eq!(record.release(holder.id, None, ms(0), env), ReleaseReply::Lost);
    env.dead.push(holder.client);
    assert_eq!(record.acquire(owner(1), AcquireMode::Try, env), AcquireReply::Busy);
}

#[test]
fn g12_a_repeated_transfer_gets_the_same_new_token() {
    let [holder, successor] = [1; 2].map(owner);
    let (record, env) = &mut requested_by(&[&holder]);
    for _ in 0..2 {
        let reply = record.transfer(first_lease_of(&holder), successor.clone(), env);
        assert_eq!(expect_granted(reply).0.get(), 2);
    }
}

#[test]
fn a_forced_release_reports_whether_it_ended_a_lease() {
    let (record, env) = &mut requested_by(&[&owner(1)]);
    assert!(!record.is_empty());
    assert!(record.force_release(env));
    assert!(record.is_empty());
    assert!(!record.force_release(env));
}

#[test]
fn info_shows_the_holders_and_waiters_until_they_expire() {
    let name = Name::new("a").unwrap();
    let [holder, waiter] = [3, 1].map(|limit| Owner { metadata: "job".into(), ..owner(limit) });
    let (record, env) = &mut requested_by(&[&holder, &waiter]);
    env.now = at(30);
    let info = record.info(&name, env);
    assert_eq!((info.state, info.token), (LockState::Held, Token::new(1)));
    assert_eq!((info.owner, info.metadata), (Some(holder.id.to_string()), Some("job".into())));
    assert_eq!((info.held, info.ttl_left), (Some(ms(30)), Some(ms(70))));
    assert_eq!(info.holders[0].limit, Some(3));
    assert_eq!(info.queue[0].owner, waiter.id.to_string());
    assert_eq!((info.queue[0].waiting, info.queue[0].metadata.as_deref()), (ms(30), Some("job")));
    env.now = at(100);
    assert!(!record.info(&name, env).is_in_use());
}

#[test]
fn g4_a_handover_skips_a_waiter_whose_entry_has_expired() {
    let holder = Owner { ttl: ms(30_000), ..owner(1) };
    let (record, env) = &mut requested_by(&[&holder, &owner(1)]);
    env.now = at(100);
    record.release(holder.id, None, ms(0), env);
    assert!(record.is_empty());
}

#[test]
fn g4_a_new_waiter_finds_out_if_it_is_the_first() {
    let (record, env) = &mut requested_by(&[&owner(1)]);
    for is_first in [true, false] {
        let reply = expect_queued(record.acquire(owner(1), AcquireMode::Enqueue, env));
        assert_eq!(reply.first, is_first);
    }
}

#[test]
fn g4_a_claim_extends_only_the_reservations_of_its_client() {
    let [writer, reader, other] = [1, NO_LIMIT, NO_LIMIT].map(owner);
    let (record, env) = &mut requested_by(&[&writer, &reader, &other]);
    record.release(writer.id, None, ms(0), env);
    env.now = at(90);
    expect_granted(record.acquire(reader, AcquireMode::Poll, env));
    env.now = at(100);
    assert_eq!(record.acquire(other, AcquireMode::Poll, env), AcquireReply::Gone);
}

#[test]
fn g4_a_client_that_misses_a_claim_finds_out_that_its_entries_are_gone() {
    let [holder, first] = [1; 2].map(|limit| Owner { ttl: ms(30_000), ..owner(limit) });
    let second = Owner { id: OwnerId::random(), ..first.clone() };
    let (record, env) = &mut requested_by(&[&holder, &first, &second]);
    record.release(holder.id, None, ms(0), env);
    env.now = at(1_000);
    expect_granted(record.acquire(owner(1), AcquireMode::Try, env));
    assert_eq!(env.woken, [first.id, second.id]);
}

#[test]
fn a_poll_after_the_claim_window_gets_the_holders_expiry_and_wakes_no_waiter() {
    let [holder, first, second] = [1; 3].map(|limit| Owner { ttl: ms(30_000), ..owner(limit) });
    let (record, env) = &mut requested_by(&[&holder, &first, &second]);
    env.now = at(1_000);
    let reply = expect_queued(record.acquire(second, AcquireMode::Poll, env));
    assert_eq!(reply.remaining, Some(ms(29_000)));
    assert_eq!(env.woken, []);
}
